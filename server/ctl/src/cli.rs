//! Defines the command line of `sprawlctl`, and dispatches to the subcommands.

use std::io::{self, Write as _};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;

use crate::auth::{self, acls, roles, tokens, users};
use crate::client::Client;
use crate::credentials::{self, Credentials};
use crate::output::Format;
use crate::{
    ai, archive, bench, cluster_admin, connectors, dead_letters, diagnose, fetch, functions,
    groups, help, jobs, offsets, output, owners, profiles, publish, schemas, show, spellings, sql,
    store, subscribe, subscriptions, support_bundle, tail, test, top, topics,
};

/// Command-line client for Sprawl: publish, subscribe and administer a cluster.
#[derive(Debug, Parser)]
#[command(name = "sprawlctl", version)]
struct Cli {
    /// The nodes to connect to; if one is unreachable, the next is tried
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
    /// The profile with the nodes and credentials [default: that of `profiles use`]
    #[arg(long, global = true, value_name = "NAME", env = "SPRAWL_PROFILE")]
    #[arg(hide_env_values = true)]
    profile: Option<String>,
    /// The output format
    #[arg(short, long, global = true)]
    #[arg(value_enum, ignore_case = true, default_value_t = Format::Text)]
    output: Format,
    #[command(flatten)]
    credentials: Credentials,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Publishes messages and prints their ids
    #[command(alias = "pub", arg = credentials::renamed_key_option())]
    Publish(publish::Arguments),
    /// Prints and acknowledges the messages of topics until interrupted
    #[command(alias = "sub")]
    Subscribe(subscribe::Arguments),
    /// Prints the messages of a partition, starting at an offset, without a subscription
    Fetch(fetch::Arguments),
    /// Prints the new or the last messages of a topic, without a subscription
    Tail(tail::Arguments),
    /// Lists and manages topics
    Topics {
        #[command(subcommand)]
        command: Option<topics::Command>,
    },
    /// Lists the topics
    Ls,
    /// Lists and manages durable subscriptions
    Subscriptions {
        #[command(subcommand)]
        command: Option<subscriptions::Command>,
    },
    /// Lists and manages consumer groups
    Groups {
        #[command(subcommand)]
        command: Option<groups::Command>,
    },
    /// Shows the offsets and lag of consumer groups, and commits or resets offsets
    Offsets(offsets::Arguments),
    /// Lists, redrives or purges a topic's undeliverable messages
    #[command(subcommand)]
    DeadLetters(dead_letters::Command),
    /// Lists and closes the connections of clients
    Clients {
        #[command(subcommand)]
        command: Option<crate::clients::Command>,
    },
    /// Lists and deletes MQTT sessions and retained messages
    #[command(subcommand)]
    Mqtt(crate::mqtt::Command),
    /// Runs SQL statements, or opens a SQL shell
    Sql(sql::Arguments),
    /// Lists and manages SQL jobs, and looks up the rows of tables
    Jobs {
        #[command(subcommand)]
        command: Option<jobs::Command>,
    },
    /// Lists and manages the WebAssembly functions that SQL can call
    Functions {
        #[command(subcommand)]
        command: Option<functions::Command>,
    },
    /// Lists the owners of jobs, connectors and mirrors, and takes over their ownership
    Owners {
        #[command(subcommand)]
        command: Option<owners::Command>,
    },
    /// Lists and manages connectors to webhooks, PostgreSQL and S3
    Connectors {
        #[command(subcommand)]
        command: Option<connectors::Command>,
    },
    /// Lists and manages the subjects of the schema registry
    Schemas {
        #[command(subcommand)]
        command: Option<schemas::Command>,
    },
    /// Lists and manages quotas
    Quotas {
        #[command(subcommand)]
        command: Option<crate::quotas::Command>,
    },
    /// Shows your identity, logs in or out, or changes your password
    Auth {
        #[command(subcommand)]
        command: Option<auth::Command>,
    },
    /// Lists and manages API tokens and sessions
    Tokens {
        #[command(subcommand)]
        command: Option<tokens::Command>,
    },
    /// Lists and manages local users
    Users {
        #[command(subcommand)]
        command: Option<users::Command>,
    },
    /// Lists and manages roles
    Roles {
        #[command(subcommand)]
        command: Option<roles::Command>,
    },
    /// Lists the Kafka ACLs
    #[command(alias = "acl")]
    Acls {
        #[command(subcommand)]
        command: Option<acls::Command>,
    },
    /// Runs a throwaway cluster on this machine, optionally with faults or for one command
    Sandbox(crate::sandbox::Arguments),
    /// Shows the status of a node and its cluster
    Status,
    /// Lists the nodes of the cluster with their state and role
    Nodes,
    /// Shows which nodes hold each topic, by the hash of the topic name
    Dht,
    /// Shows a node's storage use by tier, or compacts, verifies or salvages its disk
    Store {
        #[command(subcommand)]
        command: Option<store::Command>,
    },
    /// Shows or rotates a node's keys for encryption at rest, or generates a root key
    Encryption {
        #[command(subcommand)]
        command: Option<crate::encryption::Command>,
    },
    /// Lists, verifies or adopts the archives in the object store
    Archive {
        #[command(subcommand)]
        command: Option<archive::Command>,
    },
    /// Copies topics from another cluster, and fails over to the copies
    Mirror {
        #[command(subcommand)]
        command: Option<crate::mirror::Command>,
    },
    /// Makes a backup of the whole cluster, or manages backups and their schedules
    Backup(crate::backup::Arguments),
    /// Lists and manages backups and their schedules
    Backups {
        #[command(subcommand)]
        command: Option<crate::backup::Command>,
    },
    /// Restores a cluster or some topics from a backup or an archive
    Restore(archive::Arguments),
    /// Removes nodes, rebalances partitions, or recovers from the loss of a quorum
    #[command(subcommand)]
    Cluster(cluster_admin::Command),
    /// Shows forecasts, anomalies and scaling advice, or runs the models over a file
    Ai {
        #[command(subcommand)]
        command: Option<ai::Command>,
    },
    /// Shows the newest events of the audit log
    Audit(crate::audit::Arguments),
    /// Shows the load of nodes, topics and subscriptions, live
    Top(top::Arguments),
    /// Checks the endpoints of each node, and reports problems with advice
    Diagnose,
    /// Lists what will cause harm unless you act, with causes and remedies
    Warnings,
    /// Shows a node's memory limit, and its use by part
    Memory,
    /// Publishes at a fixed rate and reports throughput and latency
    Bench(bench::Arguments),
    /// Runs an end-to-end check; fails if a message is lost, duplicated or altered
    Test(test::Arguments),
    /// Creates the certificates, keys and configuration of a secure cluster
    #[command(subcommand)]
    Security(crate::security::Command),
    /// Creates, rotates, lists and removes the keys of end-to-end encryption
    #[command(subcommand)]
    Keyring(crate::keyring::Command),
    /// Writes the state of the cluster to a file, without secrets or messages
    SupportBundle(support_bundle::Arguments),
    /// Lists, saves and selects named sets of nodes and credentials
    Profiles {
        #[command(subcommand)]
        command: Option<profiles::Command>,
    },
    /// Prints the version of this program; `status` shows that of a node
    Version,
    /// Prints a shell completion script
    Completions {
        /// The shell to generate the script for
        #[arg(value_enum, ignore_case = true)]
        shell: Shell,
    },
}

/// Parses and runs the command line. Exits with 0 on success, 1 on failure and 2 on a usage error.
pub fn run(version: &'static str) -> ExitCode {
    let (line, matches) = match parse(version) {
        Ok(parsed) => parsed,
        Err(error) => return report_parse_error(&error),
    };
    let result = if let Command::Sandbox(arguments) = &line.command {
        if matches.value_source("nodes") == Some(ValueSource::CommandLine) {
            output::warn("a sandbox starts its own nodes; give their number with --size");
            return ExitCode::from(2);
        }
        crate::sandbox::run(arguments, line.output)
    } else {
        let code = |succeeded| if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE };
        execute(line, &matches, version).map(code)
    };
    result.unwrap_or_else(|error| {
        output::warn(&format!("{error:#}"));
        ExitCode::FAILURE
    })
}

/// Returns the command tree with all its spellings. See [`spellings::with_positional_topic`].
fn program(topics: &[&'static str]) -> clap::Command {
    help::grouped(spellings::with_positional_topic(spellings::with_aliases(Cli::command()), topics))
}

fn parse(version: &'static str) -> Result<(Cli, ArgMatches), clap::Error> {
    let mut matches = program(&[]).version(version).try_get_matches()?;
    let topics = spellings::positional_topics(&matches);
    if !topics.is_empty() {
        matches = program(&topics).try_get_matches()?;
    }
    let mut line = Cli::from_arg_matches(&matches)?;
    let has_default_node = matches.value_source("nodes") == Some(ValueSource::DefaultValue);
    if has_default_node && line.credentials.implies_tls() {
        line.nodes.iter_mut().for_each(|url| *url = url.replacen("http:", "https:", 1));
    }
    Ok((line, matches))
}

/// Whether `--patience` was given, which asks to wait for a node that is not listening yet.
fn has_patience(matches: &ArgMatches) -> bool {
    matches.subcommand().is_some_and(|(_, matches)| {
        matches.ids().any(|id| id == "patience")
            && matches.value_source("patience") == Some(ValueSource::CommandLine)
    })
}

/// Masks the credentials of a URL that a usage error quotes.
fn without_credentials(word: &str) -> String {
    match word.rsplit_once('@') {
        Some((before, host)) if before.contains(':') => {
            format!("{}***@{host}", if word.starts_with('\'') { "'" } else { "" })
        }
        Some(_) | None => word.to_owned(),
    }
}

/// Prints requested help or the version on standard output, and a usage error as one line on
/// standard error.
fn report_parse_error(error: &clap::Error) -> ExitCode {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // A reader such as `head` may close the pipe early, which is not an error.
            match write!(io::stdout(), "{error}") {
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => ExitCode::FAILURE,
                Ok(()) | Err(_) => ExitCode::SUCCESS,
            }
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            eprintln!("sprawlctl: a subcommand is required; try sprawlctl --help");
            ExitCode::from(2)
        }
        _ => {
            let message = error.to_string();
            let message = message.strip_prefix("error: ").unwrap_or(&message);
            let lines = message.lines().map(str::trim);
            let is_message =
                |line: &&str| !line.starts_with("Usage:") && !line.starts_with("For more");
            let lines = lines.take_while(is_message);
            let words = lines.flat_map(str::split_whitespace).map(without_credentials);
            let text = words.collect::<Vec<_>>().join(" ").replace(" tip: ", "; tip: ");
            output::warn(&format!("{text}; try --help"));
            ExitCode::from(2)
        }
    }
}

/// Runs the subcommand. Returns whether it succeeded completely.
fn execute(mut line: Cli, matches: &ArgMatches, version: &str) -> anyhow::Result<bool> {
    if let Command::Version = line.command {
        let (number, commit) = version.split_once(' ').unwrap_or((version, ""));
        let commit = commit.trim_matches(['(', ')']);
        let result = serde_json::json!({"version": number, "commit": commit});
        return output::result(&result, &format!("sprawlctl {version}"), line.output)
            .map(|()| true);
    }
    if let Command::Completions { shell } = line.command {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut program(&[]), "sprawlctl", &mut script);
        output::bytes(&script)?;
        return Ok(true);
    }
    // These commands write the files that the credentials may already name.
    if let Command::Security(command) = line.command {
        return crate::security::run(command, line.output);
    }
    if let Command::Keyring(command) = line.command {
        return crate::keyring::run(command, line.output);
    }
    line.credentials.check_none_is_empty()?;
    let profile = line.profile.as_deref().filter(|name| !name.is_empty());
    // A saved profile inherits from another only on request, and not from the shell's.
    let is_explicit = matches.value_source("profile") == Some(ValueSource::CommandLine);
    if is_explicit || !matches!(line.command, Command::Profiles { .. }) {
        profiles::apply(profile, matches, &mut line.nodes, &mut line.credentials)?;
    }
    if let Command::Profiles { command } = line.command {
        return profiles::run(command, &line.nodes, &line.credentials, line.output);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let client = Client::new(&line.nodes, has_patience(matches), &line.credentials)?;
    runtime.block_on(dispatch(client, line.command, line.output))
}

/// Runs a subcommand that contacts a node.
async fn dispatch(client: Client, command: Command, format: Format) -> anyhow::Result<bool> {
    match command {
        Command::Publish(arguments) => publish::publish(client, arguments, format).await,
        Command::Subscribe(arguments) => subscribe::subscribe(client, arguments, format).await,
        Command::Fetch(arguments) => fetch::fetch(client, arguments, format).await,
        Command::Tail(arguments) => tail::tail(client, arguments, format).await,
        Command::Topics { command } => topics::topics(&client, command, format).await,
        Command::Ls => show::topics(&client, format).await,
        Command::Subscriptions { command } => {
            subscriptions::subscriptions(&client, command, format).await
        }
        Command::Groups { command } => groups::groups(&client, command, format).await,
        Command::Offsets(arguments) => offsets::offsets(&client, arguments, format).await,
        Command::DeadLetters(command) => dead_letters::dead_letters(&client, command, format).await,
        Command::Clients { command } => crate::clients::clients(&client, command, format).await,
        Command::Mqtt(command) => crate::mqtt::mqtt(&client, command, format).await,
        Command::Sql(arguments) => sql::sql(&client, arguments, format).await,
        Command::Jobs { command } => jobs::jobs(&client, command, format).await,
        Command::Functions { command } => functions::functions(&client, command, format).await,
        Command::Owners { command } => owners::owners(&client, command, format).await,
        Command::Connectors { command } => connectors::connectors(&client, command, format).await,
        Command::Schemas { command } => schemas::schemas(&client, command, format).await,
        Command::Quotas { command } => crate::quotas::quotas(&client, command, format).await,
        Command::Auth { command } => auth::auth(&client, command, format).await,
        Command::Tokens { command } => tokens::tokens(&client, command, format).await,
        Command::Users { command } => users::users(&client, command, format).await,
        Command::Roles { command } => roles::roles(&client, command, format).await,
        Command::Acls { command } => acls::acls(&client, command, format).await,
        Command::Status => show::status(&client, format).await,
        Command::Nodes => show::nodes(&client, format).await,
        Command::Dht => show::dht(&client, format).await,
        Command::Store { command } => store::store(&client, command, format).await,
        Command::Encryption { command } => crate::encryption::run(&client, command, format).await,
        Command::Archive { command } => archive::archive(&client, command, format).await,
        Command::Mirror { command } => crate::mirror::mirror(&client, command, format).await,
        Command::Backup(arguments) => crate::backup::run(&client, arguments, format).await,
        Command::Restore(arguments) => archive::restore(&client, arguments, format).await,
        Command::Cluster(command) => cluster_admin::run(&client, command, format).await,
        Command::Ai { command } => ai::ai(&client, command, format).await,
        Command::Audit(arguments) => crate::audit::audit(&client, arguments, format).await,
        Command::Top(arguments) => top::top(&client, arguments, format).await,
        Command::Diagnose => diagnose::diagnose(&client, format).await,
        Command::Warnings => crate::warnings::warnings(&client, format).await,
        Command::Memory => crate::memory::memory(&client, format).await,
        Command::Bench(arguments) => bench::bench(client, arguments, format).await,
        Command::Test(arguments) => test::test(client, arguments, format).await,
        Command::Backups { command } => {
            crate::backup::run(&client, crate::backup::Arguments::of_plural(command), format).await
        }
        Command::SupportBundle(arguments) => support_bundle::run(&client, arguments, format).await,
        Command::Completions { .. }
        | Command::Version
        | Command::Profiles { .. }
        | Command::Sandbox(_)
        | Command::Security(_)
        | Command::Keyring(_) => Ok(true),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn added_spellings_collide_with_nothing() {
        super::program(&[]).debug_assert();
    }
}
