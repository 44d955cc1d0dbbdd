//! Prefetching pulls across nodes and leader handovers (rule S10).

use sprawl_core::broker::request::{PrefetchOptions, StreamId};
use sprawl_core::level::OWNERS_LEVEL;

use super::handover::move_leader;
use super::*;

const STREAM: StreamId = StreamId::MAX;
const PAST_ACK_WAIT: Duration = Duration::from_secs(6);

fn prefetch(nodes: &mut BrokerCluster, disk: u128) -> Vec<AckToken> {
    let subscription = subscription();
    let options = PrefetchOptions::of_stream(STREAM);
    let id = nodes.send(
        disk,
        Request::Pull {
            subscription,
            count_max: 100,
            wait: Duration::ZERO,
            received: Vec::new(),
            prefetch: Some(options),
        },
    );
    pulled(nodes, id).into_iter().map(|one| one.token).collect()
}

#[test]
fn suspect_shares_no_response_with_messages_of_other_nodes() {
    let mut nodes = three_nodes();
    nodes.commit(Change::Raise { level: OWNERS_LEVEL });
    subscribe(&mut nodes, &["t1", "t2", "t3"]);
    nodes.publish(2, "t2", "a");
    nodes.publish(3, "t3", "b");
    assert_eq!(prefetch(&mut nodes, 1).len(), 2);
    nodes.advance(PAST_ACK_WAIT);
    let mut suspects = 0;
    for id in ["c", "d", "e"] {
        nodes.publish(1, "t1", id);
        let leased = prefetch(&mut nodes, 1);
        if leased.iter().any(AckToken::is_suspect) {
            assert_eq!((leased.len(), leased[0].attempt_number()), (1, 1));
            suspects += 1;
        }
    }
    assert_eq!(suspects, 2);
}

#[test]
fn next_leader_knows_which_leases_are_prefetched() {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level: OWNERS_LEVEL });
    nodes.commit(Change::create_topic(name("t"), Default::default()));
    subscribe(&mut nodes, &["t"]);
    nodes.advance(Duration::from_secs(1));
    let replicas = nodes.first_partition("t").replicas;
    let first = replicas[0].0;
    let next = replicas[1].0;
    nodes.publish(first, "t", "a");
    let leased = prefetch(&mut nodes, first);
    nodes.query_log_end(first, "t");
    move_leader(&mut nodes, next);
    assert_eq!(settle(&mut nodes, first, leased, Settlement::Probe(STREAM)), (1, 0));
    for attempt in [1, 2] {
        nodes.advance(PAST_ACK_WAIT);
        assert_eq!(prefetch(&mut nodes, next)[0].attempt_number(), attempt);
    }
}
