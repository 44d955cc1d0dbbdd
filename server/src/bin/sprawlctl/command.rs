//! The command line of `sprawlctl`.

use std::process::ExitCode;

use anyhow::Context as _;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;

use crate::client::Client;
use crate::output::Format;
use crate::{
    administer, archive, bench, dead_letters, diagnose, fetch, output, publish, show, store,
    subscribe, subscriptions, tail, test, topics,
};

/// Publishes to Sprawl, subscribes, and looks at its nodes.
#[derive(Debug, Parser)]
#[command(name = "sprawlctl", version = sprawl_server::VERSION)]
struct Line {
    /// The nodes to talk to; when one cannot be reached, the next is tried.
    #[arg(
        short,
        long,
        global = true,
        value_name = "URL",
        value_delimiter = ',',
        env = "SPRAWL_NODES",
        hide_env_values = true,
        default_value = "http://127.0.0.1:9070"
    )]
    nodes: Vec<String>,
    /// In which form answers are printed.
    #[arg(long, global = true, value_enum, ignore_case = true, default_value_t = Format::Text)]
    output: Format,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Publishes messages and prints their ids
    Publish(publish::Arguments),
    /// Prints the messages of topics until it is interrupted, and acknowledges them
    Subscribe(subscribe::Arguments),
    /// Prints the messages of a partition from an offset on, without a subscription
    Fetch(fetch::Arguments),
    /// Prints the new messages of all partitions of a topic, without a subscription
    Tail(tail::Arguments),
    /// Lists the topics, or administers one
    Topics {
        #[command(subcommand)]
        command: Option<topics::Command>,
    },
    /// Lists the durable subscriptions, or administers one
    Subscriptions {
        #[command(subcommand)]
        command: Option<subscriptions::Command>,
    },
    /// Lists, redrives or purges the messages of a topic that could not be delivered
    #[command(subcommand)]
    DeadLetters(dead_letters::Command),
    /// Shows a node and its cluster
    Status,
    /// Lists the nodes of the cluster, each with its state and its role
    Nodes,
    /// Shows where each topic is, by the hash of its name
    Dht,
    /// Shows how much a node keeps in memory and on its disk
    Store {
        #[command(subcommand)]
        command: Option<store::Command>,
    },
    /// Lists the clusters that have archived anything in the object store
    Archive {
        #[command(subcommand)]
        command: Option<archive::Command>,
    },
    /// Makes topics of what another cluster has archived of them
    Restore(archive::Arguments),
    /// Changes which nodes the cluster has, and what they hold
    #[command(subcommand)]
    Cluster(administer::Command),
    /// Checks each endpoint of each node, says what is wrong and what to do
    Diagnose,
    /// Publishes at a steady rate, and says how long each message took from when it was due
    Bench(bench::Arguments),
    /// Publishes, reads back, receives and acknowledges; fails when a message is lost or altered
    Test(test::Arguments),
    /// Prints what makes a shell complete the words of this command
    Completions {
        /// The shell
        #[arg(value_enum, ignore_case = true)]
        shell: Shell,
    },
}

/// Does what the command line says. The exit code is 0 when all of it was done.
pub(crate) fn run() -> ExitCode {
    let parse = |matches| Ok((Line::from_arg_matches(&matches)?, has_patience(&matches)));
    let (line, waits_for_node) = match Line::command().try_get_matches().and_then(parse) {
        Ok(parsed) => parsed,
        Err(error) => return refuse(&error),
    };
    match carry_out(line, waits_for_node) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            output::warn(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Whether `--patience` was given, which asks to wait for a node that is not listening yet.
fn has_patience(matches: &ArgMatches) -> bool {
    matches.subcommand().is_some_and(|(_, matches)| {
        matches.ids().any(|id| id == "patience")
            && matches.value_source("patience") == Some(ValueSource::CommandLine)
    })
}

/// Hides the credentials of a URL that stands where it does not belong.
fn without_credentials(word: &str) -> String {
    match word.rsplit_once('@') {
        Some((before, host)) if before.contains(':') => {
            format!("{}***@{host}", if word.starts_with('\'') { "'" } else { "" })
        }
        Some(_) | None => word.to_owned(),
    }
}

/// Help and version are asked for; anything else is one line on standard error.
fn refuse(error: &clap::Error) -> ExitCode {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            print!("{error}");
            ExitCode::SUCCESS
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            eprintln!("sprawlctl: say what to do; try sprawlctl --help");
            ExitCode::from(2)
        }
        _ => {
            let said = error.to_string();
            let said = said.strip_prefix("error: ").unwrap_or(&said);
            let lines = said.lines().map(str::trim);
            let is_said =
                |line: &&str| !line.starts_with("Usage:") && !line.starts_with("For more");
            let lines = lines.take_while(is_said);
            let words = lines.flat_map(str::split_whitespace).map(without_credentials);
            output::warn(&format!("{}; try --help", words.collect::<Vec<_>>().join(" ")));
            ExitCode::from(2)
        }
    }
}

/// Gives whether everything succeeded.
fn carry_out(line: Line, waits_for_node: bool) -> anyhow::Result<bool> {
    if let Command::Completions { shell } = line.command {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Line::command(), "sprawlctl", &mut script);
        output::bytes(&script)?;
        return Ok(true);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let client = Client::new(&line.nodes, waits_for_node)?;
    let format = line.output;
    runtime.block_on(async {
        match line.command {
            Command::Publish(arguments) => publish::publish(client, arguments, format).await,
            Command::Subscribe(arguments) => subscribe::subscribe(client, arguments, format).await,
            Command::Fetch(arguments) => fetch::fetch(client, arguments, format).await,
            Command::Tail(arguments) => tail::tail(client, arguments, format).await,
            Command::Topics { command } => topics::topics(&client, command, format).await,
            Command::Subscriptions { command } => {
                subscriptions::subscriptions(&client, command, format).await
            }
            Command::DeadLetters(command) => {
                dead_letters::dead_letters(&client, command, format).await
            }
            Command::Status => show::status(&client, format).await,
            Command::Nodes => show::nodes(&client, format).await,
            Command::Dht => show::dht(&client, format).await,
            Command::Store { command } => store::store(&client, command, format).await,
            Command::Archive { command } => archive::archive(&client, command, format).await,
            Command::Restore(arguments) => archive::restore(&client, arguments, format).await,
            Command::Cluster(command) => administer::administer(&client, command, format).await,
            Command::Diagnose => diagnose::diagnose(&client, format).await,
            Command::Bench(arguments) => bench::bench(client, arguments, format).await,
            Command::Test(arguments) => test::test(client, arguments, format).await,
            Command::Completions { .. } => Ok(true),
        }
    })
}
