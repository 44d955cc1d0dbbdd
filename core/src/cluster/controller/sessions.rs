//! Heartbeat sessions, from which the controller decides that a node has failed or recovered.
//!
//! A session belongs to one boot of a node. It is *live* until it times out, *fresh* while a
//! heartbeat has just arrived, and *steady* once heartbeats have arrived for a while without a gap.
//! A new or extended session is live but neither fresh nor steady. So the controller does not fail
//! a node that it had no chance to hear, and does not rely on it either.
//!
//! A controller that wakes late cannot tell a silent node from one whose heartbeats are still
//! queued. It therefore *extends* every session: it subtracts the delay from the age of the last
//! heartbeat, and waits for new heartbeats before it relies on the node (rule C3).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::message::Heartbeat;
use crate::cluster::metadata::View;
use crate::ids::{Boot, ChangeIndex, DiskId};
use crate::time::{Now, Time, WallTime};
use crate::zoo::is_planted;

/// The session timeout: the time without heartbeats after which a node counts as failed.
pub const SILENCE_MAX: Duration = Duration::from_millis(1_500);
/// The longest timer delay that the controller ignores. After a longer stall it extends all
/// sessions.
pub const LATENESS_MAX: Duration = Duration::from_millis(300);
/// The time for which a node that was down must send heartbeats to count as recovered.
pub const STEADY_MIN: Duration = Duration::from_secs(1);
/// The maximum age at which a heartbeat counts as fresh. The limit is needed because a new Raft
/// leader may have received a dead node's last heartbeat later than the leader that declared it
/// failed.
const FRESH_MAX: Duration = Duration::from_millis(600);

/// The heartbeat state of one node.
#[derive(Clone, Debug)]
pub(super) struct Session {
    /// The registered boot.
    pub(super) boot: Boot,
    /// The time of the last heartbeat, or initially of the session's creation.
    last_heartbeat: Time,
    /// The start of the current unbroken run of heartbeats; `None` until the first heartbeat after
    /// the session's creation or after a controller stall.
    since: Option<Time>,
    /// The start of the current run of heartbeats which say that no voter answers them.
    unreachable_since: Option<Time>,
    /// The last metadata change that the node has applied.
    pub(super) applied: ChangeIndex,
    /// The node's wall clock, and the local monotonic time at which it was received.
    pub(super) wall: Option<(WallTime, Time)>,
    /// Whether the node has announced a controlled shutdown.
    shutting_down: bool,
    /// Whether the node's disk is full.
    is_full: bool,
}

/// The sessions of all nodes.
///
/// Bounded by the number of nodes in the metadata.
#[derive(Clone, Debug, Default)]
pub(super) struct Sessions {
    sessions: BTreeMap<DiskId, Session>,
}

/// Returns the time by which sessions are measured. It is monotonic, so that a wall clock jump
/// cannot fail nodes.
pub(super) fn clock(now: Now) -> Time {
    if is_planted("sessions-by-the-wall-clock") {
        return Time(now.wall.0.saturating_mul(1_000));
    }
    now.since_start
}

impl Sessions {
    /// Matches the sessions to the nodes in `view`. A new session's timeout starts now.
    pub(super) fn sync_with_view(&mut self, view: &View, now: Now) {
        self.sessions.retain(|disk, _| view.nodes.contains_key(disk));
        for (disk, node) in view.nodes.iter() {
            let known = self.sessions.get(disk);
            if known.is_none_or(|session| session.boot < node.boot) {
                let session = Session {
                    boot: node.boot,
                    last_heartbeat: clock(now),
                    since: None,
                    unreachable_since: None,
                    applied: ChangeIndex::default(),
                    wall: None,
                    shutting_down: false,
                    is_full: false,
                };
                self.sessions.insert(*disk, session);
            }
        }
    }

    /// Restarts all sessions when this node becomes a voter, because it received no heartbeats
    /// before.
    pub(super) fn reset(&mut self, view: &View, now: Now) {
        self.sessions.clear();
        self.sync_with_view(view, now);
    }

    /// Extends all sessions by `late` after a controller stall, because heartbeats may still be
    /// queued. The extension does not count towards a node's recovery (`is_steady`).
    pub(super) fn extend(&mut self, late: Duration, now: Now) {
        for session in self.sessions.values_mut() {
            session.last_heartbeat =
                (session.last_heartbeat + late).min(clock(now)).max(session.last_heartbeat);
            session.since = None;
            session.unreachable_since = session.unreachable_since.map(|_| session.last_heartbeat);
        }
    }

    /// Records a heartbeat, and returns whether it was accepted. Only the node's registered boot is
    /// accepted: any other may be running on a copied data directory.
    pub(super) fn on_heartbeat(
        &mut self,
        disk: DiskId,
        boot: Boot,
        heartbeat: &Heartbeat,
        now: Now,
    ) -> bool {
        let at = clock(now);
        let Some(session) = self.sessions.get_mut(&disk).filter(|held| held.boot == boot) else {
            return false;
        };

        // Both runs of heartbeats start again after a gap.
        let silence = at.since(session.last_heartbeat);
        if session.since.is_none() || silence >= SILENCE_MAX {
            session.since = Some(at);
        }
        if !heartbeat.is_unreachable {
            session.unreachable_since = None;
        } else if session.unreachable_since.is_none() || silence >= FRESH_MAX {
            session.unreachable_since = Some(at);
        }

        session.last_heartbeat = at;
        session.applied = heartbeat.applied;
        session.wall = Some((heartbeat.wall, now.since_start));
        session.is_full = heartbeat.is_full;
        true
    }

    /// Records a controlled shutdown. Returns `false` if the boot is not the registered one.
    pub(super) fn mark_shutting_down(&mut self, disk: DiskId, boot: Boot) -> bool {
        let session = self.sessions.get_mut(&disk).filter(|session| session.boot == boot);
        let Some(session) = session else { return false };
        session.shutting_down = true;
        true
    }

    /// Returns whether the node has announced a controlled shutdown.
    pub(super) fn is_shutting_down(&self, disk: DiskId) -> bool {
        self.sessions.get(&disk).is_some_and(|session| session.shutting_down)
    }

    /// Returns the time since the node's last heartbeat; `None` if the node is not in the metadata.
    pub(super) fn age(&self, disk: DiskId, now: Now) -> Option<Duration> {
        self.sessions.get(&disk).map(|session| clock(now).since(session.last_heartbeat))
    }

    /// Returns for how long the node has been silent, or has reported that it is unreachable.
    pub(super) fn absence(&self, disk: DiskId, now: Now) -> Option<Duration> {
        let session = self.sessions.get(&disk)?;
        let unreachable = session.unreachable_since.map(|at| session.last_heartbeat.since(at));
        self.age(disk, now).max(unreachable)
    }

    /// Returns whether the node's session has not expired.
    pub(super) fn is_live(&self, disk: DiskId, now: Now) -> bool {
        self.age(disk, now).is_some_and(|age| age < SILENCE_MAX)
    }

    /// Returns whether a heartbeat was actually received within `FRESH_MAX`. A new or extended
    /// session does not count.
    pub(super) fn is_fresh(&self, disk: DiskId, now: Now) -> bool {
        let heard = self.sessions.get(&disk).filter(|session| session.since.is_some());
        heard.is_some_and(|session| clock(now).since(session.last_heartbeat) < FRESH_MAX)
    }

    /// Returns whether this boot has sent heartbeats without a gap for `STEADY_MIN`, and still
    /// does.
    pub(super) fn is_steady(&self, disk: DiskId, boot: Boot, now: Now) -> bool {
        let session = self.sessions.get(&disk).filter(|session| session.boot == boot);
        let session =
            session.filter(|session| !session.shutting_down && session.unreachable_since.is_none());
        // A single heartbeat, or bursts with gaps between them, do not count.
        let heard = session.and_then(|session| Some(session.last_heartbeat.since(session.since?)));
        self.is_fresh(disk, now) && heard.is_some_and(|duration| duration >= STEADY_MIN)
    }

    /// Returns whether the node has reported a full disk; `None` if it has not reported yet.
    pub(super) fn is_full(&self, disk: DiskId) -> Option<bool> {
        let session = self.sessions.get(&disk)?;
        session.since.map(|_| session.is_full)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&DiskId, &Session)> {
        self.sessions.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.sessions.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extended_session_is_live_but_not_fresh() {
        let disk = DiskId(1);
        let at = |ms: u64| Now { since_start: Time(ms * 1_000), wall: WallTime(0) };
        let heard = Time(0);
        let since = Some(heard);
        let session = Session {
            boot: Boot(1),
            last_heartbeat: heard,
            since,
            unreachable_since: None,
            applied: ChangeIndex::default(),
            wall: None,
            shutting_down: false,
            is_full: false,
        };
        let mut sessions = Sessions { sessions: [(disk, session)].into() };
        assert!(sessions.is_fresh(disk, at(500)) && !sessions.is_fresh(disk, at(600)));
        sessions.extend(Duration::from_secs(5), at(5_100));
        assert!(sessions.is_live(disk, at(5_100)) && !sessions.is_fresh(disk, at(5_100)));
    }
}
