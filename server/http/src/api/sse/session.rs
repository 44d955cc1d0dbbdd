//! Tracks the messages that each SSE stream has sent, so that a reconnect with `Last-Event-ID` can
//! acknowledge them.
//!
//! Sessions exist only in this node's memory. Losing one loses no messages: they are redelivered
//! when their leases expire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::broker::request::AckToken;
use sprawl_core::ids::{Offset, PartitionId, SubscriptionId};
use tokio::time::Instant;

/// Time for which a session is kept after its connection closes.
const SESSION_TTL: Duration = Duration::from_secs(300);
/// Maximum number of sessions.
pub(super) const SESSIONS_MAX: usize = 10_000;
/// Maximum number of ack tokens in all sessions together.
const TOKENS_MAX: usize = 1_000_000;

/// The SSE sessions of this node, one per connection.
///
/// Invariants of `SessionTable`: `tokens` is the total number of entries in all `sent` maps;
/// `numbers` is the inverse of `sent`; `ended` and `by_subscription` refer only to existing
/// sessions.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<SessionTable>);

#[derive(Debug, Default)]
struct SessionTable {
    sessions: BTreeMap<String, Session>,
    by_subscription: BTreeMap<SubscriptionId, BTreeSet<String>>,
    ended: BTreeSet<(Instant, String)>,
    tokens: usize,
}

#[derive(Debug)]
struct Session {
    subscription: SubscriptionId,
    /// The number of the next event, starting at 1.
    next: u64,
    /// Sent messages that this node has not seen acknowledged, by event number.
    sent: BTreeMap<u64, (AckToken, Instant)>,
    /// The latest event number of each sent message.
    numbers: BTreeMap<(PartitionId, Offset), u64>,
    /// Whether the member has reconnected, so that this session's connection is dead.
    is_replaced: bool,
    /// The latest session that a member opened with an event id of this one.
    successor: Option<String>,
}

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, SessionTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a session. Returns `false` if the session limit is reached and no closed session can
    /// be evicted.
    pub(crate) fn open(&self, id: &str, subscription: &SubscriptionId, now: Instant) -> bool {
        let mut table = self.lock();
        table.evict_expired(now);
        if table.sessions.len() >= SESSIONS_MAX && !table.evict_oldest() {
            return false;
        }
        let session = Session {
            subscription: subscription.clone(),
            next: 1,
            sent: BTreeMap::new(),
            numbers: BTreeMap::new(),
            is_replaced: false,
            successor: None,
        };
        table.sessions.insert(id.to_owned(), session);
        table.by_subscription.entry(subscription.clone()).or_default().insert(id.to_owned());
        true
    }

    /// Records a message that is about to be sent, and returns its event number.
    pub(crate) fn record_sent(&self, id: &str, token: AckToken, now: Instant) -> u64 {
        let mut table = self.lock();
        // At the limit, the token is not recorded, and the message is redelivered when its lease
        // expires.
        let has_space = table.tokens < TOKENS_MAX || table.evict_oldest();
        let Some(session) = table.sessions.get_mut(id) else { return 0 };
        let number = session.next;
        session.next += 1;
        if has_space {
            let forgotten = session.forget(token);
            session.sent.insert(number, (token, now));
            session.numbers.insert((token.partition, token.offset), number);
            table.tokens += 1;
            table.tokens -= usize::from(forgotten);
        }
        number
    }

    /// Returns the send time of the oldest unacknowledged event, if any.
    pub(crate) fn oldest_unacked(&self, id: &str) -> Option<Instant> {
        let table = self.lock();
        let (_, (_, since)) = table.sessions.get(id)?.sent.first_key_value()?;
        Some(*since)
    }

    /// Returns the ack tokens of the messages that a session sent up to and including event
    /// `number`. The result is empty if the session is unknown or belongs to another subscription.
    pub(crate) fn tokens_up_to(
        &self,
        id: &str,
        subscription: &SubscriptionId,
        number: u64,
        now: Instant,
    ) -> Vec<AckToken> {
        let mut table = self.lock();
        table.evict_expired(now);
        let session = table.sessions.get(id).filter(|one| one.subscription == *subscription);
        let sent = session.map(|session| session.sent.range(..=number));
        sent.into_iter().flatten().map(|(_, (token, _))| *token).collect()
    }

    /// Records that a member reconnected as session `by` after the event `last`. Returns the tokens
    /// of the events that it missed: the later ones, and those of an earlier such reconnect.
    pub(crate) fn replace(
        &self,
        id: &str,
        last: u64,
        subscription: &SubscriptionId,
        by: &str,
    ) -> Vec<AckToken> {
        let mut table = self.lock();
        let session = table.sessions.get_mut(id).filter(|one| one.subscription == *subscription);
        let Some(session) = session else { return Vec::new() };
        let earlier = session.successor.replace(by.to_owned());
        let mut missed = session.abandon_after(last);
        if let Some(earlier) = earlier.and_then(|earlier| table.sessions.get_mut(&earlier)) {
            missed.extend(earlier.abandon_after(0));
        }
        table.tokens -= missed.len();
        missed
    }

    /// Returns whether the session's client has reconnected.
    pub(crate) fn is_replaced(&self, id: &str) -> bool {
        self.lock().sessions.get(id).is_some_and(|session| session.is_replaced)
    }

    /// Removes settled messages from all sessions of the subscription.
    pub(crate) fn on_settled(&self, subscription: &SubscriptionId, tokens: &[AckToken]) {
        let mut table = self.lock();
        let SessionTable { sessions, by_subscription, tokens: token_count, .. } = &mut *table;
        for id in by_subscription.get(subscription).into_iter().flatten() {
            let Some(session) = sessions.get_mut(id) else { continue };
            for token in tokens {
                *token_count -= usize::from(session.forget(*token));
            }
        }
    }

    /// Marks the session's connection as closed.
    pub(crate) fn end(&self, id: &str, now: Instant) {
        let mut table = self.lock();
        table.evict_expired(now);
        if table.sessions.contains_key(id) {
            table.ended.insert((now, id.to_owned()));
        }
    }
}

impl Session {
    /// Marks the session as replaced, and removes the messages that it sent after event `number`.
    fn abandon_after(&mut self, number: u64) -> Vec<AckToken> {
        self.is_replaced = true;
        let later = self.sent.split_off(&number.saturating_add(1));
        for (token, _) in later.values() {
            self.numbers.remove(&(token.partition, token.offset));
        }
        later.into_values().map(|(token, _)| token).collect()
    }

    fn forget(&mut self, token: AckToken) -> bool {
        let number = self.numbers.remove(&(token.partition, token.offset));
        number.is_some_and(|number| self.sent.remove(&number).is_some())
    }
}

impl SessionTable {
    fn evict_expired(&mut self, now: Instant) {
        let old = |ended: &&(Instant, String)| now.duration_since(ended.0) >= SESSION_TTL;
        while self.ended.first().as_ref().is_some_and(old) {
            self.evict_oldest();
        }
    }

    /// Evicts the session whose connection closed first. Returns `false` if all are still
    /// connected.
    fn evict_oldest(&mut self) -> bool {
        let Some((_, id)) = self.ended.pop_first() else { return false };
        if let Some(session) = self.sessions.remove(&id) {
            self.tokens -= session.sent.len();
            if let Some(ids) = self.by_subscription.get_mut(&session.subscription) {
                ids.remove(&id);
                if ids.is_empty() {
                    self.by_subscription.remove(&session.subscription);
                }
            }
        }
        true
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    fn token(offset: u64, attempt: u32) -> AckToken {
        AckToken { partition: PartitionId(1), offset: Offset(offset), attempt }
    }

    fn subscription(name: &str) -> SubscriptionId {
        name.parse().expect("a name")
    }

    #[test]
    fn resume_returns_tokens_up_to_the_last_event() {
        let sessions = Sessions::default();
        let now = Instant::now();
        let s = subscription("s");
        assert!(sessions.open("a", &s, now));
        for offset in 0..3 {
            assert_eq!(sessions.record_sent("a", token(offset, 1), now), offset + 1);
        }
        assert_eq!(sessions.tokens_up_to("a", &s, 2, now), [token(0, 1), token(1, 1)]);
        assert_eq!(sessions.tokens_up_to("a", &subscription("other"), 2, now), []);
        assert_eq!(sessions.tokens_up_to("b", &s, 2, now), []);
        sessions.on_settled(&s, &[token(0, 1), token(9, 1)]);
        assert_eq!(sessions.tokens_up_to("a", &s, u64::MAX, now), [token(1, 1), token(2, 1)]);
        assert_eq!(sessions.lock().tokens, 2);
    }

    #[test]
    fn reconnect_returns_the_events_that_the_client_missed() {
        let sessions = Sessions::default();
        let now = Instant::now();
        let s = subscription("s");
        assert!(sessions.open("a", &s, now) && sessions.open("b", &s, now));
        for offset in 0..3 {
            sessions.record_sent("a", token(offset, 1), now);
        }
        assert_eq!(sessions.replace("a", 1, &subscription("other"), "b"), []);
        assert!(!sessions.is_replaced("a"));
        assert_eq!(sessions.replace("a", 1, &s, "b"), [token(1, 1), token(2, 1)]);
        assert!(sessions.is_replaced("a") && !sessions.is_replaced("b"));
        sessions.record_sent("b", token(1, 1), now);
        assert_eq!(sessions.replace("a", 1, &s, "c"), [token(1, 1)], "b delivered nothing");
        assert_eq!((sessions.is_replaced("b"), sessions.lock().tokens), (true, 1));
    }

    #[test]
    fn oldest_unacked_follows_redeliveries_and_acks() {
        let sessions = Sessions::default();
        let now = Instant::now();
        let s = subscription("s");
        let later = now + Duration::from_secs(1);
        assert!(sessions.open("a", &s, now));
        assert_eq!(sessions.oldest_unacked("a"), None);
        sessions.record_sent("a", token(0, 1), now);
        sessions.record_sent("a", token(1, 1), later);
        assert_eq!(sessions.oldest_unacked("a"), Some(now));
        // A redelivery replaces the earlier event, and the token of any attempt settles the
        // message.
        sessions.record_sent("a", token(0, 2), later);
        assert_eq!(sessions.oldest_unacked("a"), Some(later));
        sessions.on_settled(&s, &[token(0, 1), token(1, 1)]);
        assert_eq!((sessions.oldest_unacked("a"), sessions.lock().tokens), (None, 0));
    }

    #[test]
    fn closed_sessions_are_evicted_by_age_and_at_the_limit() {
        let sessions = Sessions::default();
        let now = Instant::now();
        let s = subscription("s");
        assert!(sessions.open("old", &s, now));
        sessions.record_sent("old", token(0, 1), now);
        sessions.end("old", now);
        assert_eq!(sessions.tokens_up_to("old", &s, 1, now + SESSION_TTL / 2).len(), 1);
        assert_eq!(sessions.tokens_up_to("old", &s, 1, now + SESSION_TTL), []);
        for number in 0..SESSIONS_MAX {
            assert!(sessions.open(&number.to_string(), &s, now));
        }
        assert!(!sessions.open("one more", &s, now));
        sessions.record_sent("7", token(0, 1), now);
        sessions.end("7", now);
        assert!(sessions.open("one more", &s, now));
        assert_eq!(sessions.tokens_up_to("7", &s, 1, now), []);
        let table = sessions.lock();
        assert_eq!((table.sessions.len(), table.tokens), (SESSIONS_MAX, 0));
    }
}
