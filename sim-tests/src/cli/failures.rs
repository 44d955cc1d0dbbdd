//! Reports failed runs, and saves their plans for replay.

use std::path::{Path, PathBuf};

use super::which::Bug;
use crate::search::case::{Case, Ran};

/// The directory for the plans of failed runs.
const FOLDER: &str = "target/sim-failures";

/// Saves the plan of a failed or vacuous run, and prints the command that replays it, followed by
/// the violations. The command names the seed or file in `origin`, or the saved file for a mutated
/// plan.
pub(super) fn report(origin: Option<&str>, bug: &Bug, case: &Case, ran: &Ran) {
    if ran.violations().is_empty() && ran.vacuous().is_none() {
        return;
    }
    let (tool, bug) = (bug.tool(), bug.argument());
    let (kept, at) = (keep(&case.name(), case), commit());
    match (origin, kept) {
        (Some(origin), Ok(path)) => {
            println!("{tool} replay {origin}{bug}   # at commit {at}");
            println!("  or, if the seed's plan has changed since: {tool} replay {}{bug}", path.display());
        }
        (Some(origin), Err(why)) => {
            println!("{tool} replay {origin}{bug}   # at commit {at}");
            println!("  failed to save the plan: {why}");
        }
        (None, Ok(path)) => {
            println!("{tool} replay {}{bug}   # at commit {at}", path.display());
        }
        (None, Err(why)) => println!("a mutated plan failed, and could not be saved: {why}"),
    }
    for (invariant, detail) in ran.violations() {
        println!("  {invariant}: {detail}");
    }
    if let Some(why) = ran.vacuous() {
        println!("  vacuous run: {why}");
    }
}

/// Saves a plan, and returns its path.
pub(super) fn keep(name: &str, case: &Case) -> std::io::Result<PathBuf> {
    let folder = Path::new(FOLDER);
    std::fs::create_dir_all(folder)?;
    let path = folder.join(format!("{name}.json"));
    std::fs::write(&path, serde_json::to_vec_pretty(case).expect("a plan serializes to JSON"))?;
    Ok(path)
}

/// Loads a plan from a file.
pub(super) fn kept(path: &str) -> Result<Case, String> {
    let text =
        std::fs::read(path).map_err(|error| format!("'{path}' is neither a seed nor a readable file: {error}"))?;
    serde_json::from_slice(&text).map_err(|error| format!("'{path}' is not a valid plan: {error}"))
}

/// Returns the short hash of the checked-out git commit, or `unknown`.
pub(super) fn commit() -> String {
    let git = std::process::Command::new("git").args(["rev-parse", "--short", "HEAD"]).output();
    let found = git.ok().filter(|output| output.status.success());
    let text = found.and_then(|output| String::from_utf8(output.stdout).ok());
    text.map_or_else(|| "unknown".to_owned(), |text| text.trim().to_owned())
}
