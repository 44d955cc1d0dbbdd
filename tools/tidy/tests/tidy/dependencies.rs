//! Checks the dependencies declared in the workspace's manifests.

use toml::{Table, Value};

use super::assert_clean;
use super::source::read;

/// The Rust SDK. It is the only member that can be published, and it is never simulated.
const SDK: &str = "clients/rust";
/// The workspace members, each with the others that it may depend on, without their `sprawl-`. No
/// front end depends on another.
pub(super) const MEMBERS: [(&str, &[&str]); 27] = [
    ("clients/proto", &[]),
    ("clients/rust", &["launcher"]),
    ("core", &[]),
    ("io", &["core"]),
    (
        "server",
        &[
            "client",
            "connectors",
            "core",
            "io",
            "launcher",
            "proto",
            "schemas",
            "server-backups",
            "server-ctl",
            "server-formats",
            "server-grpc",
            "server-http",
            "server-jobs",
            "server-kafka",
            "server-mirrors",
            "server-mqtt",
            "server-service",
            "server-warnings",
            "sql",
        ],
    ),
    ("server/auth", &["core"]),
    (
        "server/backups",
        &["core", "io", "server-formats", "server-jobs", "server-mirrors", "server-service"],
    ),
    ("server/clients", &[]),
    ("server/connectors", &["core", "io", "schemas", "server-formats"]),
    ("server/ctl", &["client", "core", "io", "server-formats"]),
    ("server/formats", &["core"]),
    ("server/grpc", &["core", "io", "proto", "server-formats", "server-service"]),
    ("server/host", &["core", "io"]),
    (
        "server/http",
        &[
            "connectors",
            "core",
            "io",
            "server-backups",
            "server-formats",
            "server-jobs",
            "server-mirrors",
            "server-service",
            "server-warnings",
            "sql",
        ],
    ),
    ("server/jobs", &["connectors", "core", "io", "server-formats", "server-service", "sql"]),
    ("server/kafka", &["core", "io", "server-formats", "server-service"]),
    ("server/mirrors", &["connectors", "core", "io", "server-formats", "server-service"]),
    ("server/mqtt", &["core", "io", "server-formats", "server-service"]),
    ("server/schemas", &["core"]),
    (
        "server/service",
        &[
            "connectors",
            "core",
            "io",
            "schemas",
            "server-auth",
            "server-clients",
            "server-formats",
            "server-host",
            "server-telemetry",
        ],
    ),
    ("server/sql", &["core", "server-formats"]),
    ("server/telemetry", &["io", "server-formats"]),
    (
        "server/warnings",
        &["core", "io", "server-formats", "server-jobs", "server-mirrors", "server-service"],
    ),
    (
        "sim-tests",
        &[
            "connectors",
            "core",
            "io",
            "server",
            "server-formats",
            "server-mqtt",
            "server-service",
            "sql",
        ],
    ),
    ("tools/bench", &["core", "io", "launcher", "server-kafka"]),
    ("tools/launcher", &[]),
    ("tools/tidy", &[]),
];
/// The members that no simulation links.
pub(super) const UNSIMULATED_MEMBERS: [&str; 5] =
    [SDK, "server/ctl", "server/grpc", "server/telemetry", "tools/launcher"];
/// The crates that core may use: encoding, compression, hashing, cryptography, dates, seeded
/// randomness and persistent collections. None of them does I/O.
const CORE_ALLOWED: [&str; 26] = [
    "bigdecimal",
    "bincode",
    "bytes",
    "chacha20poly1305",
    "crc-fast",
    "flate2",
    "hkdf",
    "hmac",
    "imbl",
    "jiff",
    "lz4_flex",
    "md-5",
    "rand_chacha",
    "regex-automata",
    "regex-syntax",
    "rmp-serde",
    "serde",
    "serde_json",
    "sha2",
    "snap",
    "subtle",
    "thiserror",
    "time",
    "tracing",
    "zeroize",
    "zstd-safe",
];
/// Additional crates that core's tests may use.
const CORE_TESTS_ALLOWED: [&str; 3] = ["crc32c", "insta", "proptest"];
/// Crates that must never be linked into a simulation.
const NEVER_SIMULATED: [&str; 12] = [
    "rocksdb",
    "reqwest",
    "sysinfo",
    "aws-sdk-s3",
    "rustix",
    "sprawl-client",
    "tokio-postgres",
    "sprawl-proto",
    "sprawl-launcher",
    "sprawl-server-ctl",
    "sprawl-server-grpc",
    "sprawl-server-telemetry",
];

const REAL: &str = "cfg(not(madsim))";
const SIMULATED: &str = "cfg(madsim)";

/// One entry of a dependency table.
struct Dependency {
    name: String,
    for_tests: bool,
    /// The `cfg` of the enclosing target table.
    target: Option<String>,
}

fn dependencies(manifest: &str) -> Vec<Dependency> {
    let manifest: Table = manifest.parse().expect("manifest is valid TOML");
    let mut all = tables(&manifest, None);
    if let Some(Value::Table(targets)) = manifest.get("target") {
        for (target, value) in targets {
            all.extend(value.as_table().into_iter().flat_map(|t| tables(t, Some(target))));
        }
    }
    all
}

fn tables(parent: &Table, target: Option<&str>) -> Vec<Dependency> {
    let kinds =
        [("dependencies", false), ("build-dependencies", false), ("dev-dependencies", true)];
    let mut all = Vec::new();
    for (kind, for_tests) in kinds {
        for name in parent.get(kind).and_then(Value::as_table).into_iter().flat_map(Table::keys) {
            let name = name.clone();
            let target = target.map(str::to_owned);
            all.push(Dependency { name, for_tests, target });
        }
    }
    all
}

/// Dependencies between members point in one direction.
fn member_dependencies(member: &str, manifest: &str) -> Vec<String> {
    let (_, allowed) =
        MEMBERS.iter().find(|(name, _)| *name == member).expect("known workspace member");
    dependencies(manifest)
        .iter()
        .filter(|dependency| {
            dependency.name.strip_prefix("sprawl-").is_some_and(|name| !allowed.contains(&name))
        })
        .map(|dependency| {
            format!("{member}/Cargo.toml: {member} may not depend on {}", dependency.name)
        })
        .collect()
}

/// Core depends only on allowed crates.
fn core_allowed(manifest: &str) -> Vec<String> {
    let is_allowed = |dependency: &&Dependency| {
        CORE_ALLOWED.contains(&&*dependency.name)
            || dependency.for_tests && CORE_TESTS_ALLOWED.contains(&&*dependency.name)
    };
    dependencies(manifest)
        .iter()
        .filter(|dependency| !is_allowed(dependency))
        .map(|dependency| {
            format!("core/Cargo.toml: {} is not an allowed dependency of core", dependency.name)
        })
        .collect()
}

/// Crates that do real I/O are excluded from the simulated build.
fn conditions(member: &str, manifest: &str) -> Vec<String> {
    if UNSIMULATED_MEMBERS.contains(&member) {
        return vec![];
    }
    let has_right_cfg = |dependency: &Dependency| match &*dependency.name {
        name if NEVER_SIMULATED.contains(&name) => dependency.target.as_deref() == Some(REAL),
        "madsim" => dependency.target.as_deref() == Some(SIMULATED),
        "tokio" => dependency.target.is_some(),
        _ => true,
    };
    dependencies(manifest)
        .iter()
        .filter(|dependency| !has_right_cfg(dependency))
        .map(|dependency| {
            let target = dependency.target.as_deref().unwrap_or("no cfg");
            format!(
                "{member}/Cargo.toml: {} needs a different target cfg, found {target}",
                dependency.name
            )
        })
        .collect()
}

/// The workspace members match `MEMBERS`.
fn members(manifest: &str) -> Vec<String> {
    let manifest: Table = manifest.parse().expect("manifest is valid TOML");
    let listed = manifest["workspace"]["members"].as_array().expect("members is an array");
    let listed: Vec<&str> = listed.iter().filter_map(Value::as_str).collect();
    if listed == MEMBERS.map(|(member, _)| member) {
        vec![]
    } else {
        vec![format!("Cargo.toml: unexpected workspace members {listed:?}")]
    }
}

/// Every member inherits version, edition, licence and lints from the workspace.
fn inherited_keys(member: &str, manifest: &str) -> Vec<String> {
    let manifest: Table = manifest.parse().expect("manifest is valid TOML");
    let is_inherited = |value: Option<&Value>| {
        value.and_then(|v| v.get("workspace")).and_then(Value::as_bool) == Some(true)
    };
    let mut missing = Vec::new();
    for key in ["version", "edition", "rust-version", "license", "publish"] {
        let is_exempt = member == SDK && key == "publish";
        if !is_exempt && !is_inherited(manifest["package"].get(key)) {
            missing
                .push(format!("{member}/Cargo.toml: {key} must be inherited from the workspace"));
        }
    }
    if !is_inherited(manifest.get("lints")) {
        missing.push(format!("{member}/Cargo.toml: lints must be inherited from the workspace"));
    }
    missing
}

#[test]
fn manifests_follow_the_dependency_rules() {
    assert_clean(&members(&read("Cargo.toml")));
    for (member, _) in MEMBERS {
        let manifest = read(&format!("{member}/Cargo.toml"));
        assert_clean(&member_dependencies(member, &manifest));
        assert_clean(&conditions(member, &manifest));
        assert_clean(&inherited_keys(member, &manifest));
    }
    assert_clean(&core_allowed(&read("core/Cargo.toml")));
}

#[test]
fn detects_forbidden_member_dependency() {
    assert_eq!(member_dependencies("io", "[dependencies]\nsprawl-core.workspace = true").len(), 0);
    assert_eq!(member_dependencies("core", "[dependencies]\nsprawl-io.workspace = true").len(), 1);
    assert_eq!(member_dependencies("io", "[dev-dependencies]\nsprawl-server = {}").len(), 1);
    assert_eq!(
        member_dependencies("server", "[target.'cfg(madsim)'.dependencies]\nsprawl-sim = {}").len(),
        1
    );
}

#[test]
fn detects_forbidden_core_dependency() {
    assert_eq!(core_allowed("[dependencies]\nserde = '1'\nbytes = '1'").len(), 0);
    assert_eq!(core_allowed("[dependencies]\ntokio = '1'").len(), 1);
    assert_eq!(core_allowed("[dev-dependencies]\nproptest = '1'").len(), 0);
    assert_eq!(core_allowed("[dependencies]\nproptest = '1'").len(), 1);
    assert_eq!(core_allowed("[target.'cfg(unix)'.dependencies]\nlibc = '1'").len(), 1);
}

#[test]
fn detects_missing_target_cfg() {
    let real = "[target.'cfg(not(madsim))'.dependencies]\nrocksdb = '1'\ntokio = '1'";
    assert_eq!(conditions("io", real).len(), 0);
    let simulated = "[target.'cfg(madsim)'.dependencies]\nrocksdb = '1'\nmadsim = '1'";
    assert_eq!(conditions("io", simulated).len(), 1);
    let plain = "[dependencies]\nreqwest = '1'\nmadsim = '1'\ntokio = '1'\nbytes = '1'";
    assert_eq!(conditions("io", plain).len(), 3);
    assert_eq!(conditions("server", "[dependencies]\nsprawl-client = {}").len(), 1);
}

#[test]
fn detects_manifest_that_diverges_from_the_workspace() {
    let keys = ["version", "edition", "rust-version", "license", "publish"];
    let lines: String = keys.iter().map(|key| format!("{key}.workspace = true\n")).collect();
    let good = format!("[package]\n{lines}[lints]\nworkspace = true");
    assert_eq!(inherited_keys("io", &good).len(), 0);
    let own = good.replace("edition.workspace = true", "edition = '2024'");
    assert_eq!(inherited_keys("io", &own).len(), 1);
    assert_eq!(inherited_keys("io", &good.replace("[lints]", "[else]")).len(), 1);
    assert_eq!(members("[workspace]\nmembers = ['core', 'io']").len(), 1);
}
