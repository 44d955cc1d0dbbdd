//! `tables`: checks the documentation's tables of faults, and prints those of the planted bugs. All
//! come from the code and its doc comments.

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;

use super::exit;
use crate::invariants::is_liveness;
use crate::plan;
use crate::plan::{FaultClass, SimRng};
use crate::search::zoo::{PlantedBug, RecordedStats, ZOO};
use crate::worlds::cluster;

const DOCUMENT: &str = "docs/simulation/fault-model.md";
const INVARIANTS: &str = "docs/internals/invariants.md";

#[derive(Args)]
pub(super) struct TablesArgs {
    /// Rewrite the fault tables instead of checking them
    #[arg(long)]
    bless: bool,
    /// Check the fault tables without printing the planted bugs
    #[arg(long, conflicts_with = "bless")]
    check: bool,
}

impl TablesArgs {
    pub(super) fn run(self) -> u8 {
        self.try_run().unwrap_or_else(|error| {
            eprintln!("failed to generate the tables: {error}");
            exit::USAGE
        })
    }

    fn try_run(&self) -> io::Result<u8> {
        // These are built even if they are not printed, so that a bug without a comment fails.
        let (by_invariant, by_bug) = (invariants()?, bugs()?);
        if !self.bless && !self.check {
            println!("## Planted bugs by invariant\n\n{by_invariant}");
            println!("## Planted bugs\n\n{by_bug}");
        }
        let node_faults = faults("plan/mod.rs", &plan::CLASSES, plan::classes())?;
        let cluster_faults =
            faults("worlds/cluster/event.rs", &cluster::CLASSES, cluster::classes())?;
        let before = read(DOCUMENT)?;
        let mut text = before.clone();
        for (name, table) in
            [("faults of a node", node_faults), ("faults of a cluster", cluster_faults)]
        {
            let missing =
                || io::Error::other(format!("{DOCUMENT} has no marker for the table '{name}'"));
            text = replace_table(&text, name, &table).ok_or_else(missing)?;
        }
        if self.bless {
            std::fs::write(path(DOCUMENT), text)?;
        } else if text != before {
            println!("{DOCUMENT} is out of date; run `cargo sim-zoo tables --bless`");
            return Ok(exit::COVERAGE);
        }
        println!("the tables in {DOCUMENT} are up to date");
        Ok(0)
    }
}

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)
}

fn read(file: &str) -> io::Result<String> {
    std::fs::read_to_string(path(file))
}

/// Returns the document with the table between the named markers replaced.
fn replace_table(text: &str, name: &str, table: &str) -> Option<String> {
    let marker = format!("<!-- generated: {name} -->\n");
    let (head, rest) = text.split_once(&marker)?;
    Some(format!("{head}{marker}\n{table}\n{}", &rest[rest.find("<!-- end -->")?..]))
}

/// Returns the doc comment of a value's enum variant in `source`, joined into one line.
fn variant_doc(source: &str, value: impl Debug) -> io::Result<String> {
    let word = |text: &str| text.trim().split([' ', ',']).next().map(str::to_owned);
    let (variant, mut lines) = (word(&format!("{value:?}")), Vec::new());
    for line in source.lines() {
        match line.trim().strip_prefix("/// ") {
            Some(text) => lines.push(text),
            None if !lines.is_empty() && word(line) == variant => return Ok(lines.join(" ")),
            None => lines.clear(),
        }
    }
    Err(io::Error::other(format!("{value:?} has no doc comment")))
}

/// Returns the comment above a bug's entry in `source`, joined into one line.
fn bug_comment(source: &str, name: &str) -> io::Result<String> {
    let before = source.split_once(&format!("\"{name}\"")).map_or("", |(before, _)| before);
    // The entry starts at its opening parenthesis, which may be on the line above the name.
    let above = before.trim_end().lines().rev().skip(1);
    let mut lines: Vec<&str> = above.map_while(|line| line.trim().strip_prefix("// ")).collect();
    if lines.is_empty() {
        return Err(io::Error::other(format!("the entry of the bug {name} has no comment")));
    }
    lines.reverse();
    Ok(lines.join(" "))
}

fn faults<T: Debug>(file: &str, classes: &[FaultClass<T>], names: Vec<&str>) -> io::Result<String> {
    let source = read(&format!("sim-tests/src/{file}"))?;
    let mut table = "| class | maximum per run | effect |\n|---|---|---|\n".to_owned();
    for (class, name) in classes.iter().zip(names) {
        let what = variant_doc(&source, (class.sample)(&mut SimRng::new(0, 0)))?;
        table += &format!("| {name} | {} | {what} |\n", class.count_max);
    }
    Ok(table)
}

/// Builds the table of invariants. The names come from the documentation, which a test compares
/// with the names that the checkers report.
fn invariants() -> io::Result<String> {
    let document = read(INVARIANTS)?;
    let section = document.split("\n## ").filter(|section| section.starts_with("Invariants"));
    let rows = section.flat_map(str::lines).filter_map(|line| line.strip_prefix("| **"));
    let mut table = "| invariant | kind | planted bugs that it must catch |\n".to_owned();
    table += "|---|---|---|\n";
    for name in rows.filter_map(|row| row.split('*').next()) {
        let kind = if is_liveness(name) { "liveness" } else { "safety" };
        let bugs = ZOO.iter().filter(|bug| bug.invariant == name);
        let bugs: Vec<_> = bugs.map(|bug| format!("`{}`", bug.name)).collect();
        table += &format!("| {name} | {kind} | {} |\n", bugs.join(", "));
    }
    Ok(table)
}

fn bugs() -> io::Result<String> {
    let source = read("sim-tests/src/search/zoo/bugs.rs")?;
    let record = RecordedStats::read()?;
    let mut table = "| bug | effect | rule | invariant | world and conditions ".to_owned();
    table += "| median seeds | median runs | maximum runs |\n|---|---|---|---|---|---|---|---|\n";
    for PlantedBug { name, rule, invariant, world, needs } in ZOO {
        let what = bug_comment(&source, name)?;
        let world = format!("{world:?}").to_lowercase();
        let place = [&[world.as_str()], *needs].concat().join(", ");
        table += &format!("| `{name}` | {what} | {rule} | {invariant} | {place} ");
        table += &match record.0.get(*name) {
            Some(stats) => format!("| {} | {} | {} |\n", stats.seeds, stats.runs, stats.runs_max),
            None => "| not measured | | |\n".to_owned(),
        };
    }
    Ok(table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variant_doc_is_the_comment_directly_above() {
        let source = "/// Other.\nSome,\n/// Nothing\n/// at all.\nNone,\ntrue,";
        assert_eq!(variant_doc(source, None::<u8>).ok().as_deref(), Some("Nothing at all."));
        assert!(variant_doc(source, true).is_err());
    }

    #[test]
    fn bug_comment_is_the_one_above_its_entry() {
        let source = "// One\n// bug.\nnode(\"a\"),\n// Two.\nnode(\n    \"b\",\n),\nnode(\"c\"),";
        assert_eq!(bug_comment(source, "a").ok().as_deref(), Some("One bug."));
        assert_eq!(bug_comment(source, "b").ok().as_deref(), Some("Two."));
        assert!(bug_comment(source, "c").is_err());
    }

    #[test]
    fn only_text_between_markers_is_replaced() {
        let text = |table| format!("a\n<!-- generated: b -->\n\n{table}\n<!-- end -->\nc");
        assert_eq!(replace_table(&text("old\n"), "b", "new\n"), Some(text("new\n")));
        assert_eq!(replace_table(&text("old\n"), "d", "new\n"), None);
    }
}
