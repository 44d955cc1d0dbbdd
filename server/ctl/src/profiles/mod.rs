//! `sprawlctl profiles`: named sets of nodes and credentials, and their use by other commands.

mod file;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Subcommand};
use serde_json::{Value, json};

use crate::client::{self, Client};
use crate::credentials::{self, Credentials};
use crate::output::{self, Format, plain};
use file::{Profile, Profiles};

/// The subcommands of `profiles`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the profiles, without their tokens; the default
    List,
    /// Creates or replaces a profile with the given nodes, token and certificates
    Save {
        /// The profile
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        name: String,
    },
    /// Selects the profile for commands that name neither a profile nor nodes
    Use {
        /// The profile
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Select no profile
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Deletes a profile
    Delete {
        /// The profile
        name: String,
    },
}

/// Fills in the options from the profile `named`, or from the current one. Flags override a
/// profile, and variables override only the current one.
pub(crate) fn apply(
    named: Option<&str>,
    matches: &ArgMatches,
    nodes: &mut Vec<String>,
    credentials: &mut Credentials,
) -> anyhow::Result<()> {
    let is_given = |id: &str| match matches.value_source(id) {
        Some(ValueSource::CommandLine) => true,
        Some(ValueSource::EnvVariable) => {
            named.is_none() && matches.get_raw(id).into_iter().flatten().any(|it| !it.is_empty())
        }
        Some(_) | None => false,
    };
    // Other nodes must not receive the current profile's token.
    if named.is_none() && matches.value_source("nodes") != Some(ValueSource::DefaultValue) {
        return Ok(());
    }
    let all = Profiles::load()?;
    let Some(name) = named.or(all.current.as_deref()) else { return Ok(()) };
    let profile = all.get(name)?.clone();
    let has_empty_token = profile.token.as_ref().is_some_and(|token| token.trim().is_empty());
    anyhow::ensure!(
        !has_empty_token,
        "the token of profile {name} is empty; save the profile again"
    );
    if !is_given("nodes") {
        *nodes = profile.nodes;
    }
    if !is_given("bearer_token") && profile.token.is_some() {
        credentials.bearer_token = profile.token;
    }
    let resolve = |path: Option<PathBuf>| path.map(|path| file::resolve(&path).into_os_string());
    if !is_given("trusted_ca_path") && profile.ca_cert.is_some() {
        credentials.trusted_ca_path = resolve(profile.ca_cert);
    }
    if !is_given("client_cert_path") && profile.cert.is_some() {
        credentials.client_cert_path = resolve(profile.cert);
        if !is_given("client_key_path") {
            credentials.client_key_path = resolve(profile.key);
        }
    }
    Ok(())
}

/// Runs a subcommand of `profiles`. It contacts no node.
pub(crate) fn run(
    command: Option<Command>,
    nodes: &[String],
    credentials: &Credentials,
    format: Format,
) -> anyhow::Result<bool> {
    let mut all = Profiles::load()?;
    let (result, text) = match command.unwrap_or(Command::List) {
        Command::List => return list(&all, format).map(|()| true),
        Command::Save { name } => {
            let profile = capture(nodes, credentials)?;
            let result = describe(&all, &name, &profile);
            let token = if profile.token.is_some() { "with" } else { "without" };
            let text =
                format!("saved profile {name} for {}, {token} a token", plain(&result["nodes"]));
            all.profiles.insert(name, profile);
            (result, text)
        }
        Command::Use { name: Some(name), none: false } => {
            all.get(&name)?;
            all.current = Some(name.clone());
            (json!({"current": name}), format!("using profile {name}"))
        }
        Command::Use { .. } => {
            all.current = None;
            (json!({"current": null}), "using no profile".to_owned())
        }
        Command::Delete { name } => {
            all.get(&name)?;
            all.profiles.remove(&name);
            all.current.take_if(|current| *current == name);
            (json!({"name": name, "deleted": true}), format!("deleted profile {name}"))
        }
    };
    all.save()?;
    output::result(&result, &text, format).map(|()| true)
}

/// Makes a profile that works from any directory. Fails if a URL or a certificate is unusable.
fn capture(nodes: &[String], given: &Credentials) -> anyhow::Result<Profile> {
    Client::new(nodes, false, given)?;
    let absolute =
        |path: Option<&OsString>| credentials::path(path).map(std::path::absolute).transpose();
    Ok(Profile {
        nodes: nodes.to_vec(),
        token: given.token().map(str::to_owned),
        ca_cert: absolute(given.trusted_ca_path.as_ref())?,
        cert: absolute(given.client_cert_path.as_ref())?,
        key: absolute(given.client_key_path.as_ref())?,
    })
}

fn describe(all: &Profiles, name: &str, profile: &Profile) -> Value {
    let has_tls = profile.ca_cert.is_some() || profile.cert.is_some();
    let nodes = profile.nodes.iter().map(|it| client::public_name(&client::node_url(it, has_tls)));
    let [ca_cert, cert, key] = [&profile.ca_cert, &profile.cert, &profile.key]
        .map(|path| path.as_ref().map(|path| path.display().to_string()));
    json!({
        "name": name,
        "current": all.current.as_deref() == Some(name),
        "nodes": nodes.collect::<Vec<_>>(),
        "has_token": profile.token.is_some(),
        "ca_cert": ca_cert,
        "cert": cert,
        "key": key,
    })
}

fn list(all: &Profiles, format: Format) -> anyhow::Result<()> {
    let profiles: Vec<Value> =
        all.profiles.iter().map(|(name, profile)| describe(all, name, profile)).collect();
    if format == Format::Json {
        return output::line(&json!({"profiles": profiles}).to_string());
    }
    let fields = ["name", "current", "nodes", "has_token", "ca_cert", "cert"];
    let mut rows = vec![fields.map(|field| field.replace('_', " ").to_uppercase()).to_vec()];
    rows.extend(profiles.iter().map(|it| fields.map(|field| plain(&it[field])).to_vec()));
    output::table(&rows)
}
