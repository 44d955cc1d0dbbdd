//! Keeps core sans-IO: restricts the APIs that its source may use, its layering, and its use of
//! serde.

use super::source::{Source, words};
use super::{complaints, holds_everywhere};

/// Standard library paths that core may not use, with the reason.
const WORLD: [(&str, &str); 8] = [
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
const SERDE: [(&str, Option<&str>); 36] = [
    ("core/src/wire.rs", None),
    ("core/src/ids.rs", None),
    ("core/src/machine/time.rs", Some("WallTime")),
    // Partition leaders send a subscription's backlog to the node that received the request.
    ("core/src/machine/status.rs", Some("Backlog")),
    ("core/src/cluster/message.rs", None),
    ("core/src/cluster/metadata/change.rs", None),
    ("core/src/cluster/metadata/nodes.rs", None),
    ("core/src/cluster/metadata/settings.rs", None),
    ("core/src/cluster/metadata/partitions.rs", Some("Standing")),
    ("core/src/cluster/metadata/partitions.rs", Some("Member")),
    ("core/src/cluster/metadata/snapshot.rs", None),
    ("core/src/cluster/founding.rs", None),
    ("core/src/cluster/dht.rs", Some("Route")),
    ("core/src/cluster/gossip/datagram.rs", None),
    ("core/src/cluster/gossip/member.rs", Some("Incarnation")),
    ("core/src/cluster/gossip/member.rs", Some("Description")),
    ("core/src/cluster/gossip/member.rs", Some("Load")),
    ("core/src/cluster/gossip/news.rs", None),
    ("core/src/cluster/origin.rs", None),
    ("core/src/cluster/pattern.rs", None),
    ("core/src/cluster/subscription.rs", None),
    ("core/src/cluster/topic.rs", None),
    ("core/src/broker/routing/wire.rs", None),
    ("core/src/broker/replica/entry.rs", None),
    ("core/src/broker/replica/epochs.rs", Some("Epochs")),
    ("core/src/broker/replica/frame.rs", None),
    ("core/src/broker/replica/message.rs", None),
    ("core/src/broker/replica/checkpoint.rs", None),
    ("core/src/broker/replica/archive.rs", None),
    ("core/src/broker/replica/segment.rs", None),
    ("core/src/broker/replica/blocks.rs", None),
    ("core/src/broker/replica/carried.rs", Some("CarriedMessage")),
    ("core/src/broker/replica/cursor.rs", None),
    ("core/src/broker/replica/leases.rs", None),
    ("core/src/broker/replica/producers.rs", None),
    ("core/src/broker/replica/runs.rs", None),
];

fn in_core(source: &Source) -> bool {
    source.path.starts_with("core/src/")
}

/// Lists every path that starts with `std`, with its position. `use` groups are expanded.
fn std_paths(code: &str) -> Vec<(usize, String)> {
    let mut all = Vec::new();
    for at in words(code, "std") {
        if let Some(rest) = code[at + 3..].strip_prefix("::") {
            branch("std", rest, at, &mut all);
        }
    }
    all
}

/// Parses one branch of a `use` tree after `prefix::`, and returns the remaining text.
fn branch<'a>(prefix: &str, rest: &'a str, at: usize, all: &mut Vec<(usize, String)>) -> &'a str {
    let rest = rest.trim_start();
    if let Some(mut group) = rest.strip_prefix('{') {
        loop {
            group = branch(prefix, group, at, all).trim_start();
            match group.strip_prefix(',') {
                Some(next) if next.trim_start().starts_with('}') => group = next.trim_start(),
                Some(next) => {
                    group = next;
                    continue;
                }
                None => {}
            }
            return group.strip_prefix('}').unwrap_or("");
        }
    }
    let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
    let path = format!("{prefix}::{}", &rest[..end]);
    match rest[end..].strip_prefix("::") {
        Some(deeper) if end > 0 => branch(&path, deeper, at, all),
        Some(_) | None => {
            all.push((at, path));
            let after = rest[end..].trim_start();
            // `use a::b as c` and `a::*`
            let after = after.strip_prefix('*').unwrap_or(after);
            match after.strip_prefix("as ") {
                Some(renamed) => renamed.trim_start_matches(|c: char| c.is_alphanumeric()),
                None => after,
            }
        }
    }
}

/// Core does no I/O, and reads no clock or environment.
fn world(source: &Source) -> Vec<String> {
    if !in_core(source) {
        return vec![];
    }
    let mut found = Vec::new();
    for (at, path) in std_paths(&source.code) {
        for (banned, why) in WORLD {
            let below = path.strip_prefix(banned);
            if below.is_some_and(|rest| rest.is_empty() || rest.starts_with("::")) {
                found.push(source.complain(at, &format!("core may not use {path}: {why}")));
            }
        }
    }
    for (word, why) in [
        ("async", "state machines handle one input at a time"),
        ("await", "state machines handle one input at a time"),
        ("println", "output belongs to the driver"),
        ("eprintln", "output belongs to the driver"),
        ("dbg", "output belongs to the driver"),
    ] {
        let complaint = format!("core may not use {word}: {why}");
        found.extend(words(&source.code, word).map(|at| source.complain(at, &complaint)));
    }
    // The planted bug of a simulation run is core's only thread-local state.
    if source.path != "core/src/zoo.rs" {
        let locals = words(&source.code, "thread_local");
        found.extend(locals.map(|at| source.complain(at, "core may not keep thread-local state")));
    }
    found
}

/// The control plane does not depend on the data plane.
fn cluster_apart(source: &Source) -> Vec<String> {
    if !source.path.starts_with("core/src/cluster/") {
        return vec![];
    }
    let complaint = "cluster may not depend on broker";
    words(&source.code, "broker").map(|at| source.complain(at, complaint)).collect()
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
        let fits = allowed().any(|(_, only)| only.is_none() || *only == name);
        if !fits {
            let name = name.unwrap_or("this type");
            found.push(source.complain(at, &format!("{name} derives serde traits, but is not listed as stored or sent")));
        }
    }
    found
}

/// Only binaries use `anyhow`. Libraries have typed errors.
fn typed_errors(source: &Source) -> Vec<String> {
    let library = ["core/src/", "io/src/", "server/src/"];
    if !library.iter().any(|root| source.path.starts_with(root))
        || source.path.starts_with("server/src/bin/")
    {
        return vec![];
    }
    let complaint = "only binaries may use anyhow";
    words(&source.code, "anyhow").map(|at| source.complain(at, complaint)).collect()
}

#[test]
fn core_names_nothing_of_the_world() {
    holds_everywhere(world);
    holds_everywhere(cluster_apart);
    holds_everywhere(serde);
    holds_everywhere(typed_errors);
}

#[test]
fn the_world_in_core_is_noticed() {
    let core = "core/src/a.rs";
    for good in [
        "use std::collections::BTreeMap;",
        "// std::fs\nlet text = \"std::net\";",
        "use std::{fmt, time::Duration};",
        "let environment = my::std_env;",
    ] {
        assert_eq!(complaints(world, core, good), 0, "{good}");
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
        assert_ne!(complaints(world, core, bad), 0, "{bad}");
        assert_eq!(complaints(world, "io/src/a.rs", bad), 0, "{bad}");
    }
    assert_eq!(complaints(world, "core/src/zoo.rs", "std::thread_local! {}"), 0);
}

#[test]
fn an_arrow_from_cluster_to_broker_is_noticed() {
    let bad = "use crate::broker::Shard;";
    assert_eq!(complaints(cluster_apart, "core/src/cluster/control.rs", bad), 1);
    assert_eq!(complaints(cluster_apart, "core/src/broker/shard.rs", bad), 0);
    let good = "// the broker\nuse crate::machine::Report;";
    assert_eq!(complaints(cluster_apart, "core/src/cluster/control.rs", good), 0);
}

#[test]
fn serde_in_the_wrong_place_is_noticed() {
    let wall = "#[derive(Clone, Serialize)]\npub struct WallTime(u64);";
    let other = "#[derive(Clone, Serialize)]\npub struct Other(u64);";
    let plain = "#[derive(Clone, Debug)]\npub struct Other(u64);";
    assert_eq!(complaints(serde, "core/src/ids.rs", other), 0);
    assert_eq!(complaints(serde, "core/src/machine/time.rs", wall), 0);
    assert_eq!(complaints(serde, "core/src/machine/time.rs", other), 1);
    assert_eq!(complaints(serde, "core/src/node.rs", wall), 1);
    assert_eq!(complaints(serde, "core/src/node.rs", plain), 0);
}

#[test]
fn an_untyped_error_is_noticed() {
    let text = "use anyhow::Context;";
    assert_eq!(complaints(typed_errors, "io/src/start.rs", text), 1);
    assert_eq!(complaints(typed_errors, "server/src/bin/sprawl.rs", text), 0);
}
