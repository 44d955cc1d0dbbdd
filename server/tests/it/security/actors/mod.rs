//! Every kind of long-lived actor stops when its owner loses a grant or exhausts a quota, says why,
//! and loses nothing.
//!
//! Each actor carries the numbered messages of its own tenant: to a client, or into a topic.
//! All sinks share the checks of the webhook. The PostgreSQL source needs a database, so its cases
//! are in `interop/streams/test_owners.py`.

mod grpc;
mod http;
mod kafka;
mod mqtt;
mod recovery;
mod stored;
mod tenant;

use std::collections::BTreeSet;
use std::net::TcpListener;

use super::SecureNode;
use crate::process::{Node, eventually};
use crate::tiering::{archive_flags, create_store_dir};
use tenant::Restriction::{self, ConsumeRate, PublishRate, Revocation, Storage, Topics};
use tenant::{Fixture, STEP_WAIT, Tenant};

/// A result whose error is the reason that Sprawl gave for stopping an actor.
type Outcome<T = ()> = Result<T, String>;
/// A running actor. Each call lets it work for a moment.
type Actor = Box<dyn FnMut(&mut Tenant) -> Outcome>;
/// Connects a client, or finds or creates a stored actor.
type Start = fn(&mut Tenant) -> Outcome<Actor>;
/// A kind of actor, its reason after a revocation, and the quotas that stop it with their reasons.
type Row = (&'static str, Start, &'static str, &'static [(Restriction, &'static str)]);

const DENIED: &str = "lacks the permission";
/// The reason of a stream that only pauses, which the quota's usage then counts.
const THROTTLED: &str = "throttled";
const PAUSES: (Restriction, &str) = (ConsumeRate, THROTTLED);
const READS: (Restriction, &str) = (ConsumeRate, "consume_bytes_per_second");
const SLOW_READS: (Restriction, &str) = (ConsumeRate, "rate quota");
const SLOW_WRITES: (Restriction, &str) = (PublishRate, "rate quota");
const STORES: (Restriction, &str) = (Storage, "max_stored_bytes");

const ACTORS: &[Row] = &[
    ("fetch", http::fetch, DENIED, &[READS]),
    ("pull", http::pull, DENIED, &[READS]),
    ("member", http::member, DENIED, &[READS]),
    ("events", http::events, DENIED, &[PAUSES]),
    ("live-query", http::live_query, DENIED, &[PAUSES]),
    ("socket-consumer", http::socket_consumer, DENIED, &[PAUSES]),
    ("socket-publisher", http::socket_publisher, DENIED, &[STORES]),
    ("grpc-consumer", grpc::consumer, DENIED, &[PAUSES]),
    ("grpc-publisher", grpc::publisher, DENIED, &[STORES]),
    ("kafka-fetch", kafka::fetch, "TopicAuthorizationFailed", &[(ConsumeRate, "throttle time")]),
    ("kafka-member", kafka::member, "GroupAuthorizationFailed", &[]),
    ("kafka-transaction", kafka::transaction, "Authorization", &[(Storage, "PolicyViolation")]),
    ("mqtt-session", mqtt::session, mqtt::NOT_AUTHORIZED, &[PAUSES]),
    ("mqtt-share", mqtt::share, mqtt::NOT_AUTHORIZED, &[PAUSES]),
    ("mqtt-publisher", mqtt::publisher, mqtt::NOT_AUTHORIZED, &[(Storage, mqtt::OVER_QUOTA)]),
    ("mqtt-will", mqtt::will, mqtt::NOT_AUTHORIZED, &[(Storage, mqtt::OVER_QUOTA)]),
    ("redrive", recovery::redrive, DENIED, &[STORES, (PublishRate, "publish_bytes_per_second")]),
    ("restore", recovery::restore, DENIED, &[(Topics, "max_topics")]),
    ("dead-letters", stored::dead_letters, DENIED, &[STORES, SLOW_READS, SLOW_WRITES]),
    ("job", stored::job, DENIED, &[STORES, SLOW_READS, SLOW_WRITES]),
    ("connector", stored::connector, DENIED, &[SLOW_READS]),
    ("mirror", stored::mirror, DENIED, &[STORES, SLOW_WRITES]),
];
/// The number of chances that a stopped actor gets to pass a message on.
const STOPPED_STEPS: usize = 5;

#[test]
fn every_actor_follows_the_grants_and_quotas_of_its_owner() {
    let mut cases = Vec::new();
    for &(kind, start, revoked, quotas) in ACTORS {
        for &(restriction, reason) in [(Revocation, revoked)].iter().chain(quotas) {
            let case = Case { start, restriction, reason };
            cases.push((format!("{kind}-{restriction:?}").to_lowercase(), case));
        }
    }
    let mapped = cases.iter().map(|(name, _)| name).filter(|name| name.starts_with("mqtt"));
    let fixture = start_nodes(mapped);
    std::thread::scope(|scope| {
        for (name, case) in cases {
            let thread = std::thread::Builder::new().name(name.clone());
            let fixture = &fixture;
            let run = move || case.run(&mut Tenant::new(fixture, &name));
            thread.spawn_scoped(scope, run).expect("start a thread");
        }
    });
}

/// Starts a node with every listener, and with MQTT topics for the named tenants.
fn start_nodes<'a>(mapped: impl Iterator<Item = &'a String>) -> Fixture {
    let rules = mapped.map(|name| format!("{name}/in={name}.in,{name}/out={name}.out"));
    let rules = format!("--mqtt-rules={}", rules.collect::<Vec<_>>().join(","));
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind a port");
    let webhook = stored::Webhook::serve(listener);
    let allowed = format!("--connector-allow={}", webhook.address);
    let folder = tempfile::tempdir().expect("create temp dir");
    std::fs::write(folder.path().join("key"), "the-key-that-signs-the-webhooks").expect("write");
    let secrets = format!("--connector-secrets-dir={}", folder.path().display());
    let flags = ["--kafka-port=0", "--mqtt-port=0", "--grpc-port=0", &rules, &allowed, &secrets];
    let store = create_store_dir(folder.path());
    // This node keeps its messages on disk, where they count as stored bytes.
    let archive = ["--storage-type=folder", "--archive-folder", &store];
    let node = SecureNode::start_with(&[&flags[..], &archive].concat());
    let source = Node::start_with(&folder.path().join("data"), &archive_flags(&store));
    Fixture { node, source: (source, folder), webhook }
}

/// One kind of actor under one restriction.
struct Case {
    start: Start,
    restriction: Restriction,
    reason: &'static str,
}

impl Case {
    fn run(self, tenant: &mut Tenant) {
        let actor = &mut Some((self.start)(tenant).expect("the actor starts"));
        tenant.offer();
        eventually("the first message", || {
            let has_passed = tenant.has_passed_all();
            self.step(actor, tenant).expect("the actor runs");
            has_passed.then_some(())
        });

        tenant.restrict(self.restriction);
        let reason = eventually("the actor stops", || {
            if tenant.has_passed_all() {
                tenant.offer();
            }
            self.step(actor, tenant).err().or_else(|| {
                (self.reason == THROTTLED && tenant.is_throttled()).then(|| THROTTLED.to_owned())
            })
        });
        assert!(reason.contains(self.reason), "stopped with {reason:?}");
        let held = tenant.offer();
        for _ in 0..STOPPED_STEPS {
            // A client that connects again may be refused in other words.
            let _ = self.step(actor, tenant);
        }
        assert!(!tenant.passed().contains(&held), "a message passed the stopped actor");
        // A read that began within its quota may finish, but none outlives a grant.
        if self.restriction == Revocation {
            assert_eq!(tenant.passed(), BTreeSet::from([0]));
        }

        tenant.lift(self.restriction);
        eventually("every message", || {
            (self.step(actor, tenant).is_ok() && tenant.has_passed_all()).then_some(())
        });
    }

    /// Lets the actor work. After a stop, a client connects again.
    fn step(&self, actor: &mut Option<Actor>, tenant: &mut Tenant) -> Outcome {
        // Dozens of cases that poll without a pause would starve the node.
        std::thread::park_timeout(STEP_WAIT);
        let mut running = actor.take().map_or_else(|| (self.start)(tenant), Ok)?;
        running(tenant)?;
        *actor = Some(running);
        Ok(())
    }
}
