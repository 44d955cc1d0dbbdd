//! `check-determinism`: the same seed twice, in processes of their own, gives the same events; a
//! node's the second time after another seed, because `run` has many in one process. The first
//! seeds give those that they are known to give.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use clap::Args;
use indicatif::ProgressBar;

use super::exit;
use super::golden::{Golden, SEEDS};
use super::sweep::side_by_side;

/// How many characters of a line are shown.
const SHOWN_MAX: usize = 70;

/// The chain hashes of one run in two processes.
type Hashes = (String, String);

#[derive(Args)]
pub(super) struct Determinism {
    /// How many seeds
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// How many seeds at once [default: one a core]
    #[arg(long)]
    jobs: Option<usize>,
    /// Run each once with another build of this program, as of another profile
    #[arg(long, value_name = "PROGRAM")]
    with: Option<PathBuf>,
    /// Keep what the first seeds give now in sim-tests/golden.txt, because it is meant to be new
    #[arg(long, conflicts_with = "with")]
    bless: bool,
    /// Compare short plans, which have no golden hashes
    #[arg(long, conflicts_with = "bless")]
    short: bool,
}

impl Determinism {
    pub(super) fn run(self) -> u8 {
        match self.check() {
            Ok(code) => code,
            Err(error) => {
                eprintln!("the runs could not be compared: {error}");
                exit::USAGE
            }
        }
    }

    fn check(&self) -> std::io::Result<u8> {
        let bar = ProgressBar::new(self.seeds);
        let with = self.with.as_deref();
        let mut all = BTreeMap::new();
        let compare = |seed| self.compare(seed, &bar);
        side_by_side(self.from..self.from + self.seeds, self.jobs, None, compare, |seed, runs| {
            bar.inc(1);
            all.entry(seed).or_insert(runs).is_ok()
        });
        bar.finish_and_clear();
        let (mut different, mut golden) = (0, Golden::read()?);
        for (seed, runs) in all {
            for (world, (first, second)) in runs? {
                if !self.short {
                    golden.ran(world, seed, &first);
                }
                different += u64::from(first != second);
            }
        }
        println!("seeds: {}, different: {different}", self.seeds);
        let from = self.from.to_string();
        let mut run = vec!["replay", &from];
        run.extend(self.short.then_some("--short"));
        let (plain, tampered) = pair(with, &run, &["--tamper"])?;
        let noticed = plain != tampered;
        let said = if noticed { "noticed" } else { "NOT NOTICED" };
        println!("one payload byte changed on purpose: {said}");
        println!("{}", parting(with, &run, &["--tamper"])?);
        let known = self.conclude(&golden)?;
        Ok(if different == 0 && noticed && known { 0 } else { exit::NONDETERMINISM })
    }

    /// Runs a seed twice in each world, and shows where two runs part.
    fn compare(
        &self,
        seed: u64,
        bar: &ProgressBar,
    ) -> std::io::Result<Vec<(&'static str, Hashes)>> {
        let with = self.with.as_deref();
        let (number, before) = (seed.to_string(), (seed + 1).to_string());
        let after = ["--after", &before];
        let worlds = [("node", &after[..]), ("cluster", &[]), ("third", &[])];
        let mut runs = Vec::new();
        let count = if seed == self.from && !self.short { 3 } else { 2 };
        for (world, more) in worlds.into_iter().take(count) {
            let mut run = vec!["replay", &number, "--world", world];
            run.extend(self.short.then_some("--short"));
            let (first, second) = pair(with, &run, more)?;
            if first != second {
                let parting = parting(with, &run, more)?;
                bar.suspend(|| {
                    println!("cargo sim {} --log full   # twice", run.join(" "));
                    println!("  seed {seed}: {first} and {second}\n{parting}");
                });
            }
            runs.push((world, (first, second)));
        }
        Ok(runs)
    }

    /// Whether the first seeds gave what they are known to give, or now are.
    fn conclude(&self, golden: &Golden) -> std::io::Result<bool> {
        if self.bless {
            if self.from > 0 || self.seeds < SEEDS {
                println!("not kept: that takes the seeds from 0 on, {SEEDS} at least");
                return Ok(false);
            }
            println!("kept: {}", golden.keep()?.display());
            return Ok(true);
        }
        for line in golden.different() {
            println!("golden: {line}");
        }
        if !golden.different().is_empty() {
            println!(
                "where the code was changed that may be meant: then `cargo sim check-determinism \
                 --seeds {SEEDS} --bless`; otherwise a toolchain, a profile or a dependency gives \
                 other runs, and kept seeds stand for nothing"
            );
        }
        Ok(golden.different().is_empty())
    }
}

/// The chain hashes of a run in two processes, the first of another build if one is given, the
/// second with more arguments.
pub(super) fn pair(with: Option<&Path>, run: &[&str], more: &[&str]) -> std::io::Result<Hashes> {
    let hash = |output: Output| {
        let hash = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        // Two processes that died would agree on nothing.
        let ended = || std::io::Error::other(format!("a run ended with {}", output.status));
        output.status.success().then_some(hash).ok_or_else(ended)
    };
    let [first, second] = twice(with, &[run, &["--hash"]].concat(), more)?;
    Ok((hash(first)?, hash(second)?))
}

/// Runs such a pair again with all events printed, and says where the two part.
fn parting(with: Option<&Path>, run: &[&str], more: &[&str]) -> std::io::Result<String> {
    let logs = twice(with, &[run, &["--log", "full"]].concat(), more)?;
    let [first, second] = logs.each_ref().map(|log| String::from_utf8_lossy(&log.stdout));
    Ok(first_difference(&first, &second)
        .unwrap_or_else(|| "  run again, they are alike".to_owned()))
}

/// The first line that is not the same in two logs: how it begins, and how it goes on in each.
fn first_difference(first: &str, second: &str) -> Option<String> {
    let mut lines = (1..).zip(first.lines().zip(second.lines()));
    let (number, (one, other)) = lines.find(|(_, (one, other))| one != other)?;
    let alike = one.chars().zip(other.chars()).take_while(|(one, other)| one == other).count();
    let shown = |line: &str, from| line.chars().skip(from).take(SHOWN_MAX).collect::<String>();
    let (head, from) = (shown(one, 0), alike.saturating_sub(SHOWN_MAX / 2));
    let (one, other) = (shown(one, from), shown(other, from));
    Some(format!("  they part at line {number}: {}\n  < {one}\n  > {other}", head.trim()))
}

fn twice(with: Option<&Path>, run: &[&str], more: &[&str]) -> std::io::Result<[Output; 2]> {
    let own = std::env::current_exe()?;
    let start = |program: &Path, more: &[&str]| {
        Command::new(program).args(run).args(more).stdout(Stdio::piped()).spawn()
    };
    let (first, second) = (start(with.unwrap_or(&own), &[])?, start(&own, more)?);
    Ok([first.wait_with_output()?, second.wait_with_output()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_that_differs_is_shown_where_it_does() {
        let log = |end| format!("same\n{}{end}\nlast {end}", "x".repeat(500));
        assert_eq!(first_difference(&log('a'), &log('a')), None);
        let said = first_difference(&log('a'), &log('b')).expect("they differ");
        assert!(said.contains("line 2") && said.contains("xa\n") && said.ends_with("xb"), "{said}");
    }
}
