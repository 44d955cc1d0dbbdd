//! Checks Cargo.lock for banned packages.

use std::collections::{BTreeMap, BTreeSet};

use toml::{Table, Value};

use super::assert_clean;
use super::dependencies::{MEMBERS, UNSIMULATED_MEMBERS};
use super::source::read;

/// Packages that are banned even as transitive dependencies, with the reason.
const BANNED: [(&str, &str); 3] = [
    ("openssl", "use rustls; a second TLS stack adds attack surface"),
    ("openssl-sys", "use rustls; OpenSSL needs a matching system library"),
    ("native-tls", "use rustls; native TLS behaves differently on each platform"),
];
/// Packages that get entropy from a raw system call, which the simulator cannot intercept, so the
/// same seed gives a different run. Only the simulator itself may depend on them.
const NONDETERMINISTIC: [(&str, &str); 2] = [("rand", "0.8."), ("getrandom", "0.2.")];

/// Packages excluded from the simulated build: members list them only under `cfg(not(madsim))`.
const REAL: [&str; 12] = [
    "aws-sdk-s3",
    "aws-smithy-runtime-api",
    "ldap3",
    "opentelemetry",
    "opentelemetry-otlp",
    "opentelemetry_sdk",
    "rcgen",
    "reqwest",
    "ring",
    "rustls",
    "tokio-rustls",
    "x509-parser",
];

/// Maps each package of a lock file, by name and version, to its dependencies.
fn graph(lock: &str) -> BTreeMap<(String, String), Vec<String>> {
    let lock: Table = lock.parse().expect("Cargo.lock is valid TOML");
    let text = |package: &Value, key: &str| {
        package.get(key).and_then(Value::as_str).expect("packages have name and version").to_owned()
    };
    let packages = lock["package"].as_array().expect("package is an array");
    packages
        .iter()
        .map(|package| {
            let dependencies = package.get("dependencies").and_then(Value::as_array);
            let dependencies = dependencies.into_iter().flatten().filter_map(Value::as_str);
            let name = (text(package, "name"), text(package, "version"));
            (name, dependencies.map(str::to_owned).collect())
        })
        .collect()
}

fn banned(lock: &str) -> Vec<String> {
    let graph = graph(lock);
    BANNED
        .iter()
        .filter(|(name, _)| graph.keys().any(|(package, _)| package == name))
        .map(|(name, reason)| format!("Cargo.lock: {name} is banned: {reason}"))
        .collect()
}

/// Reports each nondeterministic package that a member depends on, with the dependency path. Skips
/// the simulator's packages and those that it never links.
fn nondeterministic(lock: &str) -> Vec<String> {
    let graph = graph(lock);
    let members = graph.keys().filter(|(name, _)| name.starts_with("sprawl-"));
    let mut paths: Vec<Vec<&(String, String)>> = members.map(|member| vec![member]).collect();
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    while let Some(path) = paths.pop() {
        let package = *path.last().expect("path is not empty");
        let is_exempt = package.0.starts_with("madsim") || REAL.contains(&&*package.0);
        if is_exempt || !seen.insert(package) {
            continue;
        }
        if NONDETERMINISTIC.iter().any(|(name, v)| package.0 == *name && package.1.starts_with(v)) {
            let names: Vec<&str> = path.iter().map(|(name, _)| name.as_str()).collect();
            found.push(format!(
                "Cargo.lock: nondeterministic package (version {}) is reached via {}",
                package.1,
                names.join(" -> ")
            ));
        }
        for dependency in &graph[package] {
            let mut parts = dependency.split(' ');
            let name = parts.next().expect("a dependency has a name");
            let version = parts.next();
            let is_match = |(n, v): &&(String, String)| n == name && version.is_none_or(|w| w == v);
            let next = graph.keys().find(is_match).expect("every dependency is in the lock file");
            paths.push(path.iter().copied().chain([next]).collect());
        }
    }
    found
}

#[test]
fn real_io_packages_are_excluded_from_the_simulated_build() {
    let mut used = BTreeSet::new();
    for (member, _) in MEMBERS {
        let manifest: Table = read(&format!("{member}/Cargo.toml")).parse().expect("valid TOML");
        let target = |cfg: &str| manifest.get("target")?.get(cfg)?.get("dependencies");
        let lists = |table: Option<&Value>, name| table.is_some_and(|all| all.get(name).is_some());
        for name in REAL {
            if UNSIMULATED_MEMBERS.contains(&member) {
                used.extend(lists(manifest.get("dependencies"), name).then_some(name));
                continue;
            }
            let simulated = [manifest.get("dependencies"), target("cfg(madsim)")];
            assert!(!simulated.into_iter().any(|table| lists(table, name)), "{member}: {name}");
            used.extend(lists(target("cfg(not(madsim))"), name).then_some(name));
        }
    }
    assert_eq!(used, BTreeSet::from(REAL));
}

#[test]
fn lock_file_has_no_banned_packages() {
    let lock = read("Cargo.lock");
    assert!(graph(&lock).len() > 50, "too few packages were parsed from Cargo.lock");
    assert_clean(&banned(&lock));
    assert_clean(&nondeterministic(&lock));
}

fn lock(packages: &[(&str, &str, &[&str])]) -> String {
    let package = |(name, version, dependencies): &(&str, &str, &[&str])| {
        format!(
            "[[package]]\nname = '{name}'\nversion = '{version}'\ndependencies = {dependencies:?}\n"
        )
    };
    packages.iter().map(package).collect()
}

#[test]
fn detects_banned_package() {
    assert_eq!(banned(&lock(&[("sprawl-io", "0.1.0", &[])])).len(), 0);
    assert_eq!(banned(&lock(&[("openssl", "0.10.1", &[])])).len(), 1);
}

#[test]
fn detects_nondeterministic_package_outside_the_simulator() {
    let through = [
        ("sprawl-io", "0.1.0", &["madsim", "rand 0.10.1"][..]),
        ("madsim", "0.2.34", &["rand 0.8.5"]),
        ("rand", "0.8.5", &["getrandom"]),
        ("rand", "0.10.1", &[]),
        ("getrandom", "0.2.17", &[]),
    ];
    assert_eq!(nondeterministic(&lock(&through)), [""; 0]);
    let mut direct = through;
    direct[0].2 = &["madsim", "rand 0.8.5"];
    let found = nondeterministic(&lock(&direct));
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found.iter().any(|violation| violation.ends_with("sprawl-io -> rand -> getrandom")));
}
