//! The conditions and recipients of the copies that a redrive stores.

use sprawl_core::broker::log::PublishOptions;
use sprawl_core::broker::origin_headers::REDRIVEN_TO;
use sprawl_core::broker::redrive::Period;
use sprawl_core::cluster::subscription::DeliveryPatch;
use sprawl_core::time::WallTime;

use crate::dead_letters::read_topic;
use crate::delivery::{offsets, subscribed};
use crate::harness::{Node, draft, subscription};

fn publish(node: &mut Node, id: &str, header: (String, String)) {
    let mut draft = draft(id);
    draft.envelope.headers = vec![header];
    node.publish_draft(draft, PublishOptions::default());
    node.sync();
}

#[test]
fn copy_is_stored_only_within_its_period() {
    let mut node = subscribed(DeliveryPatch::default());
    for (id, from, until) in [("late", 0, 1), ("early", u64::MAX, u64::MAX), ("due", 0, u64::MAX)] {
        let period = Period { from: WallTime(from), until: WallTime(until) };
        publish(&mut node, id, period.to_header());
    }
    assert_eq!(read_topic(&mut node, "orders"), [("due".to_owned(), Vec::new())]);
}

#[test]
fn subscription_skips_the_copies_for_others() {
    let mut node = subscribed(DeliveryPatch::default());
    let own = subscription();
    for (id, to) in [("redriven-0", "other"), ("redriven-1", own.as_str()), ("result", "other")] {
        publish(&mut node, id, (REDRIVEN_TO.to_owned(), to.to_owned()));
    }
    assert_eq!(offsets(&mut node), [1, 2]);
}
