//! AccessNeedsGrant, WildcardNeedsWholeGrant, RevocationReachesStreams and RevocationIsFinal.
//!
//! A node decides by its own view, which may lag. An operation is therefore compared with every
//! policy that the serving node had while the operation was in progress.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::cluster::access::{AccessPolicy, TokenId};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::ChangeIndex;

use super::grants::{ABSENT_TOPIC, Need};
use crate::invariants::{Findings, wording};

/// The documented time within which a node ends a stream that has lost its permission.
const STREAM_END_LIMIT: Duration = Duration::from_secs(5);

/// A request of a client that is not the administrator.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) machine: usize,
    /// The presented token, or `None` if its secret is wrong.
    pub(crate) token: Option<TokenId>,
    pub(crate) need: Need,
    pub(crate) sent: Duration,
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { machine, token, need, sent } = self;
        write!(f, "the request to {} '{}'", need.action.name(), need.topics)?;
        if let Some(subscription) = need.subscription {
            write!(f, " through the subscription {subscription}")?;
        }
        let token = wording::optional(token.map(|id| format!("token {id}")), "a wrong secret");
        write!(f, " (sent to machine {machine} at {sent:?} with {token})")
    }
}

/// The publish of one message.
struct Publish {
    sent: Duration,
    /// The request, unless the administrator sent it.
    request: Option<Request>,
    /// The time of the response, and whether it denied the request.
    response: Option<(Duration, bool)>,
}

/// The access checkers of a run. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct AccessChecks(Arc<Mutex<AccessHistory>>);

impl AccessChecks {
    pub(crate) fn lock(&self) -> MutexGuard<'_, AccessHistory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The policies that the nodes have had, and the messages that clients have published.
#[derive(Default)]
pub(crate) struct AccessHistory {
    /// The policies of each machine, each with the time at which it took effect.
    policies: BTreeMap<usize, Vec<(Duration, AccessPolicy)>>,
    /// For each revoked token, a metadata version by which its revocation was acknowledged.
    revoked: BTreeMap<TokenId, ChangeIndex>,
    publishes: BTreeMap<String, Publish>,
}

impl AccessHistory {
    /// Records and checks the view that a machine has from `now` on.
    pub(crate) fn on_view(
        &mut self,
        machine: usize,
        now: Duration,
        view: &View,
        findings: &Findings,
    ) {
        let policies = self.policies.entry(machine).or_default();
        if policies.last().is_none_or(|(_, last)| last.revision != view.settings.access().revision)
        {
            policies.push((now, view.settings.access().clone()));
        }
        self.check_revoked(view, findings);
        if view.topics.keys().any(|name| name.as_str() == ABSENT_TOPIC) {
            let detail = format!("a client without the permission manage created '{ABSENT_TOPIC}'");
            findings.violated("AccessNeedsGrant", detail);
        }
    }

    /// Records an acknowledged revocation. `newest` is the newest view of any node.
    pub(crate) fn on_revoked(&mut self, token: TokenId, newest: &View, findings: &Findings) {
        self.revoked.insert(token, newest.version);
        self.check_revoked(newest, findings);
    }

    fn check_revoked(&self, view: &View, findings: &Findings) {
        for (token, &revoked) in &self.revoked {
            if view.version >= revoked && view.settings.access().tokens.contains_key(token) {
                let detail = format!(
                    "token {token} was revoked by version {revoked}, but is valid at version {}",
                    view.version
                );
                findings.violated("RevocationIsFinal", detail);
            }
        }
    }

    /// Whether any policy that the serving node had between two times allows a request.
    fn was_granted(&self, request: &Request, from: Duration, until: Duration) -> bool {
        let policies = self.policies.get(&request.machine).map_or(&[][..], Vec::as_slice);
        let first = policies.partition_point(|(since, _)| *since < from).saturating_sub(1);
        let mut held = policies[first..].iter().take_while(|(since, _)| *since <= until);
        request.token.is_some_and(|id| held.any(|(_, policy)| request.need.is_granted(policy, id)))
    }

    /// Checks a request that had taken effect by `until`.
    pub(crate) fn on_served(&self, request: &Request, until: Duration, findings: &Findings) {
        if self.was_granted(request, request.sent, until) {
            return;
        }
        let detail = format!("{request} was served by {until:?} without a grant");
        if request.need.topics.contains(['*', '>']) {
            findings.violated("WildcardNeedsWholeGrant", detail);
        } else {
            findings.violated("AccessNeedsGrant", detail);
        }
    }

    /// Records the only attempt to publish a message. The administrator's has no `request`.
    pub(crate) fn on_publish(&mut self, id: &str, sent: Duration, request: Option<Request>) {
        self.publishes.insert(id.to_owned(), Publish { sent, request, response: None });
    }

    /// Records that a publish was acknowledged or denied.
    pub(crate) fn on_publish_response(&mut self, id: &str, now: Duration, is_denied: bool) {
        if let Some(publish) = self.publishes.get_mut(id) {
            publish.response = Some((now, is_denied));
        }
    }

    /// Checks a message that was read, and so is stored.
    pub(crate) fn on_stored(&self, id: &str, now: Duration, findings: &Findings) {
        let Some(Publish { request, response, .. }) = self.publishes.get(id) else {
            return findings.violated("NoPhantom", format!("{id} was read, but never published"));
        };
        let (until, is_denied) = response.unwrap_or((now, false));
        if is_denied {
            findings.violated("AccessNeedsGrant", format!("{id} was denied, but is stored"));
        }
        request.iter().for_each(|request| self.on_served(request, until, findings));
    }

    /// Checks a message that a stream or long poll delivered. The node must have had a grant at
    /// some time after the message was published.
    pub(crate) fn on_delivery(
        &self,
        request: &Request,
        id: &str,
        now: Duration,
        findings: &Findings,
    ) {
        self.on_stored(id, now, findings);
        let Some(&Publish { sent, .. }) = self.publishes.get(id) else { return };
        if !self.was_granted(request, sent.max(request.sent), now) {
            let detail = format!(
                "{id} was published at {sent:?} and reached {request}, whose grant was already \
                 revoked"
            );
            findings.violated("RevocationReachesStreams", detail);
        }
    }

    /// Checks DeadLetterNeedsGrant for the dead letter of a message. Any node may have sent it, so
    /// one of them must have known a grant of the owner's role since the message was published.
    pub(crate) fn on_dead_letter(&self, id: &str, now: Duration, role: &str, findings: &Findings) {
        if let Some(detail) = self.check_copy(id, now, role, findings) {
            findings.violated("DeadLetterNeedsGrant", detail);
        }
    }

    /// Checks JobNeedsGrant for a job's result of a message, in the same way.
    pub(crate) fn on_job_result(&self, id: &str, now: Duration, role: &str, findings: &Findings) {
        if let Some(detail) = self.check_copy(id, now, role, findings) {
            findings.violated("JobNeedsGrant", detail);
        }
    }

    /// Describes a copy that no grant allowed.
    fn check_copy(
        &self,
        id: &str,
        now: Duration,
        role: &str,
        findings: &Findings,
    ) -> Option<String> {
        self.on_stored(id, now, findings);
        let sent = self.publishes.get(id)?.sent;
        let mut held = self.policies.values().flat_map(|policies| {
            &policies[policies.partition_point(|(since, _)| *since < sent).saturating_sub(1)..]
        });
        if held.any(|(_, policy)| policy.role(role).is_some_and(|one| !one.grants.is_empty())) {
            return None;
        }
        Some(format!("{id} was copied, though the owner had no grant since {sent:?}"))
    }

    /// Checks a stream that is still open, on a node that no fault has interrupted.
    pub(crate) fn on_open_stream(&self, request: &Request, now: Duration, findings: &Findings) {
        let from = now.saturating_sub(STREAM_END_LIMIT).max(request.sent);
        if !self.was_granted(request, from, now) {
            let detail = format!(
                "the stream of {request} is open at {now:?}, but has had no grant since {from:?}"
            );
            findings.violated("RevocationReachesStreams", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};
    use crate::invariants::security::TOPICS;
    use crate::invariants::security::grants::tests::{TOKEN, consume, policy};

    const fn second(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    /// Returns a history in which machine 0 has a grant on all topics from second 10 to second 20.
    fn history() -> AccessHistory {
        let policies = vec![(second(10), policy(&TOPICS)), (second(20), AccessPolicy::default())];
        AccessHistory { policies: [(0, policies)].into(), ..AccessHistory::default() }
    }

    fn request(sent: u64) -> Request {
        Request { machine: 0, token: Some(TOKEN), need: consume(TOPICS[0]), sent: second(sent) }
    }

    #[test]
    fn request_must_overlap_a_grant_on_its_own_node() {
        let served = |request: Request, until| {
            violations_of(|findings| history().on_served(&request, second(until), findings))
        };
        assert_eq!([served(request(5), 11), served(request(19), 25)], [HOLDS; 2]);
        for (request, until) in [
            (request(5), 9),
            (request(21), 22),
            (Request { machine: 1, ..request(11) }, 12),
            (Request { token: None, ..request(11) }, 12),
        ] {
            assert_eq!(served(request, until), ["AccessNeedsGrant"], "{request:?}");
        }
        let wildcard = Request { need: consume("canary.b.*"), ..request(11) };
        assert_eq!(served(wildcard, 12), ["WildcardNeedsWholeGrant"]);
    }

    #[test]
    fn dead_letter_needs_a_grant_after_its_publish() {
        let copied = |published| {
            let mut history = history();
            history.on_publish("m", second(published), None);
            violations_of(|findings| history.on_dead_letter("m", second(22), "role", findings))
        };
        assert_eq!(copied(19), HOLDS);
        assert_eq!(copied(21), ["DeadLetterNeedsGrant"]);
    }

    #[test]
    fn denied_message_must_not_be_stored() {
        let stored = |is_denied| {
            let mut history = history();
            history.on_publish("m", second(11), Some(request(11)));
            history.on_publish_response("m", second(12), is_denied);
            violations_of(|findings| history.on_stored("m", second(30), findings))
        };
        assert_eq!(stored(false), HOLDS);
        assert_eq!(stored(true), ["AccessNeedsGrant"]);
    }

    #[test]
    fn revoked_stream_gets_no_later_message_and_ends() {
        let delivered = |published| {
            let mut history = history();
            history.on_publish("m", second(published), None);
            violations_of(|findings| history.on_delivery(&request(11), "m", second(22), findings))
        };
        let open = |now| {
            violations_of(|findings| history().on_open_stream(&request(11), second(now), findings))
        };
        assert_eq!([delivered(19), open(24)], [HOLDS; 2]);
        assert_eq!([delivered(21), open(26)], [["RevocationReachesStreams"]; 2]);
    }
}
