//! `sprawlctl functions`: lists, creates, shows and deletes the WebAssembly functions of SQL.

use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Value, json};
use sprawl_core::ids::TopicName;

use crate::client::Client;
use crate::output::{self, Format, row};
use crate::{input_file, models, show};

/// The types of parameters and results.
const TYPES: [&str; 4] = ["int", "float", "text", "bool"];
/// The first bytes of a module in the binary format.
const WASM_MAGIC: &[u8] = b"\0asm";

/// The subcommands of `functions`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the functions; the default
    List,
    /// Shows a function
    Show {
        /// The function
        name: TopicName,
    },
    /// Creates a function from a WebAssembly module, or replaces one that no job uses
    Create(Definition),
    /// Deletes a function that no job uses
    Delete {
        /// The function
        name: TopicName,
    },
}

/// The arguments of `functions create`.
#[derive(Debug, Args)]
pub(crate) struct Definition {
    /// The name of the function in SQL
    name: TopicName,
    /// The module, in the binary or the text format; - is standard input
    file: PathBuf,
    /// The types of the parameters, separated by commas
    #[arg(long, value_name = "TYPES", value_delimiter = ',', value_parser = TYPES)]
    parameters: Vec<String>,
    /// The type of the result
    #[arg(long, value_name = "TYPE", value_parser = TYPES)]
    returns: String,
    /// The function that the module exports; defaults to the name
    #[arg(long, value_name = "NAME")]
    export: Option<String>,
}

/// Runs a subcommand of `functions`.
pub(crate) async fn functions(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    match command.unwrap_or(Command::List) {
        Command::List => show::one(client, "/functions", list, format).await,
        Command::Show { name } => {
            show::one(client, &format!("/functions/{name}"), describe, format).await
        }
        Command::Create(definition) => create(client, definition, format).await,
        Command::Delete { name } => {
            let done = format!("deleted function {name}");
            show::delete(client, &format!("/functions/{name}"), &done, format).await
        }
    }
}

fn list(response: &Value) -> anyhow::Result<()> {
    let titles = ["FUNCTION", "PARAMETERS", "RETURNS", "BYTES", "CREATED"];
    show::table(&models::FunctionList::read(response).functions, &titles, |function| {
        row![
            function.name,
            function.parameters,
            function.returns,
            function.bytes,
            function.created_at
        ]
    })
}

fn describe(function: &Value) -> anyhow::Result<()> {
    let function = models::Function::read(function);
    output::table(&[
        row!["name", function.name],
        row!["parameters", function.parameters],
        row!["returns", function.returns],
        row!["bytes", function.bytes],
        row!["created_at", function.created_at],
    ])
}

async fn create(client: &Client, definition: Definition, format: Format) -> anyhow::Result<bool> {
    let Definition { name, file, parameters, returns, export } = definition;
    let mut body = json!({"parameters": parameters, "returns": returns});
    if let Some(export) = export {
        body["export"] = export.into();
    }
    let module = input_file::bytes(&file)?;
    if module.starts_with(WASM_MAGIC) {
        body["wasm_base64"] = STANDARD.encode(module).into();
    } else {
        body["wat"] = input_file::to_text(&file, &module)?.into();
    }
    let node = client.retrying();
    let path = format!("/functions/{name}");
    let response = node.request(Method::PUT, &path, Some(&body), Duration::ZERO).await?;
    output::result(&response, &format!("created function {name}"), format)?;
    Ok(true)
}
