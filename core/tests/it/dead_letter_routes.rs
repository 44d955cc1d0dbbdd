//! Dead-letter targets that follow their owners' grants and quotas, and publishes that must not
//! create their topics.

use std::time::Duration;

use sprawl_core::broker::dead_letter_gate::{Allowances, DeadLetterUsage};
use sprawl_core::broker::event::ShardInput;
use sprawl_core::broker::log::{PublishOptions, PublishRequest};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::access::*;
use sprawl_core::cluster::dead_letter_route::DeadLetterRoute;
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{Change, View};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::error::Refused;
use sprawl_core::ids::{ShardId, Source};

use crate::dead_letters::{read_topic, reject};
use crate::delivery::subscribed;
use crate::harness::cluster::brokers::name;
use crate::harness::{Node, SHARDS, Unsynced, plain_message, published, topic};

const TARGET: &str = "failed";

pub(crate) fn owner() -> Owner {
    let principal = "cert:team".parse().expect("a principal");
    let identity = ClientIdentity::new(principal, Credential::External);
    Owner::of(&identity, &AccessPolicy::default()).expect("a certificate needs no record")
}

/// Returns the change that leaves every principal with these actions on all topics.
pub(crate) fn grant(view: &View, actions: &[Action]) -> Change {
    let topics = vec![">".parse().expect("a pattern")];
    let groups = Vec::new();
    let role = Role {
        name: "team".parse().expect("a name"),
        description: String::new(),
        cluster: ClusterAccess::None,
        grants: vec![Grant { actions: actions.iter().copied().collect(), topics, groups }],
        members: [Selector::everyone()].into(),
    };
    put(view, AccessRecord::Role(role))
}

fn put(view: &View, record: AccessRecord) -> Change {
    Change::Access(AccessChange { revision: view.settings.access().revision, edit: record.into() })
}

fn commit(node: &mut Node, change: impl FnOnce(&View) -> Change) {
    node.unsynced.push_back(Unsynced::Change(change(&node.view)));
    node.sync();
}

fn record_owner(node: &mut Node, target: &str) {
    let level = node.view.level;
    let updates = vec![DeadLetterRoute::ownership(&topic(), &name(target), Some(&owner()), level)];
    commit(node, |_| Change::Set { updates });
}

/// Returns a node with three messages, whose topic has a target without an owner.
fn routed() -> Node {
    let mut node = subscribed(Default::default());
    let patch = ConfigPatch { dead_letter_topic: Some(Some(name(TARGET))), ..Default::default() };
    node.request_control(ControlRequest::ConfigureTopic { name: topic(), patch, reset: false });
    for id in ["a", "b", "c"] {
        node.publish(id);
    }
    node.sync();
    node
}

fn copied(node: &mut Node) -> usize {
    node.advance(Duration::from_secs(2));
    node.sync();
    read_topic(node, TARGET).len()
}

fn renew(node: &mut Node, allowed: Option<Traffic>) -> DeadLetterUsage {
    let allowances = Allowances::from_iter(allowed.map(|traffic| (topic(), traffic)));
    let shards = node.shards.iter_mut();
    let usage = shards.flat_map(|one| one.renew_dead_letter_allowances(allowances.clone()));
    let usage: Vec<_> = usage.map(|(_, used)| used).collect();
    (0..SHARDS).for_each(|shard| node.shard(ShardId(shard), ShardInput::Woke));
    node.sync();
    usage.first().copied().unwrap_or_default()
}

#[test]
fn dead_letters_wait_for_each_grant_across_a_crash() {
    use Action::{Consume, Manage, Publish};
    let mut node = routed();
    record_owner(&mut node, TARGET);
    assert_eq!(reject(&mut node), 3);
    for too_few in [[Consume, Publish], [Consume, Manage], [Publish, Manage]] {
        commit(&mut node, |view| grant(view, &too_few));
        assert_eq!(copied(&mut node), 0, "{too_few:?}");
    }
    let mut node = node.crash();
    node.sync();
    assert!(node.pull().is_empty(), "a rejected message is not delivered again");
    assert_eq!(copied(&mut node), 0);
    commit(&mut node, |view| grant(view, &[Consume, Publish, Manage]));
    assert_eq!(copied(&mut node), 3);
}

#[test]
fn route_without_an_owner_keeps_running() {
    let mut node = routed();
    assert_eq!((reject(&mut node), copied(&mut node)), (3, 3));
}

#[test]
fn owner_of_another_target_lends_no_grants() {
    let mut node = routed();
    commit(&mut node, |view| grant(view, &[Action::Admin]));
    record_owner(&mut node, "other");
    assert_eq!((reject(&mut node), copied(&mut node)), (3, 0));
    record_owner(&mut node, TARGET);
    assert_eq!(copied(&mut node), 3);
}

#[test]
fn dead_letters_under_a_quota_use_only_their_allowance() {
    let mut node = routed();
    commit(&mut node, |view| grant(view, &[Action::Admin]));
    record_owner(&mut node, TARGET);
    let quota = Quota {
        name: "q".parse().expect("a name"),
        principal: Selector::everyone(),
        topics: vec![">".parse().expect("a pattern")],
        is_shared: false,
        limits: QuotaLimits { publish_message_rate: Some(1), ..QuotaLimits::default() },
    };
    commit(&mut node, |view| put(view, AccessRecord::Quota(quota)));
    assert_eq!((reject(&mut node), copied(&mut node)), (3, 0));
    for (total, messages, bytes) in [(1, 1, u64::MAX), (2, 9, 1), (3, 9, u64::MAX)] {
        renew(&mut node, Some(Traffic::new(messages, bytes)));
        assert_eq!(copied(&mut node), total);
        let usage = renew(&mut node, None);
        assert_eq!((usage.sent.messages, usage.is_waiting), (1, total < 3));
    }
}

#[test]
fn publish_that_was_admitted_for_an_existing_topic_creates_none() {
    let mut node = subscribed(Default::default());
    let [stored, late] = [topic(), name("deleted")].map(|topic| {
        let source = Source(2).without_creation();
        node.request(Request::Publish(PublishRequest {
            source,
            topic,
            message: plain_message("m"),
            options: PublishOptions::default(),
        }))
    });
    node.sync();
    node.advance(Duration::from_secs(1));
    assert_eq!(published(node.responses.get(&stored)), Some((0, false)));
    assert!(matches!(node.responses[&late], Response::Refused(Refused::NotReady)));
    assert!(!node.view.topics.contains_key(&name("deleted")));
}
