//! Subscription lifecycle: creation, re-creation, and expiry when unused.

use std::time::Duration;

use sprawl_core::broker::request::{Request, Response, Verdict};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::subscription::{DeliveryAsked, StartFrom};
use sprawl_core::error::Refused;

use crate::delivery::{offsets, settle, subscribed, tokens};
use crate::world::{Disk, Node, subscription, topic};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn of_two_who_make_a_subscription_at_once_one_is_told_that_it_differs() {
    let mut node = Node::start(Disk::default());
    let mut subscribe = |max_deliver| {
        let delivery = DeliveryAsked { max_deliver: Some(max_deliver), ..DeliveryAsked::default() };
        node.subscribe_to(topic().into(), StartFrom::Earliest, delivery)
    };
    let asked = [subscribe(2), subscribe(3)];
    node.sync();
    let [first, second] = asked.map(|id| node.subscribed.remove(&id));
    assert!(matches!(first, Some(ControlResponse::Subscribed { .. })), "{first:?}");
    let differs = matches!(
        second,
        Some(ControlResponse::Refused(Refused::SubscriptionDiffers(_, "delivery settings")))
    );
    assert!(differs, "{second:?}");
}

#[test]
fn a_subscription_is_there_after_an_outage_in_which_nobody_could_use_it() {
    let expires = Some(60 * SECOND);
    let mut node = subscribed(DeliveryAsked { expires, ..DeliveryAsked::default() });
    node.publish("a");
    node.sync();
    node.disk.wall += 3_600_000;
    let mut node = node.crash();
    node.pass(10 * SECOND);
    node.sync();
    assert_eq!(offsets(&mut node), [0]);
    node.pass(40 * SECOND);
    node.sync();
    assert_eq!(offsets(&mut node), [0], "the pull renewed the subscription");
}

#[test]
fn a_subscription_made_anew_begins_anew() {
    let mut node = subscribed(DeliveryAsked::default());
    node.publish("a");
    node.sync();
    let held = tokens(&mut node);
    settle(&mut node, held, Verdict::Ack);
    node.pass(SECOND);
    node.sync();
    node.ask_control(ControlRequest::Unsubscribe { id: subscription() });
    node.sync();
    node.subscribe();
    node.sync();
    assert_eq!(offsets(&mut node), [0]);
}

#[test]
fn a_subscription_that_nobody_uses_is_removed() {
    let expires = Some(60 * SECOND);
    let mut node = subscribed(DeliveryAsked { expires, ..DeliveryAsked::default() });
    for _ in 0..10 {
        node.pass(20 * SECOND);
        node.sync();
        assert_eq!(offsets(&mut node), [0; 0], "a subscription in use does not expire");
    }
    for _ in 0..8 {
        node.pass(20 * SECOND);
        node.sync();
    }
    let (subscription, wait) = (subscription(), Duration::ZERO);
    let id = node.request(Request::Pull { subscription, count_max: 10, wait });
    let answer = node.answers.remove(&id);
    let refused = matches!(answer, Some(Response::Refused(Refused::NoSubscription(_))));
    assert!(refused, "{answer:?}");
}

#[test]
fn who_works_on_a_message_uses_the_subscription() {
    let expires = Some(60 * SECOND);
    let mut node = subscribed(DeliveryAsked { expires, ..DeliveryAsked::default() });
    node.publish("long");
    node.sync();
    let held = tokens(&mut node);
    for _ in 0..10 {
        let by = Some(40 * SECOND);
        assert_eq!(settle(&mut node, held.clone(), Verdict::Extend { by }), 1);
        node.pass(20 * SECOND);
        node.sync();
    }
    assert_eq!(settle(&mut node, held, Verdict::Ack), 1);
}
