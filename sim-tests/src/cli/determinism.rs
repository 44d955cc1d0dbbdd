//! `check-determinism`: runs each seed twice in separate processes, and compares the chain hashes.
//!
//! The second run of a single-node seed follows another seed in the same process, as it would under
//! `run`. With `--golden`, the first seeds are also compared with the hashes of a release.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use clap::Args;
use indicatif::ProgressBar;

use super::exit;
use super::golden::{GoldenHashes, SEEDS};
use super::sweep::run_parallel;
use crate::worlds::cluster::partitions::TaskWorld;

/// Maximum number of characters printed from a line that differs between two logs.
const SHOWN_MAX: usize = 70;

/// The chain hashes that two processes computed for the same run.
type Hashes = (String, String);

#[derive(Args)]
pub(super) struct DeterminismArgs {
    /// Number of seeds
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of seeds to run in parallel [default: one per core]
    #[arg(long)]
    jobs: Option<usize>,
    /// Use another build of the simulator, such as another profile, for one run of each pair
    #[arg(long, value_name = "PROGRAM")]
    with: Option<PathBuf>,
    /// Also compare the first seeds with sim-tests/golden.txt, which matches a release's commit
    #[arg(long, conflicts_with_all = ["bless", "short"])]
    golden: bool,
    /// Write the hashes of the first seeds to sim-tests/golden.txt, before a release
    #[arg(long, conflicts_with = "with")]
    bless: bool,
    /// Compare short plans, which have no golden hashes
    #[arg(long, conflicts_with = "bless")]
    short: bool,
}

impl DeterminismArgs {
    pub(super) fn run(self) -> u8 {
        match self.check() {
            Ok(code) => code,
            Err(error) => {
                eprintln!("failed to compare the runs: {error}");
                exit::USAGE
            }
        }
    }

    fn check(&self) -> std::io::Result<u8> {
        let bar = ProgressBar::new(self.seeds);
        let with = self.with.as_deref();
        let mut all = BTreeMap::new();
        let compare = |seed| self.compare(seed, &bar);
        run_parallel(self.from..self.from + self.seeds, self.jobs, None, compare, |seed, runs| {
            bar.inc(1);
            all.entry(seed).or_insert(runs).is_ok()
        });
        bar.finish_and_clear();
        let mut different = 0;
        let mut golden = GoldenHashes::read()?;
        for (seed, runs) in all {
            for (world, (first, second)) in runs? {
                if !self.short {
                    golden.record(world, seed, &first);
                }
                different += u64::from(first != second);
            }
        }
        println!("seeds: {}, different: {different}", self.seeds);
        let from = self.from.to_string();
        let mut run = vec!["replay", &from];
        run.extend(self.short.then_some("--short"));
        let (plain, tampered) = hash_twice(with, &run, &["--tamper"])?;
        let detected = plain != tampered;
        let text = if detected { "detected" } else { "NOT DETECTED" };
        println!("self-test with one changed payload byte: {text}");
        println!("{}", describe_divergence(with, &run, &["--tamper"])?);
        let golden_matches = self.check_golden(&golden)?;
        Ok(if different == 0 && detected && golden_matches { 0 } else { exit::NONDETERMINISM })
    }

    /// Runs a seed twice in each world, and prints the first difference if the runs diverge.
    fn compare(
        &self,
        seed: u64,
        bar: &ProgressBar,
    ) -> std::io::Result<Vec<(&'static str, Hashes)>> {
        let with = self.with.as_deref();
        let number = seed.to_string();
        let before = (seed + 1).to_string();
        let after = ["--after", &before];
        let worlds = [("node", &after[..]), ("cluster", &[]), ("third", &[])];
        let mut runs = Vec::new();
        let count = if seed == self.from && !self.short { 3 } else { 2 };
        let mut small = vec!["partitions"];
        small.extend(TaskWorld::ALL.map(TaskWorld::name));
        let mut worlds = worlds[..count].to_vec();
        for &world in &small {
            worlds.push((world, &[]));
        }
        for (world, more) in worlds {
            let mut run = vec!["replay", &number, "--world", world];
            if self.short && !small.contains(&world) {
                run.push("--short");
            }
            let (first, second) = hash_twice(with, &run, more)?;
            if first != second {
                let divergence = describe_divergence(with, &run, more)?;
                bar.suspend(|| {
                    println!("cargo sim {} --log full   # twice", run.join(" "));
                    println!("  seed {seed}: {first} and {second}\n{divergence}");
                });
            }
            runs.push((world, (first, second)));
        }
        Ok(runs)
    }

    /// With `--golden`, returns whether the first seeds match their golden hashes. With `--bless`,
    /// writes the hashes instead.
    fn check_golden(&self, golden: &GoldenHashes) -> std::io::Result<bool> {
        if self.bless {
            if self.from > 0 || self.seeds < SEEDS {
                println!(
                    "golden hashes not written: --bless needs --from 0 and at least {SEEDS} seeds"
                );
                return Ok(false);
            }
            println!("wrote {}", golden.write()?.display());
            return Ok(true);
        }
        if !self.golden {
            return Ok(true);
        }
        for line in golden.mismatches() {
            println!("golden: {line}");
        }
        if !golden.mismatches().is_empty() {
            println!(
                "before a release, record the hashes with `cargo sim check-determinism --seeds \
                 {SEEDS} --bless`; on the commit that recorded them, a difference means that seeds \
                 do not reproduce across machines, toolchains or profiles"
            );
        }
        Ok(golden.mismatches().is_empty())
    }
}

/// Returns the chain hashes of a run in two processes. The first uses the build `with`, if given.
/// The second gets the extra arguments `more`.
pub(super) fn hash_twice(
    with: Option<&Path>,
    run: &[&str],
    more: &[&str],
) -> std::io::Result<Hashes> {
    let hash = |output: Output| {
        let hash = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        // Two crashed processes would print equal, empty hashes.
        if !output.status.success() {
            return Err(std::io::Error::other(format!("a run exited with {}", output.status)));
        }
        Ok(hash)
    };
    let [first, second] = run_twice(with, &[run, &["--hash"]].concat(), more)?;
    Ok((hash(first)?, hash(second)?))
}

/// Repeats both runs with full logs, and describes their first difference.
fn describe_divergence(
    with: Option<&Path>,
    run: &[&str],
    more: &[&str],
) -> std::io::Result<String> {
    let logs = run_twice(with, &[run, &["--log", "full"]].concat(), more)?;
    let [first, second] = logs.each_ref().map(|log| String::from_utf8_lossy(&log.stdout));
    Ok(first_difference(&first, &second)
        .unwrap_or_else(|| "  the runs did not differ when repeated".to_owned()))
}

/// Describes the first line that differs between two logs: its start, and the differing part of
/// each.
fn first_difference(first: &str, second: &str) -> Option<String> {
    let mut lines = (1..).zip(first.lines().zip(second.lines()));
    let (number, (one, other)) = lines.find(|(_, (one, other))| one != other)?;
    let common = one.chars().zip(other.chars()).take_while(|(one, other)| one == other).count();
    let shown = |line: &str, from| line.chars().skip(from).take(SHOWN_MAX).collect::<String>();
    let head = shown(one, 0);
    let from = common.saturating_sub(SHOWN_MAX / 2);
    let one = shown(one, from);
    let other = shown(other, from);
    Some(format!("  first difference at line {number}: {}\n  < {one}\n  > {other}", head.trim()))
}

fn run_twice(with: Option<&Path>, run: &[&str], more: &[&str]) -> std::io::Result<[Output; 2]> {
    let own = std::env::current_exe()?;
    let start = |program: &Path, more: &[&str]| {
        Command::new(program).args(run).args(more).stdout(Stdio::piped()).spawn()
    };
    let first = start(with.unwrap_or(&own), &[])?;
    let second = start(&own, more)?;
    Ok([first.wait_with_output()?, second.wait_with_output()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_difference_shows_the_differing_part_of_the_line() {
        let log = |end| format!("same\n{}{end}\nlast {end}", "x".repeat(500));
        assert_eq!(first_difference(&log('a'), &log('a')), None);
        let text = first_difference(&log('a'), &log('b')).expect("the logs differ");
        assert!(text.contains("line 2") && text.contains("xa\n") && text.ends_with("xb"), "{text}");
    }
}
