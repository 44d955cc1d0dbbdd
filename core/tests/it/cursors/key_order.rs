//! Key order in a group (rules N11 and N12).

use sprawl_core::broker::delivery::KEY_HELD_MAX;

use super::*;

#[test]
fn earlier_pull_holds_only_its_own_keys() {
    let mut it = Fixture::group("aa-ab-a");
    let first = it.pull_after(A, 3, &[]);
    assert_eq!(offsets(&first), [0, 1, 2]);
    assert_eq!(offsets(&it.pull(A)), [4, 5]);
    it.settle(A, &first[..1], ACK);
    let waiting = it.start_pull(A, SECOND);
    assert!(!it.node.responses.contains_key(&waiting));
    it.settle(A, &first[1..2], ACK);
    assert_eq!(offsets(&it.pulled(waiting)), [3, 6]);
}

#[test]
fn pull_continues_only_after_the_last_message_sent() {
    let mut it = Fixture::group("aaaa");
    let first = it.pull_after(A, 1, &[]);
    let second = it.pull_after(A, 1, &first);
    assert_eq!(offsets(&second), [1]);
    let lost = it.pull_after(A, 1, &second);
    assert_eq!(offsets(&lost), [2]);
    it.settle(A, &[first[0], second[0]], ACK);
    assert_eq!(it.pull_after(A, 1, &second), []);
    it.advance(ACK_WAIT);
    assert_eq!(attempts(&it.pull_after(A, 5, &second)), [(2, 2)]);
}

#[test]
fn token_that_was_sent_twice_does_not_continue_a_pull() {
    let mut it = Fixture::group("aaa");
    let first = it.pull_after(A, 2, &[]);
    it.settle(A, &first, Settlement::Release);
    let lost = it.pull_after(A, 2, &first);
    assert_eq!(lost, first);
    assert_eq!(it.pull_after(A, 2, &first), []);
}

#[test]
fn retry_revokes_the_later_leases_of_its_key() {
    let mut it = Fixture::group("abab");
    let leased = it.pull(A);
    assert_eq!(it.settle(A, &leased[..1], nack_for(SECOND)), 1);
    assert_eq!(it.settle(A, &leased[2..3], ACK), 0);
    assert_eq!(it.settle(A, &[leased[1], leased[3]], ACK), 2);
    it.publish("ab");
    assert_eq!(offsets(&it.pull_after(A, 9, &leased)), [5]);
    it.advance(SECOND);
    let retry = it.pull(A);
    assert_eq!(attempts(&retry), [(0, 2)]);
    assert_eq!(it.pull_after(A, 9, &retry), []);
    it.settle(A, &retry, ACK);
    assert_eq!(it.settle(A, &leased[2..3], ACK), 0);
    assert_eq!(attempts(&it.pull(A)), [(2, 1), (4, 1)]);
}

#[test]
fn expiry_costs_only_the_first_message_of_a_key_an_attempt() {
    let mut it = Fixture::group("aa--");
    let leased = it.pull(A);
    it.advance(ACK_WAIT);
    assert_eq!(it.settle(A, &leased[..3], ACK), 2, "late acks count, revoked ones do not");
    assert_eq!(attempts(&it.pull(A)), [(1, 1), (3, 2)]);
}

#[test]
fn release_revokes_the_later_leases_of_its_key() {
    let mut it = Fixture::group("aa");
    let leased = it.pull(A);
    assert_eq!(it.settle(A, &leased[..1], Settlement::Release), 1);
    assert_eq!(it.settle(A, &leased[1..], ACK), 0);
    assert_eq!(it.pull(A), leased);
}

#[test]
fn backoff_holds_its_key_after_a_crash_or_a_handoff() {
    for is_crash in [true, false] {
        let mut it = Fixture::group("aab");
        let leased = it.pull(A);
        it.settle(A, &leased[..1], nack_for(3 * SECOND));
        let owner = if is_crash { A } else { B };
        if is_crash {
            it.crash();
        }
        it.run(assignment(2, owner, Handoff::Release));
        assert_eq!(it.settle(owner, &leased[1..2], ACK), 0);
        assert_eq!(offsets(&it.pull(owner)), [2]);
        it.advance(3 * SECOND);
        let retry = it.pull(owner);
        assert_eq!(attempts(&retry), [(0, 2)]);
        it.settle(owner, &retry, ACK);
        assert_eq!(it.settle(owner, &leased[1..2], ACK), 0);
        assert_eq!(attempts(&it.pull(owner)), [(1, 1)]);
    }
}

#[test]
fn new_leader_accepts_earlier_deliveries_only_in_order() {
    let mut it = Fixture::group("aaa");
    let leased = it.pull(A);
    it.settle(A, &leased[..1], ACK);
    it.crash();
    assert_eq!(it.settle(A, &leased[1..], ACK), 0, "the first ack was lost");
    assert_eq!(offsets(&it.pull(A)), [0, 1, 2]);
    assert_eq!(it.settle(A, &leased[1..], ACK), 0, "the new leases have other tokens");
    assert_eq!(it.settle(A, &leased, ACK), 3);
}

#[test]
fn new_leader_accepts_a_nack_of_an_earlier_delivery() {
    let mut it = Fixture::group("aab");
    let leased = it.pull(A);
    it.crash();
    assert_eq!(it.settle(A, &leased[..1], NACK), 1);
    assert_eq!(it.settle(A, &leased[..1], NACK), 0);
    assert_eq!(attempts(&it.pull(A)), [(0, 2), (2, 1)]);
    assert_eq!(it.settle(A, &leased[1..2], ACK), 0);
}

#[test]
fn nack_of_a_member_is_answered_after_its_commit() {
    let mut it = Fixture::group("a");
    let tokens = it.pull(A);
    let id =
        it.node.request(Request::Settle { subscription: consumer(A), tokens, settlement: NACK });
    assert!(!it.node.responses.contains_key(&id));
    it.node.advance(3 * SECOND);
    assert!(matches!(it.node.responses[&id], Response::Unknown));
}

#[test]
fn key_continues_once_its_dead_letter_is_stored() {
    for is_crash in [false, true] {
        let mut it = Fixture::on_disk("aa").with_group(DeliveryPatch::default());
        let leased = it.pull(A);
        it.defer_reads();
        it.settle(A, &leased[..1], REJECT);
        if is_crash {
            it.crash();
        }
        assert_eq!((it.pull(A), it.dead_letters()), (vec![], 0));
        it.node.perform_deferred();
        it.node.sync();
        assert_eq!((attempts(&it.pull(A)), it.dead_letters()), (vec![(1, 1)], 1));
    }
}

#[test]
fn commit_or_trim_past_a_retry_releases_its_key() {
    for is_trim in [false, true] {
        let mut it = Fixture::group("aaa");
        let leased = it.pull(A);
        it.settle(A, &leased[..1], nack_for(60 * SECOND));
        let trim = Request::Trim { topic: topic(), partition: 0, of: None, below: Offset(2) };
        it.call(if is_trim { trim } else { it.command(commit(2)) });
        assert_eq!(offsets(&it.pull(A)), [2]);
    }
}

#[test]
fn delayed_message_and_other_priorities_are_not_held() {
    let mut it = Fixture::group("a");
    it.pull(A);
    it.publish("a");
    it.publish_with("a", PublishOptions { delay: SECOND, ..PublishOptions::default() });
    it.publish_with("a", PublishOptions { priority: Priority::MAX, ..PublishOptions::default() });
    it.advance(SECOND);
    assert_eq!(offsets(&it.pull(A)), [3, 2]);
}

#[test]
fn replay_keeps_the_order_of_messages_whose_priority_was_dropped() {
    let urgent = PublishOptions { priority: Priority::MAX, ..PublishOptions::default() };
    let mut it = Fixture::group("b");
    it.publish_with("a", urgent.clone());
    it.run(commit(2));
    it.publish_with("a", urgent.clone());
    it.run(commit(0));
    it.crash();
    let replayed = it.pull(A);
    assert_eq!(offsets(&replayed), [0, 1, 2]);
    it.settle(A, &replayed, ACK);
    it.publish("b");
    it.publish_with("a", urgent);
    assert_eq!(offsets(&it.pull(A)), [4, 3], "priorities apply again after the replay");
}

#[test]
fn second_pull_waits_for_the_read_of_the_first() {
    let mut it = Fixture::on_disk("aab").with_group(DeliveryPatch::default());
    it.defer_reads();
    let first = it.node.request(Request::pull(consumer(A), 1, SECOND));
    let second = it.start_pull(A, SECOND);
    assert_eq!(it.node.deferred.len(), 1);
    it.node.perform_deferred();
    assert_eq!((offsets(&it.pulled(first)), offsets(&it.pulled(second))), (vec![0], vec![2]));
}

#[test]
fn search_for_other_keys_is_bounded() {
    let mut it = Fixture::group("a");
    let first = it.pull(A);
    (0..KEY_HELD_MAX.normal() / 1_000 + 1).for_each(|_| it.publish(&"a".repeat(1_000)));
    it.publish("b");
    assert_eq!(it.pull(A), []);
    it.settle(A, &first, ACK);
    assert_eq!(offsets(&it.pull(A)), (1..=100).collect::<Vec<_>>());
}

#[test]
fn delayed_message_nacked_just_after_a_failover_is_redelivered() {
    let mut it = Fixture::group("-");
    it.run(commit(1));
    it.publish_with("a", PublishOptions { delay: 3 * SECOND, ..PublishOptions::default() });
    it.advance(3 * SECOND);
    let tokens = it.pull(A);
    assert_eq!(attempts(&tokens), [(1, 1)]);
    // The next leader's clock lags, so its scan passes the message as not due.
    it.node.disk.wall -= 1_000;
    it.crash();
    assert_eq!(it.pull(A), []);
    // The message becomes due while the nack is not committed yet.
    let nack =
        it.node.request(Request::Settle { subscription: consumer(A), tokens, settlement: NACK });
    it.advance(SECOND);
    assert!(matches!(it.node.responses[&nack], Response::Settled { count: 1, .. }));
    it.advance(SECOND);
    assert_eq!(attempts(&it.pull(A)), [(1, 2)]);
}
