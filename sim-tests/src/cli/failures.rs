//! Reports failed runs, and saves their plans for replay.

use std::path::PathBuf;

use anyhow::{anyhow, bail};

use super::select::BugArg;
use crate::search::case::{RunResult, TestCase};

/// Saves the plan of a failed or vacuous run, and prints the command that replays it, followed by
/// the violations. The command names the seed or file in `origin`, or the saved file for a mutated
/// plan.
pub(super) fn report(origin: Option<&str>, bug: &BugArg, case: &TestCase, result: &RunResult) {
    if result.violations().is_empty() && result.vacuous().is_none() {
        return;
    }
    let tool = bug.tool();
    let bug = bug.argument();
    let saved = save_plan(&case.name(), case);
    let commit = git_commit();
    match (origin, saved) {
        (Some(origin), Ok(path)) => {
            println!("{tool} replay {origin}{bug}   # at commit {commit}");
            println!(
                "  or, if the seed's plan has changed since: {tool} replay {}{bug}",
                path.display()
            );
        }
        (Some(origin), Err(reason)) => {
            println!("{tool} replay {origin}{bug}   # at commit {commit}");
            println!("  failed to save the plan: {reason}");
        }
        (None, Ok(path)) => {
            println!("{tool} replay {}{bug}   # at commit {commit}", path.display());
        }
        (None, Err(reason)) => println!("a mutated plan failed, and could not be saved: {reason}"),
    }
    for (invariant, detail) in result.violations() {
        println!("  {invariant}: {detail}");
    }
    if let Some(reason) = result.vacuous() {
        println!("  vacuous run: {reason}");
    }
}

/// Saves the plan of a failed run of `mirror`, `storage` or `gossip`, and prints how to use it.
pub(super) fn report_plan(bug: &BugArg, case: &TestCase) {
    match save_plan(&case.name(), case) {
        Ok(path) => println!("  or: {} replay {}{}", bug.tool(), path.display(), bug.argument()),
        Err(reason) => println!("  failed to save the plan: {reason}"),
    }
}

/// Saves a plan, and returns its path.
pub(super) fn save_plan(name: &str, case: &TestCase) -> std::io::Result<PathBuf> {
    let folder = super::checkout::failures_dir();
    std::fs::create_dir_all(folder)?;
    let path = folder.join(format!("{name}.json"));
    std::fs::write(&path, serde_json::to_vec_pretty(case).expect("a plan serializes to JSON"))?;
    Ok(path)
}

/// Loads a plan from a file.
pub(super) fn load_plan(path: &str) -> anyhow::Result<TestCase> {
    let text = std::fs::read(path)
        .map_err(|error| anyhow!("'{path}' is neither a seed nor a readable file: {error}"))?;
    parse_plan(&text).map_err(|error| anyhow!("'{path}' is not a valid plan: {error}"))
}

fn parse_plan(bytes: &[u8]) -> Result<TestCase, Box<dyn std::error::Error>> {
    let mut case = TestCase::from_json(sprawl_server_formats::text::utf8(bytes)?)?;
    case.sort_faults();
    check_latencies(&case)?;
    Ok(case)
}

/// Rejects a reversed range of latencies. A run would panic on it, and blame the nodes.
fn check_latencies(case: &TestCase) -> anyhow::Result<()> {
    let (disk, link) = match case {
        TestCase::Node(plan) => (&plan.disk, None),
        TestCase::Cluster(plan) => (&plan.disk, Some(plan.link.latency_us)),
        TestCase::Third(plan) => (&plan.cluster.disk, Some(plan.cluster.link.latency_us)),
        _ => return Ok(()),
    };
    if disk.sync_us_min > disk.sync_us_max {
        bail!("disk.sync_us_min must not exceed disk.sync_us_max");
    }
    if link.is_some_and(|(shortest, longest)| shortest > longest) {
        bail!("link.latency_us must list the shorter latency first");
    }
    Ok(())
}

/// Returns the short hash of the checked-out git commit, or `unknown`. An installed simulator
/// returns the tag of its release.
pub(super) fn git_commit() -> String {
    if !super::checkout::is_inside() {
        return concat!("v", env!("CARGO_PKG_VERSION")).to_owned();
    }
    let git = std::process::Command::new("git").args(["rev-parse", "--short", "HEAD"]).output();
    let found = git.ok().filter(|output| output.status.success());
    let text = found.and_then(|output| String::from_utf8(output.stdout).ok());
    text.map_or_else(|| "unknown".to_owned(), |text| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::case::{SeedSpec, WorldKind};

    #[test]
    fn edited_plan_may_have_a_byte_order_mark_and_faults_in_any_order() {
        let case = SeedSpec::new(1, WorldKind::Cluster).case();
        let mut plan = serde_json::to_value(&case).expect("a plan serializes");
        plan["faults"].as_array_mut().expect("a list").rotate_left(1);
        assert_eq!(parse_plan(format!("\u{feff}{plan}").as_bytes()).ok(), Some(case));
    }

    #[test]
    fn error_in_a_plan_names_the_path_of_the_field() {
        let case = SeedSpec::new(1, WorldKind::Partitions).case();
        let mut plan = serde_json::to_value(case).expect("a plan serializes");
        let crash = serde_json::json!({"nodes": [0], "power": false, "down_ms": 1});
        plan["faults"] = serde_json::json!([{"at_ms": 1, "what": {"crash": crash}}]);
        let error = parse_plan(plan.to_string().as_bytes()).expect_err("nodes is not a list");
        let error = error.to_string();
        assert!(error.starts_with("faults[0].what.crash.nodes: invalid type"), "{error}");
    }

    #[test]
    fn plan_with_reversed_latencies_is_invalid() {
        for field in ["/disk/sync_us_max", "/link/latency_us/1"] {
            let case = SeedSpec::new(1, WorldKind::Cluster).case();
            let mut plan = serde_json::to_value(case).expect("a plan serializes");
            *plan.pointer_mut(field).expect("the field exists") = 0.into();
            let parsed = parse_plan(plan.to_string().as_bytes());
            assert!(parsed.is_err_and(|error| error.to_string().contains("must")), "{field}");
        }
    }

    #[test]
    fn plan_whose_clients_use_a_missing_topic_is_invalid() {
        for topics in [0, 1] {
            let case = SeedSpec::new(1, WorldKind::Node).case();
            let mut plan = serde_json::to_value(case).expect("a plan serializes");
            plan["topics"] = topics.into();
            plan["publishers"][0]["topic"] = 1.into();
            let case = parse_plan(plan.to_string().as_bytes()).expect("the plan parses");
            assert!(case.validate().is_err_and(|error| error.to_string().contains("uses topic")));
        }
    }
}
