//! Counts the events of running processes with `perf stat`.

use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail, ensure};
use sprawl_launcher::Process;

/// A `perf stat` that is counting. Dropping it ends the count.
pub(super) struct PerfStat(Process);

impl PerfStat {
    /// Counts the comma-separated `events` in all present and future threads of the processes.
    /// Returns once the counters run.
    pub(super) fn attach(pids: &[u32], events: &str) -> anyhow::Result<Self> {
        let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
        let pids = pids.join(",");
        let mut command = Command::new("perf");
        command.args(["stat", "--field-separator=,", "--no-scale"]).env("LC_ALL", "C");
        // perf counts for as long as its command runs. `cat` shows that it has started by echoing a
        // byte, and ends when its input is closed.
        command.args(["--event", events, "--pid", pids.as_str(), "--", "cat"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut perf = Self(Process::spawn(&mut command)?);
        if perf.echo().is_err() {
            perf.finish()?;
            bail!("perf ended before the measurement");
        }
        Ok(perf)
    }

    /// Stops counting, and returns the total of all events.
    pub(super) fn finish(mut self) -> anyhow::Result<u64> {
        drop(self.0.stdin.take());
        let mut output = String::new();
        self.0.stderr.take().expect("the stream is piped").read_to_string(&mut output)?;
        let status = self.0.wait()?;
        ensure!(status.success(), "perf failed: {}", first_message(&output));
        total(&output)
    }

    fn echo(&mut self) -> std::io::Result<()> {
        self.0.stdin.as_mut().expect("the stream is piped").write_all(b"\n")?;
        self.0.stdout.as_mut().expect("the stream is piped").read_exact(&mut [0])
    }
}

/// Adds up the lines of the form `count,unit,event,…`. A processor with two kinds of core has a
/// line for each.
fn total(output: &str) -> anyhow::Result<u64> {
    let mut counts = Vec::new();
    for line in output.lines() {
        let fields: Vec<&str> = line.split(',').collect();
        let &[count, _, event, ..] = fields.as_slice() else { continue };
        // The rest of a breakpoint's name is an address, which differs for each process.
        let kind = event.split_once(':').map_or(event, |(kind, _)| kind);
        ensure!(count != "<not supported>", "this machine does not support perf's `{kind}` event");
        // Without the privilege for the kernel, perf adds the modifier `u` and counts the rest.
        let omits_kernel = event.contains("instructions") && event.ends_with('u');
        ensure!(!omits_kernel, "kernel.perf_event_paranoid lets perf count only user space");
        // Warnings have no number, and neither has a kind of core on which no thread ran.
        if let Ok(count) = count.parse::<u64>() {
            counts.push(count);
        }
    }
    counts.into_iter().reduce(|sum, count| sum + count).context("perf counted nothing")
}

/// The line of perf's output that says why it failed.
fn first_message(output: &str) -> &str {
    let mut lines = output.lines().map(str::trim);
    lines.find(|line| !line.is_empty() && *line != "Error:").unwrap_or("it printed nothing")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cause(output: &str) -> String {
        total(output).expect_err("the output has no usable count").to_string()
    }

    #[test]
    fn counts_of_all_events_are_added() {
        let output = "2000,,mem:0x5640c4f7b480:x:u,77672070,100.00,,\n\
                      0,,mem:0x5640c4f7b780:x:u,77672070,100.00,,\n\
                      31,,mem:0x5640c4f7f140:x:u,77672070,100.00,,\n";
        assert_eq!(total(output).expect("a count"), 2_031);
    }

    #[test]
    fn lines_without_a_count_are_skipped() {
        let output = "WARNING: one, two, three\n\n\
                      <not counted>,,cpu_atom/instructions/,0,0.00,,\n\
                      512,,cpu_core/instructions/,1000,100.00,,\n";
        assert_eq!(total(output).expect("a count"), 512);
    }

    #[test]
    fn missing_count_is_an_error_and_not_zero() {
        assert!(cause("<not supported>,,instructions,0,100.00,,\n").contains("does not support"));
        assert!(cause("<not counted>,,instructions,0,100.00,,\n").contains("counted nothing"));
        assert!(cause("").contains("counted nothing"));
    }

    #[test]
    fn instructions_without_the_kernel_are_rejected() {
        assert!(cause("512,,instructions:u,1000,100.00,,\n").contains("only user space"));
    }

    #[test]
    fn failure_is_reported_by_its_first_message() {
        let output = "Error:\nThe sys_perf_event_open() syscall returned with 28\nSee dmesg.\n";
        assert_eq!(first_message(output), "The sys_perf_event_open() syscall returned with 28");
    }
}
