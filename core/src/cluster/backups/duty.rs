//! Decides the backup work that no client asks for: schedules, and operations whose node is gone.

use super::operation::{Operation, OperationKind};
use super::schedule::Schedule;
use crate::cluster::metadata::View;
use crate::ids::{Boot, DiskId};
use crate::time::WallTime;
use crate::zoo::is_planted;

/// Work that a node takes up by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Continue a restore as its new runner (rule BK6).
    Resume(Operation),
    /// Record that an operation has failed with its runner.
    Abandon(Operation),
    /// Make the backup of a schedule.
    BackUp(Schedule),
}

impl Duty {
    /// Returns the next duty of a node. Only the running node with the lowest id has any.
    #[must_use]
    pub fn of(view: &View, me: (DiskId, Boot), now: WallTime) -> Option<Self> {
        let is_running =
            |(disk, boot)| view.nodes.is_up(disk) && view.nodes.has_registered(disk, boot);
        if !is_running(me) || view.nodes.keys().find(|disk| view.nodes.is_up(**disk)) != Some(&me.0)
        {
            return None;
        }
        match Operation::running(view) {
            Some(running) if is_running(running.runner) => None,
            Some(running) if matches!(running.kind, OperationKind::Restore(_)) => {
                let resumed = Self::Resume(Operation { runner: me, ..running });
                (!is_planted("restore-not-resumed")).then_some(resumed)
            }
            Some(running) => Some(Self::Abandon(running)),
            None => {
                let due = Schedule::all(view).filter(|schedule| schedule.due() <= now);
                due.min_by_key(Schedule::due).map(Self::BackUp)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::cluster::backups::{BackupName, BackupRef, RestorePlan};
    use crate::cluster::metadata::{
        Change, FEATURE_LEVEL, SettingUpdate, restarted, single_node_view,
    };
    use crate::ids::ClusterId;

    const FIRST: (DiskId, Boot) = (DiskId(1), Boot(1));
    const SECOND: (DiskId, Boot) = (DiskId(1), Boot(2));

    fn name(text: &str) -> BackupName {
        text.parse().expect("a name")
    }

    fn set(view: &mut View, updates: Vec<SettingUpdate>) {
        view.apply(view.version.next(), &Change::Raise { level: FEATURE_LEVEL });
        view.apply(view.version.next(), &Change::Set { updates });
    }

    fn begin(view: &mut View, kind: OperationKind) -> Result<Operation, Box<Operation>> {
        let backup = BackupRef::new(None, ClusterId(7), name("monday"));
        let (operation, updates) = Operation::begin(view, (kind, backup), FIRST, WallTime(1))?;
        set(view, updates);
        Ok(operation)
    }

    #[test]
    fn restore_resumes_after_a_restart_and_other_operations_fail() {
        for kind in [OperationKind::Restore(RestorePlan::default()), OperationKind::Verify] {
            let mut view = single_node_view();
            let first = begin(&mut view, kind.clone()).expect("nothing runs");
            assert_eq!(begin(&mut view, OperationKind::Delete), Err(Box::new(first.clone())));
            assert_eq!(Duty::of(&view, FIRST, WallTime(2)), None);
            view.apply(view.version.next(), &restarted(2));
            assert_eq!(Duty::of(&view, FIRST, WallTime(2)), None, "that boot has ended");
            let expected = match kind {
                OperationKind::Verify => Duty::Abandon(first),
                _ => Duty::Resume(Operation { runner: SECOND, ..first }),
            };
            assert_eq!(Duty::of(&view, SECOND, WallTime(2)), Some(expected));
        }
    }

    #[test]
    fn restore_that_keeps_messages_forever_is_stored_so() {
        let mut view = single_node_view();
        set(&mut view, Vec::new());
        let plan = RestorePlan { retention: Some(None), ..RestorePlan::default() };
        let operation = begin(&mut view, OperationKind::Restore(plan)).expect("none is running");
        assert_eq!(Operation::running(&view), Some(operation));
    }

    #[test]
    fn records_are_bounded_in_number_and_size() {
        let mut view = single_node_view();
        for _ in 0..20 {
            let running = begin(&mut view, OperationKind::Verify).expect("the last one has ended");
            let ended = running.ended(WallTime(2), None, vec!["é".repeat(2_000); 100]);
            set(&mut view, vec![ended.to_update(FEATURE_LEVEL)]);
            assert!(!running.is_current(&view));
        }
        let all: Vec<_> = Operation::all(&view).collect();
        assert_eq!((all[0].number, all.len()), (5, 16));
        assert_eq!(all[15].outcome.as_ref().map(|it| it.problem_count), Some(100));
    }

    #[test]
    fn schedule_retries_soon_and_keeps_its_newest_backups() {
        let mut view = single_node_view();
        let mut daily = Schedule::new(name("daily"), Duration::from_secs(86_400), 2, None);
        daily.tried = Some(WallTime(1_000));
        set(&mut view, vec![daily.to_update(FEATURE_LEVEL)]);
        assert_eq!(Duty::of(&view, FIRST, WallTime(300_999)), None);
        assert_eq!(Duty::of(&view, FIRST, WallTime(301_000)), Some(Duty::BackUp(daily.clone())));
        daily.completed = daily.tried;
        assert_eq!(daily.due(), WallTime(86_401_000));
        let backups = [(3, "a"), (1, "b"), (2, "c")].map(|(at, it)| (WallTime(at), name(it)));
        assert_eq!(daily.expired(backups.to_vec()), [name("b")]);
    }
}
