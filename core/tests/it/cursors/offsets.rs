//! Reading, committing and resetting cursors (rules N9 and N10).

use sprawl_core::error::GroupError;
use sprawl_core::time::WallTime;

use super::*;

const REWIND: CursorAction = CursorAction::Reset(CursorTarget::Earliest);

fn plain(keys: &str) -> Fixture {
    Fixture::plain(keys, usize::MAX)
}

#[test]
fn read_reports_answered_acks_and_makes_them_durable() {
    let mut it = plain("----");
    let leased = it.pull_after(None, 3, &[]);
    assert_eq!(it.settle(None, &[leased[0], leased[2]], ACK), 2);
    let CursorPosition { committed, start, end, lag, in_flight, .. } = it.run(CursorAction::Read);
    assert_eq!((committed, start, end, lag, in_flight), (Offset(1), Offset(0), Offset(4), 2, 1));
    it.crash();
    assert_eq!(offsets(&it.pull(None)), [1, 3]);
}

#[test]
fn oldest_is_the_time_of_the_first_unacknowledged_message() {
    for cache_bytes in [0, usize::MAX] {
        let mut it = Fixture::plain("-", cache_bytes);
        it.advance(3 * SECOND);
        it.publish("-");
        it.advance(2 * SECOND);
        it.run(commit(1));
        for _ in 0..2 {
            let CursorPosition { oldest, now, .. } = it.run(CursorAction::Read);
            assert_eq!(oldest, Some(WallTime(now.0 - 2_000)));
        }
        assert_eq!(it.run(commit(2)).oldest, None);
    }
}

#[test]
fn delayed_message_counts_as_lag_from_its_due_time() {
    let mut it = plain("-");
    it.run(commit(1));
    it.publish_with("--", PublishOptions { delay: 60 * SECOND, ..PublishOptions::default() });
    it.advance(50 * SECOND);
    assert_eq!(it.run(CursorAction::Report).lag, 0);
    it.publish("-");
    for (seconds, messages, age) in [(3, 1, 3_000), (9, 3, 2_000)] {
        it.advance(seconds * SECOND);
        let CursorPosition { lag, oldest, now, .. } = it.run(CursorAction::Report);
        assert_eq!((lag, oldest), (messages, Some(WallTime(now.0 - age))));
    }
}

#[test]
fn retry_is_no_lag_until_it_is_due() {
    let mut it = plain("--");
    let leased = it.pull_after(None, 1, &[]);
    it.settle(None, &leased, Settlement::Nack { delay: Some(60 * SECOND), dead_letter: false });
    it.advance(SECOND);
    assert_eq!(it.run(CursorAction::Report).lag, 1);
    it.advance(60 * SECOND);
    assert_eq!(it.run(CursorAction::Report).lag, 2);
}

#[test]
fn commit_is_answered_after_its_record_and_ends_leases_below_it() {
    let mut it = plain("----");
    it.pull_after(None, 3, &[]);
    let id = it.send(commit(2));
    assert!(!it.node.responses.contains_key(&id));
    it.node.sync();
    let position = position_of(it.node.responses.remove(&id)).expect("a position");
    assert_eq!((position.committed, position.in_flight), (Offset(2), 1));
    it.crash();
    assert_eq!(offsets(&it.pull(None)), [2, 3]);
}

#[test]
fn unchanged_commit_writes_nothing_and_keeps_the_tokens() {
    let mut it = plain("---");
    it.run(commit(1));
    let leased = it.pull(None);
    let entries = it.log_entries();
    assert_eq!(it.run(commit(1)).committed, Offset(1));
    assert_eq!(it.log_entries(), entries);
    assert_eq!(it.settle(None, &leased, ACK), 2);
}

#[test]
fn refused_commit_changes_nothing() {
    let mut it = Fixture::group("ab");
    it.run(assignment(3, B, Handoff::Drain));
    let by = |offset, generation, member| CursorAction::Commit {
        offset: Offset(offset),
        generation: Some(Generation(generation)),
        member: Some(member),
    };
    let stale = GroupError::StaleGeneration { given: Generation(2), current: Generation(3) };
    let beyond = GroupError::OffsetBeyondEnd { offset: Offset(3), end: Offset(2) };
    for (action, error) in
        [(by(1, 2, B), stale), (by(1, 3, A), GroupError::NotOwner(0)), (by(3, 3, B), beyond)]
    {
        assert_eq!(it.try_run(action), Err(Refused::Group(error)));
        assert_eq!(it.run(CursorAction::Read).committed, Offset(0));
    }
    assert_eq!(it.run(by(2, 4, B)).committed, Offset(2));
}

#[test]
fn rewind_forgets_acks_attempts_and_tokens() {
    let mut it = plain("----");
    let leased = it.pull(None);
    assert_eq!(leased[0].attempt, 1, "epoch 0 leaves tokens unchanged");
    assert_eq!(it.settle(None, &[leased[0], leased[1], leased[3]], ACK), 3);
    // The attempt is appended, but not committed before the rewind.
    let subscription = subscription();
    let tokens = vec![leased[2]];
    it.node.request(Request::Settle { subscription, tokens, settlement: nack_for(60 * SECOND) });
    assert_eq!(it.run(commit(1)).lag, 3);
    for _ in 0..2 {
        assert_eq!(attempts(&it.pull(None)), [(1, 1), (2, 1), (3, 1)]);
        assert_eq!(it.settle(None, &leased, ACK), 0);
        it.advance(SECOND);
        it.crash();
    }
}

#[test]
fn commands_wait_for_an_uncommitted_rewind() {
    let mut it = plain("---");
    let leased = it.pull(None);
    let ids = [REWIND, commit(2), commit(1)].map(|action| it.send(action));
    assert_eq!(it.pull(None), []);
    assert_eq!(it.settle(None, &leased, ACK), 0);
    for id in ids {
        assert!(position_of(it.node.responses.remove(&id)).is_ok());
    }
    assert_eq!(offsets(&it.pull(None)), [1, 2]);
}

#[test]
fn reset_stays_within_the_retained_messages() {
    let mut it = plain("-----");
    it.call(Request::Trim { topic: topic(), partition: 0, of: None, below: Offset(2) });
    for (target, committed) in [
        (CursorTarget::Latest, 5),
        (CursorTarget::Offset(Offset(99)), 5),
        (CursorTarget::Offset(Offset(3)), 3),
        (CursorTarget::Earliest, 2),
    ] {
        assert_eq!(it.run(CursorAction::Reset(target)).committed, Offset(committed));
        assert_eq!(offsets(&it.pull(None)), (committed..5).collect::<Vec<_>>());
    }
    assert_eq!(it.run(commit(0)).in_flight, 3, "a commit below the start changes nothing");
}

#[test]
fn trim_that_commits_with_a_rewind_is_respected() {
    let mut it = plain("----");
    it.run(commit(4));
    it.node.request(Request::Trim { topic: topic(), partition: 0, of: None, below: Offset(1) });
    it.send(REWIND);
    it.call(Request::Trim { topic: topic(), partition: 0, of: None, below: Offset(2) });
    assert_eq!(offsets(&it.pull(None)), [2, 3]);
}

#[test]
fn read_in_flight_at_a_rewind_does_not_touch_the_new_leases() {
    let mut it = Fixture::on_disk("---").with_subscription();
    it.run(commit(1));
    it.defer_reads();
    let old = it.start_pull(None, Duration::ZERO);
    it.run(commit(0));
    let new = it.start_pull(None, Duration::ZERO);
    it.node.perform_deferred();
    assert_eq!(it.pulled(old), []);
    assert_eq!(offsets(&it.pulled(new)), [0, 1, 2]);
}

#[test]
fn dead_letter_in_flight_at_a_rewind_does_not_acknowledge_its_message() {
    let mut it = Fixture::on_disk("--").with_subscription();
    it.run(commit(1));
    let leased = it.pull(None);
    it.defer_reads();
    it.settle(None, &leased, REJECT);
    it.run(commit(0));
    it.node.perform_deferred();
    it.node.sync();
    let again = it.pull(None);
    assert_eq!((attempts(&again), it.dead_letters()), (vec![(0, 1), (1, 1)], 1));
    it.settle(None, &again[1..], REJECT);
    assert_eq!(it.dead_letters(), 2, "a second failure is a new dead letter");
}

#[test]
fn rewind_does_not_deliver_a_delayed_message_early() {
    let mut it = plain("-");
    it.publish_with("-", PublishOptions { delay: 3 * SECOND, ..PublishOptions::default() });
    it.run(commit(2));
    it.run(REWIND);
    assert_eq!(offsets(&it.pull(None)), [0]);
    it.advance(3 * SECOND);
    assert_eq!(offsets(&it.pull(None)), [1]);
}

#[test]
fn full_disk_allows_reads_but_no_changes() {
    let mut it = plain("--");
    let leased = it.pull(None);
    it.set_disk_space(DiskSpace::Full);
    it.settle(None, &leased[..1], ACK);
    let entries = it.log_entries();
    for action in [commit(0), commit(1), commit(2), REWIND] {
        assert_eq!(it.try_run(action), Err(Refused::DiskFull));
    }
    assert_eq!(it.run(CursorAction::Read).committed, Offset(1));
    assert_eq!(it.log_entries(), entries);
}

#[test]
fn command_applies_only_to_the_subscription_that_it_names() {
    let mut it = plain("-");
    let old = it.command(commit(1));
    it.node.request_control(ControlRequest::Unsubscribe { id: subscription() });
    it.node.sync();
    it.node.subscribe();
    it.node.sync();
    assert_eq!(position_of(it.call(old)), Err(Refused::NoSubscription(subscription())));

    let early = cursor_request(topic(), it.node.view.version.next(), commit(1));
    assert_eq!(position_of(it.call(early)), Err(Refused::NotReady), "the leader's view lags");
    assert_eq!(offsets(&it.pull(None)), [0]);
}
