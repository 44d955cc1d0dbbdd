//! The state of a sandbox's network, which its proxies follow.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::watch;

/// A node loses one in this many responses. A client can thus still connect and send its request.
const LOSS_PERIOD: usize = 5;

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Client,
    /// The node with this index.
    Node(usize),
}

/// The links that a disruption affects, in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Links {
    /// Those between the clients and all nodes.
    AllClients,
    /// Those between the clients and one node.
    ClientsOf(usize),
    /// Those between one node and all others.
    PeersOf(usize),
    Between(usize, usize),
}

/// A fault of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disruption {
    /// Datagrams are lost. As with TCP, the bytes of a connection arrive once the cut has ended.
    Cut(Links),
    /// Everything arrives this much later.
    Delay(Links, Duration),
    /// Requests arrive, but some connections break in place of the response.
    LoseResponses,
}

/// A handle to the state.
#[derive(Clone, Default)]
pub(super) struct Network {
    disruption: watch::Sender<Option<Disruption>>,
    /// The number of responses since the disruption began.
    responses: Arc<AtomicUsize>,
}

/// The path between a node and another end.
#[derive(Clone)]
pub(super) struct Link {
    network: Network,
    other: End,
    node: usize,
}

impl Network {
    /// Starts a disruption, or ends it with `None`.
    pub(super) fn set(&self, disruption: Option<Disruption>) {
        self.responses.store(0, Ordering::Relaxed);
        self.disruption.send_replace(disruption);
    }

    pub(super) fn link(&self, other: End, node: usize) -> Link {
        Link { network: self.clone(), other, node }
    }
}

impl Link {
    pub(super) fn is_cut(&self) -> bool {
        matches!(self.disruption(), Some(Disruption::Cut(links)) if self.is_among(links))
    }

    pub(super) async fn wait_until_whole(&self) {
        let mut changes = self.network.disruption.subscribe();
        while self.is_cut() {
            changes.changed().await.expect("the link holds a sender");
        }
    }

    pub(super) fn delay(&self) -> Duration {
        match self.disruption() {
            Some(Disruption::Delay(links, delay)) if self.is_among(links) => delay,
            Some(_) | None => Duration::ZERO,
        }
    }

    /// Decides whether the bytes that the node has just sent are lost. The first response of a
    /// disruption is, so that a quiet client meets the fault too.
    pub(super) fn loses_response(&self) -> bool {
        self.other == End::Client
            && self.disruption() == Some(Disruption::LoseResponses)
            && self.network.responses.fetch_add(1, Ordering::Relaxed).is_multiple_of(LOSS_PERIOD)
    }

    fn disruption(&self) -> Option<Disruption> {
        *self.network.disruption.borrow()
    }

    fn is_among(&self, links: Links) -> bool {
        match (links, self.other) {
            (Links::AllClients, End::Client) => true,
            (Links::ClientsOf(node), End::Client) => node == self.node,
            (Links::PeersOf(node), End::Node(other)) => [other, self.node].contains(&node),
            (Links::Between(one, another), End::Node(other)) => {
                [(one, another), (another, one)].contains(&(other, self.node))
            }
            (Links::AllClients | Links::ClientsOf(_), End::Node(_))
            | (Links::PeersOf(_) | Links::Between(..), End::Client) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_affects_only_its_links_and_both_directions() {
        let paths = [
            (End::Client, 0),
            (End::Client, 1),
            (End::Node(0), 1),
            (End::Node(1), 0),
            (End::Node(0), 2),
            (End::Node(1), 2),
        ];
        for (links, expected) in [
            (Links::AllClients, [true, true, false, false, false, false]),
            (Links::ClientsOf(0), [true, false, false, false, false, false]),
            (Links::PeersOf(0), [false, false, true, true, true, false]),
            (Links::Between(0, 1), [false, false, true, true, false, false]),
        ] {
            let network = Network::default();
            network.set(Some(Disruption::Cut(links)));
            let found = paths.map(|(other, node)| network.link(other, node).is_cut());
            assert_eq!(found, expected, "{links:?}");
        }
    }

    #[test]
    fn only_clients_lose_responses() {
        let network = Network::default();
        let client = network.link(End::Client, 0);
        assert!(!client.loses_response());
        network.set(Some(Disruption::LoseResponses));
        assert!(!network.link(End::Node(1), 0).loses_response());
        let lost: Vec<usize> = (0..11).filter(|_| client.loses_response()).collect();
        assert_eq!(lost, [0, 5, 10]);
    }
}
