//! `sprawlctl security rotate-cluster-key`: edits a cluster key file, one rotation step at a time.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use serde_json::json;
use sprawl_io::peer::{KeyRing, NO_KEY, key_file, key_file_lines};

use super::files::{self, NewFile};
use crate::output::{self, Format};
use crate::random;

/// The comment that marks a promotion, so that no step is repeated or skipped.
const PROMOTED: &str = "# The first key was promoted; the others are to be removed.";

/// The arguments of `rotate-cluster-key`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The step to take. Every node must have loaded the file before the next step
    step: Step,
    /// The file that the nodes read with --cluster-key-file
    #[arg(long, value_name = "FILE", default_value = "sprawl-security/cluster.key")]
    file: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Step {
    /// Creates the file for a running cluster that has no key, in place of `add`
    AddFirst,
    /// Adds a new key, which nodes accept but do not use yet
    Add,
    /// Makes nodes use the new key
    Promote,
    /// Removes the old key
    Remove,
}

/// Takes one step, and prints the resulting fingerprints.
pub(super) fn rotate(Arguments { step, file }: &Arguments, format: Format) -> anyhow::Result<()> {
    let creates = *step == Step::AddFirst;
    let before = if creates { NO_KEY.into() } else { key_file::read(file)?.0 };
    let text = edit(*step, &before)?;
    let keys = KeyRing::parse(text.as_bytes())?;
    // Following a symbolic link changes the file that the nodes read, and keeps the link.
    let path = if creates { std::path::absolute(file) } else { file.canonicalize() };
    let path = path.with_context(|| format!("cannot resolve {}", file.display()))?;
    let name = path.file_name().and_then(|name| name.to_str());
    let new = [NewFile::secret(name.context("--file must end in a UTF-8 file name")?, text)];
    let dir = path.parent().unwrap_or(Path::new("/"));
    if creates {
        files::create(dir, &new, "use `add` for a cluster that has a key")?;
    } else {
        files::replace(dir, &new)?;
    }
    output::line(&report(*step, &keys, format))
}

/// Returns the content of a key file after `step`. Comments are kept, above the keys.
fn edit(step: Step, file: &[u8]) -> anyhow::Result<String> {
    let lines = key_file_lines(file)?;
    let (mut comments, mut keys): (Vec<&str>, Vec<&str>) =
        lines.iter().map(String::as_str).partition(|line| line.starts_with('#'));
    let last = match (keys.len() > 1, comments.contains(&PROMOTED)) {
        (false, _) => Step::Remove,
        (true, false) => Step::Add,
        (true, true) => Step::Promote,
    };
    let is_next = match step {
        Step::AddFirst | Step::Add => last == Step::Remove,
        Step::Promote => last == Step::Add,
        Step::Remove => last == Step::Promote,
    };
    ensure!(
        is_next,
        "the file was not changed: its next step is `{}`",
        next(last).unwrap_or("add")
    );
    comments.retain(|line| *line != PROMOTED);
    let secret = random::secret()?;
    match step {
        Step::AddFirst | Step::Add => keys.push(&secret),
        Step::Promote => {
            keys.rotate_right(1);
            comments.push(PROMOTED);
        }
        Step::Remove => keys.truncate(1),
    }
    Ok(comments.iter().chain(&keys).map(|line| format!("{line}\n")).collect())
}

/// Returns the name of the step that follows, unless the rotation is complete.
fn next(step: Step) -> Option<&'static str> {
    match step {
        Step::AddFirst | Step::Add => Some("promote"),
        Step::Promote => Some("remove"),
        Step::Remove => None,
    }
}

fn report(step: Step, keys: &KeyRing, format: Format) -> String {
    let mut accepted: Vec<String> = keys.fingerprints().map(|key| key.to_string()).collect();
    let active = accepted.remove(0);
    if format == Format::Json {
        return json!({"active": active, "accepted": accepted, "next": next(step)}).to_string();
    }
    let mut lines = vec![format!("active    {active}")];
    lines.extend(accepted.iter().map(|key| format!("accepted  {key}")));
    lines.push("Copy the file to every node.".to_owned());
    if step == Step::AddFirst {
        lines.push("Restart the nodes one at a time with --cluster-key-file.".to_owned());
    }
    lines.push("Wait until sprawl_cluster_key in /metrics shows these keys on all.".to_owned());
    lines.push(next(step).map_or("The rotation is then complete.".to_owned(), |next| {
        format!("Then run the step `{next}`.")
    }));
    lines.join("\n")
}
