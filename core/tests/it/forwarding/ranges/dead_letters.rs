//! Dead letters whose topic is split while they are retried.

use sprawl_core::broker::log::Message;
use sprawl_core::ids::IdHash;

use super::*;
use crate::appends::{batch, binary_message, request};
use crate::cursors::{cursor_request, position_of};
use crate::harness::cluster::brokers::name;

const DEAD: &str = "_dead.orders";

/// Returns the number of dead letters in each partition, and the subscription's offset.
fn progress(nodes: &mut BrokerCluster) -> ([usize; 2], u64) {
    let view = nodes.newest_view();
    let stored = [0, 1].map(|number| {
        let one = view.partition_number(&name(DEAD), number).expect("the topic was split");
        nodes.entries(one.leader, one.id).filter(|entry| entry.header().is_message).count()
    });
    let created = view.subscriptions[&subscription()].created;
    let id = nodes.send(1, cursor_request(topic(), created, CursorAction::Read));
    nodes.advance(Duration::from_millis(10));
    (stored, position_of(nodes.env.responses.remove(&id)).expect("a position").committed.0)
}

#[test]
fn binary_dead_letter_is_stored_once_across_a_move() {
    let mut binary = (0..=u8::MAX).map(|byte| vec![0xff, byte]);
    let binary = binary.find(|key| IdHash::of(key).slot() >> 63 == 1).expect("a key that moves");
    for key in [key_in(3).into_bytes(), binary] {
        let mut nodes = cluster();
        nodes.commit(Change::create_topic(name(DEAD), TopicConfig::default()));
        let donor = nodes.first_partition(DEAD).leader;
        if partition(&nodes, 0).leader == donor {
            nodes.commit(election(&nodes, 0));
        }
        let message = Message { key: Some(key.into()), ..binary_message() };
        nodes.send(1, request(batch(vec![message])));
        let tokens = vec![receive(&mut nodes)[0].token];
        // The dead letter is stored, but its source never learns that.
        nodes.set_link(donor.0, Link::ResponseLost);
        settle(&mut nodes, 2, tokens, Settlement::Nack { delay: None, dead_letter: true });
        nodes.commit(nodes.newest_view().resizing(&name(DEAD), SPLIT, None).expect("a split"));
        nodes.advance(A_WHILE);
        assert_eq!(progress(&mut nodes), ([1, 0], 0));

        let switch = switches(&mut nodes).pop().expect("the donor has reported");
        nodes.commit(switch);
        nodes.set_link(donor.0, Link::Good);
        nodes.commit(election(&nodes, 0));
        nodes.advance(Duration::from_secs(15));
        assert_eq!(progress(&mut nodes), ([1, 0], 1));
    }
}
