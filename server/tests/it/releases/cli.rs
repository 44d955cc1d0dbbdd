//! Lists the commands, flags, variables and configuration keys that the binaries accept.
//!
//! Each line is verified by running the binary, so hidden aliases count and wording does not. The
//! help text only suggests lines to try in addition to the released ones. No probe starts a node or
//! opens a connection.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Command;

use super::binary;
use crate::process::{reserve_port, run};

/// The starts of the lines that this module verifies.
pub(super) const KINDS: [&str; 3] = ["command ", "variable ", "config-key "];

/// The number of flags per process. If one of them is refused, all are tried again alone.
const BATCH_FLAGS: usize = 16;

const GLOBAL_FLAGS: [&str; 10] = [
    "--ca-cert",
    "--cert",
    "--help",
    "--nodes",
    "--output",
    "--profile",
    "--token",
    "-h",
    "-n",
    "-o",
];

/// Returns the released lines that are still accepted and, when a release is recorded, the lines
/// that its help text adds.
pub(super) fn offered(released: &BTreeSet<String>) -> BTreeSet<String> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut candidates = released.clone();
    // Every flag of every command takes a process, so new ones are tried only for a recording.
    if std::env::var_os("SPRAWL_TEST_BINARIES").is_some() {
        suggest(&["sprawl"], &mut candidates);
        suggest(&["sprawlctl"], &mut candidates);
    }
    let accepted = accepted_together(&candidates, folder.path());
    candidates.retain(|line| accepted.contains(line) || is_accepted(line, folder.path()));
    candidates
}

/// Tries many `--flag=value` lines of a command in one process, and returns those that pass so.
fn accepted_together(lines: &BTreeSet<String>, folder: &Path) -> BTreeSet<String> {
    let mut repeats = BTreeMap::new();
    let mut batches: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for line in lines.iter().filter(|line| line.starts_with("command ")) {
        let Some((command, argument)) = line.rsplit_once(' ') else { continue };
        let Some((flag, _)) = argument.split_once('=') else { continue };
        // A flag may be given only once, so its other values and spellings go into other batches.
        let name = flag.replace('-', "").to_lowercase();
        let is_short = name.len() == 1;
        let repeat = repeats.entry((command, name)).or_insert(0);
        *repeat += 1;
        batches.entry((command, is_short, *repeat)).or_default().push(argument);
    }
    let mut accepted = BTreeSet::new();
    for ((command, ..), arguments) in batches {
        for batch in arguments.chunks(BATCH_FLAGS) {
            if is_accepted(&format!("{command} {}", batch.join(" ")), folder) {
                // A command that takes these flags exists, so it needs no process of its own.
                accepted.insert(command.to_owned());
                accepted.extend(batch.iter().map(|argument| format!("{command} {argument}")));
            }
        }
    }
    accepted
}

fn is_accepted(line: &str, folder: &Path) -> bool {
    let not_utf8 = OsStr::from_bytes(b"\xff");
    let config = folder.join("config.toml");
    match line.split(' ').collect::<Vec<_>>()[..] {
        // Arguments are parsed in order, and `--help` ends the parsing with success. The second one
        // takes over if a flag consumes the first as its value.
        ["command", program, ref arguments @ ..] => {
            let output = binary(program).args(arguments).args(["--help", "--help"]).output();
            output.expect("the program starts").status.success()
        }
        // These are read after the configuration. A file as the data directory then ends the start.
        ["variable", "sprawl", name] if name.starts_with("OTEL_") => {
            fs::write(&config, "").expect("the file is written");
            let collector = format!("http://127.0.0.1:{}", reserve_port());
            let mut command = binary("sprawl");
            command.args(["--http-port=0", "--data-dir"]).arg(config);
            command.env("OTEL_EXPORTER_OTLP_ENDPOINT", collector);
            command.env("OTEL_TRACES_SAMPLER", "traceidratio");
            stderr(command.env(name, not_utf8)).contains(name)
        }
        // A variable that is read is rejected by name; otherwise the missing file is the error.
        ["variable", "sprawl", name] => {
            let missing = folder.join("missing.toml");
            stderr(binary("sprawl").env(name, not_utf8).arg("--config").arg(missing)).contains(name)
        }
        ["variable", "sprawlctl", name] => {
            let succeeds =
                |command: &mut Command| run(command.args(["completions", "bash"])).status.success();
            succeeds(&mut binary("sprawlctl")) && !succeeds(binary("sprawlctl").env(name, not_utf8))
        }
        // A variable of one command has no effect until that runs, but clap lists what it reads.
        ["variable", "sprawlctl", name, ref subcommand @ ..] => {
            let help = run(binary("sprawlctl").args(subcommand).arg("--help")).stdout;
            let help = String::from_utf8_lossy(&help);
            [']', '='].iter().any(|end| help.contains(&format!("[env: {name}{end}")))
        }
        // Values are checked after the file is read, so an unknown key hides the invalid address.
        ["config-key", key] => {
            fs::write(&config, format!("{key} = 1\n")).expect("the file is written");
            let mut command = binary("sprawl");
            command.arg("--config").arg(config).arg("--bind-addr=not-an-address");
            stderr(&mut command).contains("not-an-address")
        }
        _ => false,
    }
}

fn stderr(command: &mut Command) -> String {
    String::from_utf8_lossy(&run(command).stderr).into_owned()
}

/// Adds the lines that the short help of a command suggests, and those of its subcommands.
fn suggest(words: &[&str], lines: &mut BTreeSet<String>) {
    // The short help of the server has only its common options.
    let flag = if words == ["sprawl"] { "--help" } else { "-h" };
    let output = run(binary(words[0]).args(&words[1..]).arg(flag));
    let help = String::from_utf8_lossy(&output.stdout);
    let prefix = format!("command {}", words.join(" "));
    lines.insert(prefix.clone());
    let names = help.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let variables = names.filter(|name| name.contains('_') && *name == name.to_uppercase());
    lines.extend(variables.map(|name| format!("variable {} {name}", words[0])));

    for (section, entry) in help_entries(&help) {
        let syntax = entry.split("  ").next().unwrap_or_default();
        let choices = entry.split_once("[possible values:").and_then(|(_, it)| it.split_once(']'));
        let values: Vec<&str> = choices.map_or("1", |it| it.0).split(',').map(str::trim).collect();
        match section {
            _ if section.to_lowercase().ends_with("commands:") && syntax != "help" => {
                suggest(&[words, &[syntax]].concat(), lines)
            }
            "Arguments:" => lines.extend(values.iter().map(|value| format!("{prefix} {value}"))),
            _ => {}
        }
        for flag in syntax.split([' ', ',', '[']).filter(|word| word.starts_with('-')) {
            // Global flags are recorded once, because each line takes a process.
            if words.len() > 1 && GLOBAL_FLAGS.contains(&flag) {
                continue;
            }
            let mut spellings = vec![flag.to_owned()];
            if let (["sprawl"], Some(name)) = (words, flag.strip_prefix("--")) {
                spellings.extend(["-", "--"].map(|dashes| format!("{dashes}{}", camel_case(name))));
                lines.insert(format!("config-key {}", name.replace('-', "_")));
            }
            for flag in spellings {
                if syntax.contains('<') {
                    lines.extend(values.iter().map(|value| format!("{prefix} {flag}={value}")));
                }
                if !syntax.contains(" <") {
                    lines.insert(format!("{prefix} {flag}"));
                }
            }
        }
    }
}

/// Splits a help text into its entries, each unwrapped and paired with its section heading.
fn help_entries(help: &str) -> Vec<(&str, String)> {
    let mut section = "";
    let mut entries = Vec::<(&str, String)>::new();
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        match (line.len() - line.trim_start().len(), entries.last_mut()) {
            (0, _) => section = line,
            (7.., Some((_, entry))) => {
                let separator = if entry.contains("  ") { " " } else { "  " };
                *entry = format!("{entry}{separator}{}", line.trim());
            }
            _ => entries.push((section, line.trim().to_owned())),
        }
    }
    entries
}

fn camel_case(flag: &str) -> String {
    let mut parts = flag.split('-');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |name, part| {
        let (initial, rest) = part.split_at(part.len().min(1));
        name + &initial.to_uppercase() + rest
    })
}
