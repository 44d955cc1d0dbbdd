//! Conformance tests for ordering, queue limits and isolation between lanes.

use crate::peer::Counter;
use crate::testing::network::*;

/// The number of messages in the ordering test.
const MESSAGE_COUNT: u32 = 2_000;

pub(super) async fn messages_keep_their_order<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    let mut lanes = [Lane::Control, Lane::Data].map(|lane| (lane, other.inbound.lane(lane)));
    for number in 0..MESSAGE_COUNT {
        for (lane, _) in &lanes {
            let mut body = number.to_le_bytes().to_vec();
            body.resize(4 + (number as usize * 7) % 300, 0);
            one.peers.tell(other.address, *lane, body.into());
        }
    }
    for (lane, received) in &mut lanes {
        for number in 0..MESSAGE_COUNT {
            let incoming = next("a message", received).await;
            let found = incoming.body.first_chunk().copied().map(u32::from_le_bytes);
            assert_eq!(found, Some(number), "on {lane:?}");
        }
    }
    close([&one, &other]);
}

/// Requests arrive in the order of the calls, whichever future is polled first.
pub(super) async fn requests_keep_their_order<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    let mut lane = other.inbound.lane(Lane::Data);
    let send_request = |number: u32| {
        let body = number.to_le_bytes().to_vec().into();
        one.peers.call(other.address, Lane::Data, body, LONG_TIMEOUT)
    };
    let calls: Vec<_> = (0..100).map(send_request).collect();
    calls.into_iter().rev().for_each(|calls| drop(tokio::spawn(calls)));
    for number in 0_u32..100 {
        assert_eq!(next("a request", &mut lane).await.body[..], number.to_le_bytes());
    }
    close([&one, &other]);
}

/// A full queue rejects immediately, and everything that it accepted is delivered.
pub(super) async fn send_queue_is_bounded<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    let piece = Lane::Control.body_bytes_max();
    let fit = Class::Urgent.queue_bytes_max() / (piece + crate::peer::frame::HEADER_BYTES);
    let mut lane = other.inbound.lane(Lane::Control);
    // Nothing is written before this function first awaits.
    for _ in 0..fit + 3 {
        one.peers.tell(other.address, Lane::Control, vec![3; piece].into());
    }
    let full =
        one.peers.call(other.address, Lane::Control, vec![3; piece].into(), LONG_TIMEOUT).await;
    if one.peers.counters().writes.get() == 0 {
        assert_eq!(full, Err(NotDelivered::Full.into()));
        assert_eq!(one.peers.counters().dropped_full.get(), 3, "dropped messages are counted");
    }
    for _ in 0..fit {
        assert_eq!(next("a message that fit", &mut lane).await.body.len(), piece);
    }
    close([&one, &other]);
}

pub(super) async fn large_body_does_not_block_other_classes<B: Harness>(harness: &mut B) {
    // Built before connecting, because building it blocks the runtime for longer than the read
    // timeout.
    let length = Lane::Data.body_bytes_max();
    let large: Bytes = (0..length).map(|at| (at % 251) as u8).collect::<Vec<_>>().into();
    let (one, mut other) = pair(harness).await;
    echo(other.inbound.lane(Lane::Control));
    let mut bulk = other.inbound.lane(Lane::Data);
    assert_eq!(call_with_retry(&one, other.address, Lane::Control).await, text("hello"));
    one.peers.tell(other.address, Lane::Data, large.clone());
    let heartbeats = async {
        // Each gets a response, during or after the large transfer.
        for _ in 0..20 {
            let beat =
                one.peers.call(other.address, Lane::Control, text("beat"), LONG_TIMEOUT).await;
            assert_eq!(beat, Ok(text("beat")));
        }
        Instant::now()
    };
    let arrival = async {
        let arrived = next("a large body", &mut bulk).await;
        assert!(arrived.body == large, "the large body arrives intact");
        Instant::now()
    };
    tokio::join!(heartbeats, arrival);
    close([&one, &other]);
}

/// A stalled receiver fills its inbox and then its senders' queues. Other lanes keep working, and
/// no accepted message is missing when the receiver resumes.
pub(super) async fn slow_receiver_stalls_only_its_lane<B: Harness>(harness: &mut B) {
    let (one, mut other) = pair(harness).await;
    echo(other.inbound.lane(Lane::Control));
    let mut slow = other.inbound.lane(Lane::Gossip);
    let piece = Lane::Gossip.body_bytes_max();
    let sender = one.peers.counters();
    let receiver = other.peers.counters();
    // Besides its inbox, the receiver holds the message that waits for space, and what it has read
    // ahead. Its buffer grows by doubling, so that can be more than another message.
    let read_bytes_max = Lane::Gossip.inbox_bytes_max() + 4 * piece;
    let queued_bytes_max = Class::Bulk.queue_bytes_max();
    let mut sent = 0;
    let stuck = async {
        // Send more than the inbox and the send queue can hold together.
        let fit = (Lane::Gossip.inbox_bytes_max() + 2 * queued_bytes_max) / piece;
        // The sockets hold an unknown amount too: Linux grows a receive buffer to as much as 32 MiB
        // by default. So go on until the queue is full, and check the bounds of both ends.
        while sent < fit || sender.dropped_full.get() == 0 {
            one.peers.tell(other.address, Lane::Gossip, vec![1; piece].into());
            sent += 1;
            let beat =
                one.peers.call(other.address, Lane::Control, text("beat"), LONG_TIMEOUT).await;
            assert_eq!(beat, Ok(text("beat")), "the control lane works while another is stalled");
            let read = count(&receiver.bytes_received);
            assert!(read <= read_bytes_max, "a stalled receiver has read {read} bytes");
            let accepted = (sent - count(&sender.dropped_full)) * piece;
            let queued = accepted.saturating_sub(count(&sender.bytes_sent));
            assert!(queued <= queued_bytes_max, "{queued} bytes are queued for a stalled receiver");
        }
    };
    within_timeout("calls alongside a stalled lane", stuck).await;
    let dropped = count(&sender.dropped_full);
    for _ in 0..sent - dropped {
        assert_eq!(next("an accepted message", &mut slow).await.body.len(), piece);
    }
    close([&one, &other]);
}

fn count(counter: &Counter) -> usize {
    usize::try_from(counter.get()).expect("the count fits in memory")
}
