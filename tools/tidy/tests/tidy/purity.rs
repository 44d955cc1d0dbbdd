//! Keeps core sans-IO: restricts the APIs that its source may use, its layering, and its use of
//! serde.

use super::source::{Source, paths, words};
use super::{check_tree, count_violations};

/// Standard library paths that core may not use, with the reason.
const BANNED_PATHS: [(&str, &str); 8] = [
    ("std::fs", "disk I/O belongs to the driver"),
    ("std::net", "network I/O belongs to the driver"),
    ("std::env", "options are passed in"),
    ("std::thread", "state machines are single-threaded"),
    ("std::process", "only binaries control the process"),
    ("std::os", "core is platform-independent"),
    ("std::time::Instant", "time is passed in"),
    ("std::time::SystemTime", "time is passed in"),
];

/// The files, and optionally single types, in which core may derive serde traits: data that is
/// stored or sent. Of the time types, only wall-clock time qualifies.
const SERDE: &[(&str, Option<&str>)] = &[
    ("core/src/wire/mod.rs", None),
    ("core/src/wire/tagged.rs", None),
    ("core/src/ids.rs", None),
    ("core/src/mqtt_topic.rs", None),
    ("core/src/time.rs", Some("WallTime")),
    // Partition leaders send a subscription's backlog to the node that received the request.
    ("core/src/broker/status.rs", Some("Backlog")),
    ("core/src/broker/command/failure.rs", None),
    ("core/src/broker/redrive/claims.rs", None),
    ("core/src/insight/series.rs", None),
    ("core/src/insight/history/entry.rs", None),
    ("core/src/insight/history/ring.rs", None),
    ("core/src/cluster/boot_history.rs", None),
    ("core/src/cluster/message.rs", None),
    ("core/src/legacy/change.rs", None),
    ("core/src/legacy/control_message.rs", None),
    ("core/src/legacy/job_reply.rs", None),
    ("core/src/cluster/metadata/change.rs", None),
    ("core/src/cluster/metadata/copysets.rs", Some("StoredSets")),
    ("core/src/cluster/metadata/defaults.rs", None),
    ("core/src/cluster/metadata/mirrored.rs", None),
    ("core/src/cluster/metadata/nodes.rs", None),
    ("core/src/cluster/metadata/settings.rs", None),
    ("core/src/cluster/metadata/partitions.rs", Some("IsrState")),
    ("core/src/cluster/metadata/partitions.rs", Some("IsrMember")),
    ("core/src/cluster/metadata/snapshot.rs", None),
    ("core/src/cluster/access/acl.rs", None),
    ("core/src/cluster/access/change.rs", None),
    ("core/src/cluster/access/credential.rs", None),
    ("core/src/cluster/access/name.rs", None),
    ("core/src/cluster/access/owner.rs", None),
    ("core/src/cluster/dead_letter_route.rs", Some("Ownership")),
    ("core/src/cluster/metadata/setting_frames.rs", None),
    ("core/src/cluster/access/pattern.rs", None),
    ("core/src/cluster/access/quota.rs", None),
    ("core/src/cluster/access/role.rs", None),
    ("core/src/cluster/access/rotation.rs", None),
    ("core/src/cluster/bootstrap.rs", None),
    ("core/src/cluster/dht.rs", Some("Route")),
    ("core/src/cluster/gossip/datagram.rs", None),
    ("core/src/cluster/gossip/member.rs", Some("Incarnation")),
    ("core/src/cluster/gossip/member.rs", Some("Description")),
    ("core/src/cluster/gossip/member.rs", Some("Load")),
    ("core/src/cluster/gossip/update.rs", None),
    ("core/src/cluster/remote.rs", None),
    // `sprawl-sim verify` reads a description from a node's API, and prints its risks as JSON.
    ("core/src/cluster/risk/description.rs", None),
    ("core/src/cluster/risk/mod.rs", Some("Risk")),
    ("core/src/cluster/pattern.rs", None),
    ("core/src/cluster/subscription.rs", None),
    ("core/src/cluster/topic.rs", None),
    ("core/src/cluster/layout/growth.rs", None),
    ("core/src/cluster/layout/mod.rs", None),
    ("core/src/cluster/group.rs", None),
    ("core/src/error/append.rs", None),
    ("core/src/error/group.rs", None),
    ("core/src/broker/command/mod.rs", None),
    ("core/src/broker/command/append.rs", None),
    ("core/src/broker/command/backup.rs", None),
    ("core/src/broker/command/cut.rs", None),
    ("core/src/broker/command/load.rs", None),
    ("core/src/cluster/backups/cut.rs", None),
    ("core/src/cluster/backups/name.rs", None),
    ("core/src/cluster/backups/operation.rs", None),
    ("core/src/cluster/backups/schedule.rs", None),
    ("core/src/cluster/metadata/cluster_restore.rs", None),
    ("core/src/cluster/metadata/restore_cut.rs", None),
    ("core/src/cluster/metadata/restored.rs", None),
    ("core/src/broker/command/cursor.rs", None),
    ("core/src/broker/command/mirror.rs", None),
    ("core/src/broker/command/range.rs", None),
    ("core/src/broker/command/task.rs", None),
    ("core/src/broker/log/addressed.rs", None),
    ("core/src/broker/log/archive_horizon.rs", Some("ArchiveHorizon")),
    ("core/src/broker/log/lost_ids.rs", Some("LostIds")),
    ("core/src/broker/log/message.rs", None),
    ("core/src/cluster/metadata/catalog.rs", None),
    ("core/src/streams/accumulator.rs", None),
    ("core/src/streams/expression/form.rs", None),
    ("core/src/streams/groups/group.rs", None),
    ("core/src/streams/join.rs", None),
    ("core/src/streams/pipeline/mod.rs", None),
    ("core/src/streams/list.rs", None),
    ("core/src/legacy/plan.rs", None),
    ("core/src/streams/pipeline/changes.rs", Some("Version")),
    ("core/src/streams/pipeline/deferred.rs", None),
    ("core/src/streams/pipeline/expiry.rs", Some("Subject")),
    ("core/src/streams/plan.rs", None),
    ("core/src/streams/results.rs", None),
    ("core/src/streams/expression/operation.rs", None),
    ("core/src/streams/row_type.rs", None),
    ("core/src/streams/value/interval.rs", None),
    ("core/src/streams/value/mod.rs", None),
    ("core/src/streams/value/tagged.rs", Some("Tagged")),
    ("core/src/streams/document/mod.rs", Some("Tag")),
    ("core/src/streams/value/sum.rs", None),
    ("core/src/streams/value/timestamp.rs", None),
    ("core/src/streams/watermark.rs", None),
    ("core/src/tasks/connectors/delays.rs", None),
    ("core/src/tasks/connectors/log_position.rs", None),
    ("core/src/tasks/connectors/protocol.rs", None),
    ("core/src/tasks/connectors/reload.rs", None),
    ("core/src/tasks/connectors/source_table.rs", None),
    ("core/src/tasks/connectors/task.rs", None),
    ("core/src/tasks/jobs/definition.rs", None),
    ("core/src/tasks/jobs/inputs.rs", Some("Gap")),
    ("core/src/tasks/jobs/protocol.rs", None),
    ("core/src/tasks/jobs/replacement.rs", None),
    ("core/src/tasks/jobs/step.rs", None),
    ("core/src/tasks/groups/classic/rows.rs", None),
    ("core/src/tasks/groups/classic_protocol.rs", None),
    ("core/src/tasks/groups/consumer/rows.rs", None),
    ("core/src/tasks/groups/consumer_protocol.rs", None),
    ("core/src/tasks/groups/offsets/protocol.rs", None),
    ("core/src/tasks/groups/offsets/rows.rs", None),
    ("core/src/tasks/groups/protocol.rs", None),
    ("core/src/tasks/groups/rows.rs", None),
    ("core/src/tasks/mqtt/delayed.rs", Some("Deferred")),
    ("core/src/tasks/mqtt/fanout.rs", Some("Fanout")),
    ("core/src/tasks/mqtt/index.rs", Some("FilterId")),
    ("core/src/tasks/mqtt/message.rs", None),
    ("core/src/tasks/mqtt/progress.rs", None),
    ("core/src/tasks/mqtt/queue.rs", Some("QueueRow")),
    ("core/src/tasks/mqtt/reply.rs", None),
    ("core/src/tasks/mqtt/request.rs", None),
    ("core/src/tasks/mqtt/session.rs", Some("SessionRow")),
    ("core/src/tasks/mqtt/subscription.rs", None),
    ("core/src/tasks/runtime/outbox.rs", Some("WriterRow")),
    ("core/src/tasks/transactions/protocol.rs", None),
    ("core/src/tasks/transactions/row.rs", None),
    ("core/src/broker/request/mod.rs", Some("PrefetchOptions")),
    ("core/src/broker/request/mod.rs", Some("Settlement")),
    ("core/src/broker/request/token.rs", Some("AckToken")),
    ("core/src/legacy/peer_request.rs", None),
    ("core/src/broker/routing/wire/error.rs", None),
    ("core/src/broker/routing/wire/mod.rs", None),
    ("core/src/broker/log/carried.rs", Some("CarriedFrame")),
    ("core/src/broker/log/frame.rs", None),
    ("core/src/broker/log/lanes.rs", None),
    ("core/src/broker/log/publish.rs", None),
    ("core/src/broker/log/pack/mod.rs", None),
    ("core/src/records/compression.rs", Some("Compression")),
    ("core/src/broker/log/control.rs", None),
    ("core/src/broker/log/epoch_cache.rs", Some("LeaderEpochCache")),
    ("core/src/broker/replication/frame.rs", None),
    ("core/src/broker/replication/message.rs", None),
    ("core/src/broker/log/checkpoint.rs", None),
    ("core/src/broker/log/dedup/lists.rs", None),
    ("core/src/broker/log/dedup/mod.rs", None),
    ("core/src/broker/log/id_list.rs", None),
    ("core/src/broker/log/remote.rs", None),
    ("core/src/broker/log/segment.rs", None),
    ("core/src/broker/log/survivors.rs", None),
    ("core/src/broker/command/compact.rs", None),
    ("core/src/broker/log/time_index.rs", None),
    ("core/src/broker/log/carried.rs", Some("CarriedMessage")),
    ("core/src/broker/log/cursor.rs", None),
    ("core/src/broker/log/leases.rs", None),
    ("core/src/broker/log/ownership.rs", None),
    ("core/src/broker/log/producers.rs", None),
    ("core/src/broker/log/writers.rs", None),
    ("core/src/broker/log/range_set.rs", None),
    ("core/src/broker/log/ranges.rs", None),
    ("core/src/broker/log/active_producers.rs", None),
    ("core/src/broker/log/bounds.rs", Some("LogBounds")),
    ("core/src/broker/log/committed_offset.rs", None),
    ("core/src/broker/log/create_times.rs", Some("CreateTimes")),
    ("core/src/broker/log/transaction_peers.rs", None),
    ("core/src/broker/log/transactions.rs", None),
];

fn in_core(source: &Source) -> bool {
    source.path.starts_with("core/src/")
}

/// Core does no I/O, and reads no clock or environment.
fn banned_apis(source: &Source) -> Vec<String> {
    if !in_core(source) {
        return vec![];
    }
    let mut found = Vec::new();
    for (at, path) in paths(&source.code, "std") {
        for (banned, reason) in BANNED_PATHS {
            let below = path.strip_prefix(banned);
            if below.is_some_and(|rest| rest.is_empty() || rest.starts_with("::")) {
                found.push(source.violation(at, &format!("core may not use {path}: {reason}")));
            }
        }
    }
    for (word, reason) in [
        ("async", "state machines handle one input at a time"),
        ("await", "state machines handle one input at a time"),
        ("println", "output belongs to the driver"),
        ("eprintln", "output belongs to the driver"),
        ("dbg", "output belongs to the driver"),
    ] {
        let message = format!("core may not use {word}: {reason}");
        found.extend(words(&source.code, word).map(|at| source.violation(at, &message)));
    }
    // A simulation's planted bug, small limits and marks are core's only thread-local state.
    let simulation_hooks = ["core/src/zoo.rs", "core/src/small_limits.rs", "core/src/marks.rs"];
    if !simulation_hooks.contains(&source.path.as_str()) {
        let locals = words(&source.code, "thread_local");
        found.extend(locals.map(|at| source.violation(at, "core may not keep thread-local state")));
    }
    found
}

/// The control plane does not depend on the data plane.
fn cluster_uses_broker(source: &Source) -> Vec<String> {
    if !source.path.starts_with("core/src/cluster/") {
        return vec![];
    }
    let message = "cluster may not depend on broker";
    words(&source.code, "broker").map(|at| source.violation(at, message)).collect()
}

/// Serde traits are derived only for types that are stored or sent.
fn serde(source: &Source) -> Vec<String> {
    if !in_core(source) {
        return vec![];
    }
    let allowed = || SERDE.iter().filter(|(path, _)| *path == source.path);
    let mut found = Vec::new();
    for (at, _) in source.code.match_indices("derive(") {
        let Some((traits, after)) = source.code[at..].split_once(')') else { continue };
        if !traits.contains("Serialize") && !traits.contains("Deserialize") {
            continue;
        }
        let mut words = after.split(|c: char| !c.is_alphanumeric() && c != '_');
        let name = words.find(|word| *word == "struct" || *word == "enum").and(words.next());
        let is_allowed = allowed().any(|(_, only)| only.is_none() || *only == name);
        if !is_allowed {
            let name = name.unwrap_or("this type");
            found.push(source.violation(
                at,
                &format!("{name} derives serde traits, but is not listed as stored or sent"),
            ));
        }
    }
    found
}

/// Only binaries use `anyhow`. Libraries have typed errors.
fn typed_errors(source: &Source) -> Vec<String> {
    let is_library = ["core/src/", "io/src/"].iter().any(|root| source.path.starts_with(root));
    if !is_library && !source.is_server_library() {
        return vec![];
    }
    let message = "only binaries may use anyhow";
    words(&source.code, "anyhow").map(|at| source.violation(at, message)).collect()
}

#[test]
fn core_is_sans_io_and_layered() {
    check_tree(banned_apis);
    check_tree(cluster_uses_broker);
    check_tree(serde);
    check_tree(typed_errors);
}

#[test]
fn detects_io_in_core() {
    let core = "core/src/a.rs";
    for good in [
        "use std::collections::BTreeMap;",
        "// std::fs\nlet text = \"std::net\";",
        "use std::{fmt, time::Duration};",
        "let environment = my::std_env;",
    ] {
        assert_eq!(count_violations(banned_apis, core, good), 0, "{good}");
    }
    for bad in [
        "use std::fs::File;",
        "std::thread::spawn(f)",
        "use std::{fmt, env};",
        "use std::{\n    sync::Arc,\n    time::{Duration, Instant},\n};",
        "use std::{io as stream, net::{self, TcpStream as T}};",
        "std::time::SystemTime::now()",
        "async fn f() {}",
        "println!()",
        "thread_local! {}",
    ] {
        assert_ne!(count_violations(banned_apis, core, bad), 0, "{bad}");
        assert_eq!(count_violations(banned_apis, "io/src/a.rs", bad), 0, "{bad}");
    }
    assert_eq!(count_violations(banned_apis, "core/src/zoo.rs", "std::thread_local! {}"), 0);
}

#[test]
fn detects_cluster_depending_on_broker() {
    let bad = "use crate::broker::Shard;";
    assert_eq!(count_violations(cluster_uses_broker, "core/src/cluster/control.rs", bad), 1);
    assert_eq!(count_violations(cluster_uses_broker, "core/src/broker/shard.rs", bad), 0);
    let good = "// the broker\nuse crate::machine::Report;";
    assert_eq!(count_violations(cluster_uses_broker, "core/src/cluster/control.rs", good), 0);
}

#[test]
fn detects_unlisted_serde_derive() {
    let wall = "#[derive(Clone, Serialize)]\npub struct WallTime(u64);";
    let other = "#[derive(Clone, Serialize)]\npub struct Other(u64);";
    let plain = "#[derive(Clone, Debug)]\npub struct Other(u64);";
    assert_eq!(count_violations(serde, "core/src/ids.rs", other), 0);
    assert_eq!(count_violations(serde, "core/src/time.rs", wall), 0);
    assert_eq!(count_violations(serde, "core/src/time.rs", other), 1);
    assert_eq!(count_violations(serde, "core/src/node.rs", wall), 1);
    assert_eq!(count_violations(serde, "core/src/node.rs", plain), 0);
}

#[test]
fn detects_anyhow_in_a_library() {
    let text = "use anyhow::Context;";
    assert_eq!(count_violations(typed_errors, "io/src/start.rs", text), 1);
    assert_eq!(count_violations(typed_errors, "server/src/bin/sprawl.rs", text), 0);
}
