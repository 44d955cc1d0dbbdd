//! The growth of a topic with modulo routing (rule V12).

use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::topic::Routing;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;

use super::*;

/// Enough keys for every pair of an old and a new partition.
const KEYS: usize = 40;

fn modulo_cluster(partitions: u32) -> BrokerCluster {
    let mut nodes = BrokerCluster::new(3);
    nodes.commit(Change::Raise { level: SAFE_DEFAULTS_LEVEL });
    let config = TopicConfig { partitions, ..TopicConfig::default() };
    nodes.commit(View::creation(topic(), config, Routing::Modulo));
    subscribe(&mut nodes, &["orders"]);
    nodes
}

/// Sends one message for each key. Its id is `KEY-ROUND`.
fn send_round(nodes: &mut BrokerCluster, round: usize) -> Vec<RequestId> {
    let send = |key: usize| {
        nodes.send(1, Request::Publish(keyed(&format!("{key}-{round}"), &format!("key-{key}"))))
    };
    (0..KEYS).map(send).collect()
}

fn results(nodes: &mut BrokerCluster, ids: &[RequestId]) -> Vec<(u32, u64, bool)> {
    nodes.advance(A_WHILE);
    ids.iter().map(|id| stored(nodes.env.responses.get(id))).collect()
}

fn publish_round(nodes: &mut BrokerCluster, round: usize) -> Vec<(u32, u64, bool)> {
    let ids = send_round(nodes, round);
    results(nodes, &ids)
}

/// Consumes all rounds, and checks that no key's message arrives before the previous one is
/// acknowledged in another partition.
fn consume_in_order(nodes: &mut BrokerCluster, rounds: &[Vec<(u32, u64, bool)>]) {
    let mut acknowledged = [0; KEYS];
    for _ in 0..100 {
        let before = acknowledged;
        for id in consume(nodes) {
            let (key, round) = id.split_once('-').expect("a key and a round");
            let key: usize = key.parse().expect("a number");
            let round: usize = round.parse().expect("a number");
            assert_eq!(round, acknowledged[key], "{id}");
            let has_moved = round > 0 && rounds[round][key].0 != rounds[round - 1][key].0;
            assert!(!has_moved || before[key] == round, "{id} has passed its barrier");
            acknowledged[key] += 1;
        }
    }
    assert_eq!(acknowledged, [rounds.len(); KEYS]);
}

#[test]
fn keys_stay_in_order_and_deduplicated_through_several_growths() {
    let mut nodes = modulo_cluster(2);
    let mut rounds = vec![publish_round(&mut nodes, 0)];
    for partitions in [3, 6, 8] {
        resize(&mut nodes, Resize::Grow { partitions });
        for (round, first) in rounds.iter().enumerate() {
            let duplicates: Vec<_> = first.iter().map(|one| (one.0, one.1, true)).collect();
            assert_eq!(publish_round(&mut nodes, round), duplicates, "{partitions} partitions");
        }
        let next = publish_round(&mut nodes, rounds.len());
        let never_grown = publish_round(&mut modulo_cluster(partitions), 0);
        assert!(next.iter().map(|one| one.0).eq(never_grown.iter().map(|one| one.0)));
        rounds.push(next);
    }
    consume_in_order(&mut nodes, &rounds);
}

#[test]
fn only_the_ceded_keys_wait_for_the_switch() {
    let mut nodes = modulo_cluster(1);
    let first = publish_round(&mut nodes, 0);
    let switch = until_acquired(&mut nodes, Resize::Grow { partitions: 3 });
    let ids = send_round(&mut nodes, 1);
    nodes.advance(A_WHILE);
    let answered: Vec<_> = ids.iter().map(|id| nodes.env.responses.contains_key(id)).collect();
    nodes.commit(switch);
    let second = results(&mut nodes, &ids);
    assert_eq!(answered, second.iter().map(|one| one.0 == 0).collect::<Vec<_>>());
    consume_in_order(&mut nodes, &[first, second]);
}

#[test]
fn new_leader_of_a_donor_repeats_the_move_with_every_receiver() {
    let mut nodes = modulo_cluster(2);
    let first = publish_round(&mut nodes, 0);
    until_acquired(&mut nodes, Resize::Grow { partitions: 5 });
    for donor in 0..2 {
        nodes.commit(election(&nodes, donor));
    }
    finish_moves(&mut nodes);
    let second = publish_round(&mut nodes, 1);
    consume_in_order(&mut nodes, &[first, second]);
}
