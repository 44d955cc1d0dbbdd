//! Prefetched messages pay only for failures that they may have caused (rules S10 and S11).

use sprawl_core::broker::request::{PrefetchOptions, StreamId};

use super::*;

const STREAM: StreamId = StreamId::MIN;

impl Fixture {
    /// Creates a subscription, or a group with `member`, that allows one attempt per message.
    fn strict(keys: &str, member: Option<MemberId>) -> Self {
        let mut it = Self::start(keys, options(usize::MAX));
        let delivery = DeliveryPatch { max_deliver: Some(1), ..DeliveryPatch::default() };
        if member.is_some() {
            return it.with_group(delivery);
        }
        it.node.subscribe_to(topic().into(), StartFrom::Earliest, delivery);
        it.node.sync();
        it
    }

    fn prefetch(&mut self, member: Option<MemberId>) -> Vec<AckToken> {
        let subscription = consumer(member);
        let options = PrefetchOptions::of_stream(STREAM);
        let id = self.node.request(Request::Pull {
            subscription,
            count_max: 100,
            wait: Duration::ZERO,
            received: Vec::new(),
            prefetch: Some(options),
        });
        self.pulled(id)
    }

    /// Runs a worker that crashes on the message at `poison`, and so loses the acks of that pull.
    /// Returns the offsets that it acknowledged.
    fn work(&mut self, member: Option<MemberId>, poison: u64) -> Vec<u64> {
        let mut done = Vec::new();
        loop {
            let leased = self.prefetch(member);
            if leased.is_empty() || offsets(&leased).contains(&poison) {
                return done;
            }
            assert_eq!(self.settle(member, &leased, ACK) as usize, leased.len());
            done.extend(offsets(&leased));
        }
    }
}

#[test]
fn only_the_message_that_crashes_its_worker_is_dead_lettered() {
    for (keys, member) in
        ["-----", "aaaaa", "ababc"].into_iter().flat_map(|keys| [(keys, None), (keys, Some(A))])
    {
        let mut it = Fixture::strict(keys, member);
        let mut done = Vec::new();
        for _ in 0..3 {
            done.extend(it.work(member, 2));
            it.advance(ACK_WAIT + SECOND);
        }
        done.sort_unstable();
        assert_eq!((done, it.dead_letters()), (vec![0, 1, 3, 4], 1), "{keys} {member:?}");
    }
}

#[test]
fn suspects_outlast_the_sessions_of_crashing_members() {
    for handoff in [Handoff::Expire, Handoff::Replace] {
        let mut it = Fixture::strict("aaaab", Some(A));
        let mut done = Vec::new();
        for (generation, member, next) in [(2, A, B), (3, B, A), (4, A, B)] {
            done.extend(it.work(Some(member), 2));
            it.run(assignment(generation, next, handoff));
        }
        done.extend(it.work(Some(B), 2));
        done.sort_unstable();
        assert_eq!((done, it.dead_letters()), (vec![0, 1, 3, 4], 1));
    }
}

#[test]
fn only_the_first_restart_of_a_static_member_is_free_without_prefetch() {
    let mut it = Fixture::strict("aa", Some(A));
    for (generation, member, next) in [(2, A, B), (3, B, A)] {
        assert_eq!(attempts(&it.pull(Some(member))), [(0, 1), (1, 1)]);
        it.run(assignment(generation, next, Handoff::Replace));
    }
    assert_eq!(it.pull(Some(A)), [], "the key waits for its dead letter");
    it.advance(SECOND);
    assert_eq!((attempts(&it.pull(Some(A))), it.dead_letters()), (vec![(1, 1)], 1));
}

#[test]
fn token_of_a_lapsed_lease_can_only_acknowledge() {
    let mut it = Fixture::strict("--", None);
    let stale = it.prefetch(None);
    it.advance(ACK_WAIT + SECOND);
    assert_eq!(attempts(&it.prefetch(None)), [(0, 1)]);
    for settlement in [NACK, REJECT, Settlement::Release, Settlement::Extend { by: None }] {
        assert_eq!(it.settle(None, &stale, settlement), 0);
    }
    assert_eq!(it.settle(None, &stale, ACK), 2);
    it.advance(ACK_WAIT + SECOND);
    assert_eq!((it.prefetch(None), it.dead_letters()), (vec![], 0));
}

#[test]
fn nack_of_a_prefetched_message_counts() {
    let mut it = Fixture::strict("--", None);
    let leased = it.prefetch(None);
    it.settle(None, &leased[1..], NACK);
    assert_eq!(it.dead_letters(), 1);
}

#[test]
fn suspects_of_one_key_are_leased_one_at_a_time() {
    let mut it = Fixture::strict("aab", None);
    it.prefetch(None);
    it.advance(ACK_WAIT + SECOND);
    let first = it.prefetch(None);
    assert_eq!((offsets(&first), offsets(&it.prefetch(None))), (vec![0], vec![2]));
    assert_eq!(it.prefetch(None), []);
    it.settle(None, &first, ACK);
    assert_eq!(attempts(&it.prefetch(None)), [(1, 1)]);
}

#[test]
fn rewind_clears_suspects() {
    let mut it = Fixture::strict("--", None);
    it.prefetch(None);
    it.advance(ACK_WAIT + SECOND);
    it.run(CursorAction::Reset(CursorTarget::Earliest));
    assert_eq!(offsets(&it.prefetch(None)), [0, 1]);
}

#[test]
fn disconnect_frees_only_the_leases_of_its_stream() {
    let mut it = Fixture::strict("---", None);
    let leased = it.prefetch(None);
    it.settle(None, &leased[..1], Settlement::Release);
    assert_eq!(it.pull(None), leased[..1], "another consumer gets the same token");
    for expected in [vec![(1, 1), (2, 1)], vec![(1, 1)]] {
        assert_eq!(it.settle(None, &leased[..1], Settlement::Probe(STREAM)), 1);
        it.settle(None, &leased[..1], Settlement::Disconnect(STREAM));
        assert_eq!(it.settle(None, &leased[..1], Settlement::Probe(STREAM)), 0);
        assert_eq!(attempts(&it.prefetch(None)), expected);
    }
    let sent = it.prefetch(None);
    it.settle(None, &sent, Settlement::Disconnect(STREAM));
    it.advance(SECOND);
    assert_eq!(it.dead_letters(), 1, "only the named one of two suspects pays");
}
