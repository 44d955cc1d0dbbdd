//! Records the commit of this build. Only this crate holds it, so that a new commit recompiles
//! none of the crates below.

use std::env;
use std::path::Path;
use std::process::Command;

#[path = "../io/build.rs"]
mod run_path;

/// The number of hexadecimal digits of a commit that are shown.
const COMMIT_DIGITS: usize = 12;

fn main() {
    run_path::main();
    // A simulated node serves its commit too, and a seed must replay alike at every commit.
    let commit = if env::var_os("CARGO_CFG_MADSIM").is_some() { None } else { commit() };
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo::rustc-env=BUILD_COMMIT={commit:.COMMIT_DIGITS$}");
}

/// Returns the commit in `SPRAWL_COMMIT`, or else that of the checkout.
#[expect(clippy::disallowed_methods, reason = "this runs at build time")]
fn commit() -> Option<String> {
    println!("cargo::rerun-if-env-changed=SPRAWL_COMMIT");
    if let Some(given) = env::var("SPRAWL_COMMIT").ok().filter(|given| !given.is_empty()) {
        let is_hash = given.bytes().all(|byte| byte.is_ascii_hexdigit());
        assert!(is_hash, "SPRAWL_COMMIT must be a commit hash, got {given:?}");
        return Some(given);
    }
    // Sources that were unpacked inside another repository must not report its commit.
    if !Path::new("../.git").exists() {
        return None;
    }
    for name in ["HEAD", "refs/heads", "reftable"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo would treat a missing path as changed, at every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
