//! A mirror's changes of cursors (rule F14a).

use sprawl_core::broker::log::{CommitStamp, CommittedOffset};
use sprawl_core::cluster::metadata::{Change, WriteMode};
use sprawl_core::error::AppendError;
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;

use super::*;
use crate::harness::Unsynced;

const TOKEN: u64 = 7;

impl Fixture {
    fn mirrored(mut self) -> Self {
        self.set_write_mode(WriteMode::Mirror(TOKEN));
        self
    }

    fn set_write_mode(&mut self, mode: WriteMode) {
        let updates = vec![mode.to_update(&topic())];
        self.node.unsynced.push_back(Unsynced::Change(Change::Set { updates }));
        self.node.sync();
    }

    fn call_as_mirror(&mut self, action: CursorAction) -> Option<Response> {
        let created = self.node.view.subscriptions[&subscription()].created;
        let command = CursorCommand { subscription: subscription(), created, action };
        let command = Command::Mirror(MirrorCommand::Cursor { token: TOKEN, command });
        let command = PartitionCommand { topic: topic(), partition: 0, of: None, command };
        self.call(Request::Command(Box::new(command)))
    }
}

fn kafka_commit(number: u64, offset: u64) -> CursorAction {
    let stamp = CommitStamp { number, ..CommitStamp::default() };
    CursorAction::RecordOffset(stamp, Some(CommittedOffset::new(Offset(offset))))
}

#[test]
fn delayed_change_of_a_mirror_is_refused_after_its_promotion() {
    for fixture in [Fixture::plain("----", usize::MAX), Fixture::group("----")] {
        let mut it = fixture.mirrored();
        it.run(commit(2));
        let rewound = position_of(it.call_as_mirror(commit(1))).expect("the topic follows");
        assert_eq!(rewound.committed, Offset(1));

        for mode in [WriteMode::ReadOnly, WriteMode::Writable, WriteMode::Mirror(TOKEN + 1)] {
            it.set_write_mode(mode);
            it.run(commit(3));
            for action in [
                commit(1),
                CursorAction::Reset(CursorTarget::Offset(Offset(1))),
                CursorAction::Acknowledge(vec![(Offset(0), Offset(4))]),
                kafka_commit(0, 1),
            ] {
                let outcome = position_of(it.call_as_mirror(action));
                assert_eq!(outcome, Err(Refused::Append(AppendError::NotMirrored)));
                assert_eq!(it.run(CursorAction::Read).committed, Offset(3));
            }
        }
    }
}

#[test]
fn kafka_commit_of_a_mirror_keeps_the_order_of_the_coordinator() {
    let mut it = Fixture::group("----").mirrored();
    it.call(it.command(kafka_commit(5, 1)));
    it.call_as_mirror(kafka_commit(0, 2));
    assert_eq!(it.run(CursorAction::Read).committed, Offset(2));
    it.call(it.command(kafka_commit(5, 1)));
    assert_eq!(it.run(CursorAction::Read).committed, Offset(2));
    it.call(it.command(kafka_commit(6, 3)));
    assert_eq!(it.run(CursorAction::Read).committed, Offset(3));
}

#[test]
fn mirror_cannot_move_a_consumer_that_is_used_here() {
    for fixture in [Fixture::plain("----", usize::MAX), Fixture::group("----")] {
        let mut it = fixture.mirrored();
        it.node.unsynced.push_back(Unsynced::Change(Change::Raise { level: SAFE_DEFAULTS_LEVEL }));
        it.node.sync();
        let updates = it.node.view.local_consumer_marks(&subscription());
        it.node.unsynced.push_back(Unsynced::Change(Change::Set { updates }));
        it.node.sync();
        assert_eq!(it.node.view.local_consumer_marks(&subscription()), []);
        for action in [CursorAction::Acknowledge(vec![(Offset(0), Offset(4))]), kafka_commit(0, 4)]
        {
            let outcome = position_of(it.call_as_mirror(action));
            assert_eq!(outcome, Err(Refused::Append(AppendError::NotMirrored)));
            assert_eq!(it.run(CursorAction::Read).committed, Offset(0));
        }
        // The mirror of a failback has another token.
        assert!(!it.node.view.settings.is_local_consumer(&subscription(), TOKEN + 1));
    }
}
