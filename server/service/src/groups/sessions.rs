//! Heartbeats on behalf of the members that use this node.
//!
//! A member's first request starts a task, which sends a heartbeat per interval while the member
//! has a request or stream open, and one more after the last. Requests never wait for a later
//! heartbeat, so members keep consuming while their coordinator is unavailable.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::error::{GroupError, Refused};
use sprawl_core::ids::{Generation, SubscriptionId};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Groups;
use super::members::member_gone;
use crate::pools::{Place, Pool};
use crate::{Caller, Service, ServiceError};

/// The maximum number of members for which a node sends heartbeats.
const SESSIONS_MAX: usize = 100_000;
/// The longest interval between heartbeats. It bounds the time until a node learns that a member
/// was removed.
pub const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The minimum number of heartbeats per session timeout.
const HEARTBEATS_PER_TIMEOUT: u32 = 4;
/// The time after which a heartbeat counts as failed.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(2);
/// The time for which a member's first requests wait for the first heartbeat.
const FIRST_HEARTBEAT_WAIT: Duration = Duration::from_millis(500);
/// The number of references to an unused session: the table's and the heartbeat task's.
const IDLE_REFERENCES: usize = 2;

/// The sessions of the members that use this node. Only a session's task removes it.
#[derive(Debug, Default)]
pub(crate) struct MemberSessions(Mutex<BTreeMap<SubscriptionId, Arc<SessionState>>>);

/// A handle that keeps a member in its group until it is dropped.
#[derive(Clone, Debug)]
pub(crate) struct MemberSession(Arc<SessionState>);

#[derive(Debug)]
struct SessionState {
    id: SubscriptionId,
    started: Instant,
    /// Cancelled once the first heartbeat has succeeded or failed.
    checked: CancellationToken,
    /// Cancelled once the member is known to be gone.
    ended: CancellationToken,
    /// The latest known generation; 0 before the first reply, because joining raises it.
    generation: AtomicU64,
    /// Whether a handle was dropped since the last heartbeat.
    was_used: AtomicBool,
    _place: Option<Place>,
}

impl Groups<'_> {
    /// Returns the session of the member that `id` names; `None` if it names no member.
    ///
    /// Fails if the member is gone, or if `id` names a group.
    pub(crate) async fn member_session(
        self,
        caller: &Caller,
        id: &SubscriptionId,
    ) -> Result<Option<MemberSession>, ServiceError> {
        if id.split_member().is_none() {
            let is_group = self.service.view().settings.is_group(id);
            return if is_group { Err(GroupError::IsAGroup(id.clone()).into()) } else { Ok(None) };
        }
        self.find_member(id).await?;
        let claim = || self.service.pools().claim_place(caller, Pool::GROUP_MEMBERS, SESSIONS_MAX);
        let (session, is_new) = self.members.open(id, claim)?;
        if is_new {
            self.service.clients().record_member(id.as_str(), caller.address);
            tokio::spawn(send_heartbeats(self.service.clone(), session.0.clone()));
        }
        if !session.0.checked.is_cancelled() {
            let wait = FIRST_HEARTBEAT_WAIT.saturating_sub(session.0.started.elapsed());
            // Without a reply the request goes ahead: the partitions fence a removed member.
            let _ = timeout(wait, session.0.checked.cancelled()).await;
        }
        if session.0.ended.is_cancelled() { Err(member_gone(id)) } else { Ok(Some(session)) }
    }
}

impl MemberSession {
    /// Returns the group's latest generation that this node knows.
    pub(crate) fn generation(&self) -> Option<Generation> {
        Some(Generation(self.0.generation.load(Ordering::Relaxed))).filter(|known| known.0 > 0)
    }

    /// Completes with the error for the member's requests, once the member is gone.
    pub(crate) async fn ended(&self) -> ServiceError {
        self.0.ended.cancelled().await;
        member_gone(&self.0.id)
    }
}

impl Drop for MemberSession {
    fn drop(&mut self) {
        self.0.was_used.store(true, Ordering::SeqCst);
    }
}

impl MemberSessions {
    /// Ends the open requests and streams of a member that is gone.
    pub(super) fn end(&self, id: &SubscriptionId) {
        if let Some(state) = self.lock().get(id) {
            state.ended.cancel();
        }
    }

    pub(super) fn record_generation(&self, id: &SubscriptionId, generation: Generation) {
        if let Some(state) = self.lock().get(id) {
            state.generation.fetch_max(generation.0, Ordering::Relaxed);
        }
    }

    /// Returns a member's session, and whether it is new and needs a task.
    fn open(
        &self,
        id: &SubscriptionId,
        claim: impl FnOnce() -> Result<Option<Place>, ServiceError>,
    ) -> Result<(MemberSession, bool), ServiceError> {
        let mut table = self.lock();
        if let Some(state) = table.get(id) {
            return Ok((MemberSession(state.clone()), false));
        }
        if table.len() >= SESSIONS_MAX {
            return Err(
                Refused::Overloaded("too many members of consumer groups use this node").into()
            );
        }
        let state = Arc::new(SessionState {
            id: id.clone(),
            started: Instant::now(),
            checked: CancellationToken::new(),
            ended: CancellationToken::new(),
            generation: AtomicU64::new(0),
            was_used: AtomicBool::new(false),
            _place: claim()?,
        });
        table.insert(id.clone(), state.clone());
        Ok((MemberSession(state), true))
    }

    /// Removes a session that has ended, or was not used since the last call. Returns whether it
    /// did.
    fn remove_if_idle(&self, state: &Arc<SessionState>) -> bool {
        let mut table = self.lock();
        let is_open = Arc::strong_count(state) > IDLE_REFERENCES;
        let was_used = state.was_used.swap(false, Ordering::SeqCst);
        let is_idle = state.ended.is_cancelled() || !(is_open || was_used);
        if is_idle {
            table.remove(&state.id);
        }
        is_idle
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SubscriptionId, Arc<SessionState>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn send_heartbeats(service: Service, state: Arc<SessionState>) {
    let mut interval = HEARTBEAT_INTERVAL_MAX / HEARTBEATS_PER_TIMEOUT;
    loop {
        match service.groups().send_heartbeat(&state.id, HEARTBEAT_WAIT).await {
            Ok(info) => {
                let share = info.member.session_timeout / HEARTBEATS_PER_TIMEOUT;
                interval = share.min(HEARTBEAT_INTERVAL_MAX);
            }
            Err(error) => tracing::debug!(member = %state.id, %error, "heartbeat failed"),
        }
        state.checked.cancel();
        tokio::select! {
            biased;
            () = state.ended.cancelled() => {}
            () = sleep(interval) => {}
        }
        if service.groups().members.remove_if_idle(&state) {
            return;
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use sprawl_core::ids::MemberId;

    use super::*;

    fn member() -> SubscriptionId {
        "g".parse::<SubscriptionId>().expect("a name").member(MemberId(1))
    }

    #[test]
    fn session_outlives_its_last_request_by_one_heartbeat() {
        let sessions = MemberSessions::default();
        let (request, is_new) = sessions.open(&member(), || Ok(None)).expect("there is room");
        let task = request.0.clone();
        assert!(is_new && !sessions.remove_if_idle(&task), "a request is open");
        assert!(
            !sessions.open(&member(), || Ok(None)).expect("there is room").1,
            "one task per member"
        );
        drop(request);
        assert!(!sessions.remove_if_idle(&task), "the end of a request counts as use");
        assert!(sessions.remove_if_idle(&task) && sessions.lock().is_empty());
    }

    #[test]
    fn ended_session_is_removed_although_a_request_is_open() {
        let sessions = MemberSessions::default();
        let (request, _) = sessions.open(&member(), || Ok(None)).expect("there is room");
        assert_eq!(request.generation(), None);
        sessions.record_generation(&member(), Generation(3));
        sessions.record_generation(&member(), Generation(2));
        assert_eq!(request.generation(), Some(Generation(3)));
        sessions.end(&member());
        assert!(sessions.remove_if_idle(&request.0.clone()));
    }
}
