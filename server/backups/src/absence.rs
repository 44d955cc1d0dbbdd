//! Decides when to give up an operation whose node is not running, and names the cause (rule BK4).

use std::time::Duration;

use sprawl_core::cluster::backups::Operation;
use sprawl_core::cluster::metadata::View;
use sprawl_core::time::WallTime;
use tokio::time::Instant;

/// The wait for a node that is down. One that was only paused or cut off continues its operation.
const RETURN_WAIT: Duration = Duration::from_secs(30);

/// The number of an operation, and the time at which its node was declared down.
type AbsenceId = (u64, Option<WallTime>);

/// The latest absence of a runner that this node has seen.
#[derive(Default)]
pub(crate) struct Absence {
    id: AbsenceId,
    /// Measured here, because this node's clock may differ from the cluster time.
    since: Option<Instant>,
}

impl Absence {
    /// Returns the reason why the operation has failed, or `None` while its node may come back.
    pub(crate) fn failure(&mut self, view: &View, operation: &Operation) -> Option<String> {
        let (disk, boot) = operation.runner;
        let Some(node) = view.nodes.get(&disk) else {
            return Some("the node that ran it has left the cluster".to_owned());
        };
        let name = &node.name;
        if node.boot > boot {
            return Some(format!("node '{name}', which ran it, has restarted"));
        }
        self.is_too_long((operation.number, node.down), Instant::now()).then(|| {
            format!("node '{name}', which ran it, was stopped or unreachable for {RETURN_WAIT:?}")
        })
    }

    fn is_too_long(&mut self, id: AbsenceId, now: Instant) -> bool {
        if self.id != id {
            *self = Self { id, since: None };
        }
        now.duration_since(*self.since.get_or_insert(now)) >= RETURN_WAIT
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn each_absence_and_each_operation_gets_the_whole_wait() {
        let mut absence = Absence::default();
        let mut now = Instant::now();
        for (number, down) in [(1, 5), (1, 6), (2, 6)] {
            let id = (number, Some(WallTime(down)));
            assert!(!absence.is_too_long(id, now));
            assert!(!absence.is_too_long(id, now + RETURN_WAIT / 2));
            now += RETURN_WAIT;
            assert!(absence.is_too_long(id, now));
        }
    }
}
