//! `sprawlctl schemas`: manages the subjects, versions and compatibility levels of the registry.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{Client, RequestError};
use crate::deletion::{Consent, announce};
use crate::output::{self, Format, plain, row};
use crate::{input_file, models, show, url_path};

/// The subcommands of `schemas`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the subjects; the default
    #[command(alias = "list")]
    Subjects,
    /// Lists the version numbers of a subject
    Versions(Subject),
    /// Shows one version of a subject, with its schema
    Show {
        #[command(flatten)]
        subject: Subject,
        /// The version; defaults to the latest
        #[arg(long)]
        version: Option<u32>,
    },
    /// Adds a schema to a subject, unless it has it already, and prints the schema's id
    Register(Candidate),
    /// Checks a schema against a subject's versions without adding it; fails if it is incompatible
    Check(Candidate),
    /// Shows or sets the compatibility level of a subject, or the default level
    Compatibility {
        /// The subject; defaults to the whole registry
        #[arg(value_parser = url_path::segment)]
        subject: Option<String>,
        /// The new level: backward, forward or full, each also with _transitive; none; or default
        /// to remove a subject's own level
        #[arg(long, value_name = "LEVEL")]
        set: Option<String>,
    },
    /// Deletes a subject or one version; messages can still be decoded
    Delete {
        #[command(flatten)]
        subject: Subject,
        /// Delete only this version
        #[arg(long)]
        version: Option<u32>,
        /// Also remove the schemas, so that their messages can no longer be decoded
        #[arg(long)]
        permanent: bool,
        #[command(flatten)]
        consent: Consent,
    },
}

/// The subject that a command works on.
#[derive(Debug, Args)]
pub(crate) struct Subject {
    /// The subject, such as orders-value
    #[arg(value_name = "SUBJECT", value_parser = url_path::segment)]
    name: String,
}

/// A schema to register or check.
#[derive(Debug, Args)]
pub(crate) struct Candidate {
    #[command(flatten)]
    subject: Subject,
    /// The file with the schema; - is standard input
    file: PathBuf,
    #[command(flatten)]
    encoding: input_file::EncodingOption,
    /// The format; by default, the file's content shows it, or else .avsc, .json or .proto
    #[arg(long = "type", value_name = "TYPE", ignore_case = true)]
    #[arg(value_parser = ["avro", "json", "protobuf"])]
    kind: Option<String>,
    /// A registered schema that this one refers to by NAME; repeat the flag for more
    #[arg(long = "reference", value_name = "NAME=SUBJECT:VERSION", value_parser = reference)]
    references: Vec<Value>,
}

/// Runs a subcommand of `schemas`.
pub(crate) async fn schemas(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    match command.unwrap_or(Command::Subjects) {
        Command::Subjects => show::one(client, "/registry/subjects", list, format).await,
        Command::Versions(subject) => {
            show::one(client, &subject.path(&["versions"], None), list, format).await
        }
        Command::Show { subject, version } => {
            let version = version.map_or_else(|| "latest".to_owned(), |one| one.to_string());
            show::one(client, &subject.path(&["versions", &version], None), describe, format).await
        }
        Command::Register(candidate) => {
            let path = candidate.subject.path(&["versions"], None);
            let response = send(client, Method::POST, &path, Some(&candidate.body()?)).await?;
            let id = plain(&models::SchemaId::read(&response).id);
            let subject = &candidate.subject.name;
            output::result(&response, &format!("registered schema {id} under {subject}"), format)?;
            Ok(true)
        }
        Command::Check(candidate) => check(client, &candidate, format).await,
        Command::Compatibility { subject, set } => {
            compatibility(client, subject, set, format).await
        }
        Command::Delete { subject, version, permanent, consent } => {
            let only = version.map(|number| format!("&version={number}")).unwrap_or_default();
            let report = subject.path(&["consequences"], None);
            let report = format!("{report}?permanent={permanent}{only}");
            if announce(client, &report, &subject.path(&["versions"], Some("deleted"))).await {
                consent.ask()?;
            }
            delete(client, &subject, version, permanent, format).await
        }
    }
}

impl Subject {
    /// Builds a path below the subject, with a parameter that is set to true.
    fn path(&self, below: &[&str], flag: Option<&str>) -> String {
        let segments = [&["registry", "subjects", self.name.as_str()], below].concat();
        url_path::build(&segments, flag.map(|name| (name, Some("true"))).as_slice())
    }
}

impl Candidate {
    fn body(&self) -> anyhow::Result<Value> {
        let extension = self.file.extension().and_then(|extension| extension.to_str());
        let extension = extension.map(str::to_ascii_lowercase);
        let schema = self.encoding.read(&self.file)?;
        let kind = match (self.kind.as_deref().or(recognize(&schema)), extension.as_deref()) {
            (Some(kind), _) => kind,
            (None, Some("avsc")) => "avro",
            (None, Some("json")) => "json",
            (None, Some("proto")) => "protobuf",
            (None, _) => {
                bail!("the file shows no format; add --type avro, json or protobuf")
            }
        };
        let kind = kind.to_ascii_uppercase();
        Ok(json!({"schema": schema, "schemaType": kind, "references": self.references}))
    }
}

/// Returns the format of a schema, unless its text fits several, as `{"type":"string"}` does.
fn recognize(schema: &str) -> Option<&'static str> {
    if let Ok(json) = serde_json::from_str::<Value>(schema) {
        return recognize_json(&json);
    }
    let declares = |line: &str| {
        let keyword = line.trim_start().split([' ', '\t', '=']).next();
        matches!(keyword, Some("syntax" | "edition" | "message"))
    };
    schema.lines().any(declares).then_some("protobuf")
}

fn recognize_json(schema: &Value) -> Option<&'static str> {
    let has_any = |names: &[&str]| names.iter().any(|name| schema.get(*name).is_some());
    match schema["type"].as_str() {
        Some(
            "record" | "enum" | "fixed" | "map" | "int" | "long" | "float" | "double" | "bytes",
        ) => Some("avro"),
        Some("object" | "integer" | "number") => Some("json"),
        _ if has_any(&["$schema", "$ref", "properties", "allOf", "anyOf", "oneOf"]) => Some("json"),
        // A record whose type is misspelled should get the errors of Avro.
        _ if schema["fields"].is_array() => Some("avro"),
        // A list of items is a union in Avro, and a tuple in JSON Schema.
        Some("array") if !schema["items"].is_array() => recognize_json(&schema["items"]),
        _ => (schema.is_string() || schema.is_array()).then_some("avro"),
    }
}

fn reference(text: &str) -> Result<Value, &'static str> {
    let parse = || {
        let (name, target) = text.split_once('=')?;
        let (subject, version) = target.rsplit_once(':')?;
        Some(json!({"name": name, "subject": subject, "version": version.parse::<u32>().ok()?}))
    };
    parse().ok_or("expected NAME=SUBJECT:VERSION, such as money.proto=money:1")
}

async fn send(
    client: &Client,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Result<Value, RequestError> {
    client.retrying().request(method, path, body, Duration::ZERO).await
}

/// Prints the items of an array, one per line.
fn list(items: &Value) -> anyhow::Result<()> {
    let mut items = items.as_array().into_iter().flatten();
    items.try_for_each(|item| output::line(&output::cell(&plain(item))))
}

fn describe(version: &Value) -> anyhow::Result<()> {
    let version = models::SchemaVersion::read(version);
    // The registry leaves out the type of an Avro schema.
    let kind = version.schema_type.as_deref().unwrap_or("AVRO");
    let mut rows = vec![
        row!["subject", version.subject],
        row!["version", version.version],
        row!["id", version.id],
        row!["type", kind],
    ];
    for reference in &version.references {
        let name = plain(&reference.name);
        let subject = plain(&reference.subject);
        let number = plain(&reference.version);
        rows.push(row!["reference", format!("{name}={subject}:{number}")]);
    }
    output::table(&rows)?;
    output::line(&format!("\n{}", plain(&version.schema).trim_end()))
}

async fn check(client: &Client, candidate: &Candidate, format: Format) -> anyhow::Result<bool> {
    let segments = ["registry", "compatibility", "subjects", &candidate.subject.name, "versions"];
    let path = url_path::build(&segments, &[("verbose", Some("true"))]);
    let response = send(client, Method::POST, &path, Some(&candidate.body()?)).await?;
    let models::Compatibility { is_compatible, messages } = models::Compatibility::read(&response);
    let summary = if is_compatible { "compatible" } else { "incompatible" };
    let reasons: String = messages.iter().map(|why| format!("\n  {}", output::cell(why))).collect();
    output::result(&response, &format!("{summary}{reasons}"), format)?;
    Ok(is_compatible)
}

async fn compatibility(
    client: &Client,
    subject: Option<String>,
    level: Option<String>,
    format: Format,
) -> anyhow::Result<bool> {
    let segments: Vec<&str> =
        ["registry", "config"].into_iter().chain(subject.as_deref()).collect();
    let path = url_path::build(&segments, &[]);
    let level = level.map(|level| level.to_ascii_uppercase().replace('-', "_"));
    if level.as_deref() == Some("DEFAULT") {
        ignore_missing(send(client, Method::DELETE, &path, None).await)?;
    } else if let Some(level) = level {
        send(client, Method::PUT, &path, Some(&json!({"compatibility": level}))).await?;
    }
    let fallback = subject.is_some().then_some("true");
    let path = url_path::build(&segments, &[("defaultToGlobal", fallback)]);
    let response = send(client, Method::GET, &path, None).await?;
    let config = models::RegistryConfig::read(&response);
    output::result(&response, &plain(&config.compatibility_level), format)?;
    Ok(true)
}

async fn delete(
    client: &Client,
    subject: &Subject,
    version: Option<u32>,
    permanent: bool,
    format: Format,
) -> anyhow::Result<bool> {
    let version = version.map(|version| version.to_string());
    let below = version.as_deref().map_or(Vec::new(), |version| vec!["versions", version]);
    if permanent {
        // The registry only removes what is already marked as deleted.
        ignore_missing(send(client, Method::DELETE, &subject.path(&below, None), None).await)?;
    }
    let part = version.as_ref().map(|version| format!("version {version} of "));
    let done = format!("deleted {}subject {}", part.unwrap_or_default(), subject.name);
    let path = subject.path(&below, permanent.then_some("permanent"));
    show::delete(client, &path, &done, format).await
}

fn ignore_missing(result: Result<Value, RequestError>) -> Result<(), RequestError> {
    match result {
        Ok(_) | Err(RequestError::NotFound(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_is_recognized_only_if_it_is_certain() {
        for (schema, expected) in [
            (r#"{"type":"record","name":"A","fields":[]}"#, Some("avro")),
            (r#"{"type":"Record","name":"A","fields":[]}"#, Some("avro")),
            (r#"["null","string"]"#, Some("avro")),
            (r#"{"type":"array","items":"long"}"#, Some("avro")),
            (r#"{"type":"array","items":{"type":"object"}}"#, Some("json")),
            (r#"{"properties":{"type":{}}}"#, Some("json")),
            ("// An order.\nsyntax=\"proto3\";", Some("protobuf")),
            (r#"{"type":"string"}"#, None),
            (r#"{"type":"array"}"#, None),
            ("{\n\"message\": ", None),
        ] {
            assert_eq!(recognize(schema), expected, "{schema}");
        }
    }
}
