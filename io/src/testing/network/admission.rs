//! Conformance tests for handshakes and peer admission.

use crate::testing::network::*;

/// Makes a call that must be refused, and returns the refusal.
async fn refusal<S: Sockets>(from: &Node<S>, to: SocketAddr) -> Refusal {
    match within_timeout("a refusal", from.peers.call(to, Lane::Join, text("x"), LONG_TIMEOUT))
        .await
    {
        Err(CallError::NotDelivered(NotDelivered::Refused(refusal))) => refusal,
        other => panic!("expected a refusal, got {other:?}"),
    }
}

/// Asserts that the handshake is refused in both directions.
async fn both_refused<S: Sockets>(one: &mut Node<S>, other: &mut Node<S>) -> [Refusal; 2] {
    let refusals = [refusal(one, other.address).await, refusal(other, one.address).await];
    for node in [&mut *one, &mut *other] {
        let counted = async {
            while node.peers.counters().refused.get() < 2 {
                short_sleep().await;
            }
        };
        within_timeout("both refusals to be counted", counted).await;
        let nothing = node.inbound.lane(Lane::Join).try_recv();
        assert!(nothing.is_err(), "no message is delivered");
    }
    close([one, other]);
    refusals
}

pub(super) async fn restarted_peer_is_reached<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    echo(other.inbound.lane(Lane::Raft));
    assert_eq!(call_with_retry(&one, other.address, Lane::Raft).await, text("hello"));
    other.peers.close();
    let address = other.address;
    drop(other);
    let mut other = start(harness.again(address).await, |at| member(2, 2, at));
    let mut lane = other.inbound.lane(Lane::Raft);
    let answering = async {
        let incoming = next("a request", &mut lane).await;
        incoming.answer.expect("a request has a responder").answer(text("back"));
    };
    let (answer, ()) = tokio::join!(call_with_retry(&one, address, Lane::Raft), answering);
    assert_eq!(answer, text("back"));
    // In the other direction, the peer sees the new boot number.
    let mut lane = one.inbound;
    let mut lane = lane.lane(Lane::Raft);
    other.peers.tell(one.address, Lane::Raft, text("mine"));
    assert_eq!(next("a message", &mut lane).await.from.boot, Boot(2));
    one.peers.close();
    close([&other]);
}

/// Metadata in which this boot of the directory is registered.
fn registered(disk: u128, boot: u64, run: u64) -> KnownBoots {
    KnownBoots { registered: [(DiskId(disk), (Boot(boot), run))].into(), ..KnownBoots::default() }
}

/// Retries until the call is refused. Earlier attempts may see only the closed connection.
async fn retry_until_refused<S: Sockets>(from: &Node<S>, to: SocketAddr) -> Refusal {
    let refused = async {
        loop {
            match from.peers.call(to, Lane::Join, text("x"), LONG_TIMEOUT).await {
                Err(CallError::NotDelivered(NotDelivered::Refused(refusal))) => return refusal,
                Ok(_) | Err(_) => short_sleep().await,
            }
        }
    };
    within_timeout("a refusal", refused).await
}

/// Checks that a node with a stale boot number, as from a copied or rolled-back data directory, is
/// refused.
pub(super) async fn stale_boot_is_refused<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    let newer = start(harness.fresh().await, |at| member(1, 7, at));
    echo(other.inbound.lane(Lane::Join));
    assert_eq!(call_with_retry(&one, other.address, Lane::Join).await, text("hello"));
    assert_eq!(call_with_retry(&newer, other.address, Lane::Join).await, text("hello"));
    assert_eq!(
        call_with_retry(&one, other.address, Lane::Join).await,
        text("hello"),
        "an unregistered newer boot has no effect"
    );
    assert_eq!(one.peers.fenced().get(), None);
    other.peers.know(registered(1, 7, 7));
    // The older boot's existing connection is closed.
    let stale = Refusal::StaleBoot { known: Boot(7) };
    assert_eq!(retry_until_refused(&one, other.address).await, stale);
    assert_eq!(one.peers.fenced().get(), Some(stale), "the stale boot is fenced");
    assert_eq!(call_with_retry(&newer, other.address, Lane::Join).await, text("hello"));
    // A dialer that knows of the newer boot also refuses the stale acceptor.
    assert_eq!(refusal(&other, one.address).await, stale);
    assert_eq!(other.peers.fenced().get(), None, "the refusing node is not fenced");
    close([&one, &other, &newer]);
}

pub(super) async fn copy_with_same_boot_is_refused<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    let twin = start(harness.fresh().await, |at| Options { run: 9, ..member(1, 1, at) });
    other.peers.know(registered(1, 1, 1));
    echo(other.inbound.lane(Lane::Join));
    assert_eq!(call_with_retry(&one, other.address, Lane::Join).await, text("hello"));
    assert_eq!(refusal(&twin, other.address).await, Refusal::Twin);
    assert_eq!(twin.peers.fenced().get(), Some(Refusal::Twin));
    close([&one, &other, &twin]);
}

/// A copy with a newer boot number may only use the join and control lanes until it is registered.
pub(super) async fn only_one_boot_of_a_directory_is_a_member<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    other.peers.know(registered(1, 1, 1));
    let copy = start(harness.fresh().await, |at| member(1, 2, at));
    for lane in [Lane::Raft, Lane::Join, Lane::Control] {
        echo(other.inbound.lane(lane));
    }
    assert_eq!(call_with_retry(&one, other.address, Lane::Raft).await, text("hello"));
    for lane in [Lane::Join, Lane::Control] {
        assert_eq!(call_with_retry(&copy, other.address, lane).await, text("hello"));
    }
    let vote = || copy.peers.call(other.address, Lane::Raft, text("my vote"), LONG_TIMEOUT);
    assert_eq!(within_timeout("a refusal", vote()).await, Err(NotDelivered::Outsider.into()));
    assert_eq!(
        call_with_retry(&one, other.address, Lane::Raft).await,
        text("hello"),
        "the registered boot is unaffected"
    );
    // A decommissioned node may not vote either.
    let gone = KnownBoots { retired: [DiskId(3)].into(), ..registered(1, 1, 1) };
    other.peers.know(gone);
    let retired = start(harness.fresh().await, |at| member(3, 1, at));
    assert_eq!(call_with_retry(&retired, other.address, Lane::Control).await, text("hello"));
    let retired_vote = retired.peers.call(other.address, Lane::Raft, text("my vote"), LONG_TIMEOUT);
    assert_eq!(within_timeout("a refusal", retired_vote).await, Err(NotDelivered::Outsider.into()));
    close([&retired]);
    // Once the first boot is gone, its successor may vote before it is registered. Otherwise a full
    // cluster restart would deadlock: registering needs votes, and voting would need registration.
    close([&one]);
    let taken = async {
        while vote().await.is_err() {
            short_sleep().await;
        }
    };
    within_timeout("the vote to be accepted", taken).await;
    close([&other, &copy]);
}

pub(super) async fn another_cluster_is_refused<B: Harness>(harness: &mut B) {
    let elsewhere = ClusterId(0xC2);
    let mut one = start(harness.fresh().await, |at| member(1, 1, at));
    let mut other =
        start(harness.fresh().await, |at| Options { cluster: Some(elsewhere), ..member(2, 1, at) });
    let refusals = both_refused(&mut one, &mut other).await;
    // The acceptor refuses, unless the dialer detects the mismatch first.
    for refusal in refusals {
        assert!(matches!(refusal, Refusal::OtherCluster(_)), "{refusal:?}");
    }
}

pub(super) async fn wrong_key_is_refused<B: Harness>(harness: &mut B) {
    let key = |secret: &str| ClusterKey::new(secret.as_bytes());
    for (one, other) in [("right", "wrong"), ("right", ""), ("", "right")] {
        let mut one =
            start(harness.fresh().await, |at| Options { key: key(one), ..member(1, 1, at) });
        let mut other =
            start(harness.fresh().await, |at| Options { key: key(other), ..member(2, 1, at) });
        assert_eq!(both_refused(&mut one, &mut other).await, [Refusal::WrongKey; 2]);
    }
    let one = start(harness.fresh().await, |at| Options { key: key("right"), ..member(1, 1, at) });
    let mut other =
        start(harness.fresh().await, |at| Options { key: key("right"), ..member(2, 1, at) });
    echo(other.inbound.lane(Lane::Raft));
    assert_eq!(call_with_retry(&one, other.address, Lane::Raft).await, text("hello"));
    close([&one, &other]);
}

pub(super) async fn incompatible_versions_are_refused<B: Harness>(harness: &mut B) {
    let versions = |versions| move |at| Options { versions, ..member(2, 1, at) };
    let one = |at| member(1, 1, at);
    for disjoint in [(1, 2), (4, 9)] {
        let mut one = start(harness.fresh().await, one);
        let mut other = start(harness.fresh().await, versions(disjoint));
        for refusal in both_refused(&mut one, &mut other).await {
            assert!(matches!(refusal, Refusal::NoCommonVersion { .. }), "{refusal:?}");
        }
    }
    for common in [(1, 3), (3, 3), (3, 9)] {
        let one = start(harness.fresh().await, one);
        let mut other = start(harness.fresh().await, versions(common));
        echo(other.inbound.lane(Lane::Raft));
        assert_eq!(call_with_retry(&one, other.address, Lane::Raft).await, text("hello"));
        close([&one, &other]);
    }
}

pub(super) async fn node_without_cluster_may_only_join<B: Harness>(harness: &mut B) {
    let mut one = start(harness.fresh().await, |at| Options { cluster: None, ..member(1, 1, at) });
    let mut other = start(harness.fresh().await, |at| member(2, 1, at));
    for lane in [Lane::Raft, Lane::Join] {
        echo(one.inbound.lane(lane));
        echo(other.inbound.lane(lane));
    }
    for (from, to) in [(&one, &other), (&other, &one)] {
        let result = from.peers.call(to.address, Lane::Raft, text("x"), LONG_TIMEOUT).await;
        assert_eq!(result, Err(NotDelivered::Outsider.into()));
        assert_eq!(call_with_retry(from, to.address, Lane::Join).await, text("hello"));
    }
    one.peers.belong(CLUSTER);
    for (from, to) in [(&one, &other), (&other, &one)] {
        let joined = async {
            // The node needs a moment to re-establish its connections.
            loop {
                match from.peers.call(to.address, Lane::Raft, text("x"), LONG_TIMEOUT).await {
                    Ok(answer) => return answer,
                    Err(_) => short_sleep().await,
                }
            }
        };
        assert_eq!(within_timeout("a call as a member", joined).await, text("x"));
    }
    close([&one, &other]);
}

pub(super) async fn another_node_at_the_address_gets_nothing<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    echo(other.inbound.lane(Lane::Raft));
    let addressed_to = |disk| (other.address, DiskId(disk));
    let wrong = one.peers.call(addressed_to(3), Lane::Raft, text("x"), LONG_TIMEOUT).await;
    assert_eq!(wrong, Err(NotDelivered::OtherNode(DiskId(2)).into()));
    let right = one.peers.call(addressed_to(2), Lane::Raft, text("x"), LONG_TIMEOUT).await;
    assert_eq!(right, Ok(text("x")));
    one.peers.tell(addressed_to(3), Lane::Raft, text("x"));
    assert_eq!(call_with_retry(&one, other.address, Lane::Raft).await, text("hello"));
    assert_eq!(one.peers.counters().dropped_unreachable.get(), 1, "the dropped message is counted");
    close([&one, &other]);
}
