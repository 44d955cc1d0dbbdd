//! `sprawlctl tokens`: lists, shows, creates, updates, rotates and revokes tokens.

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Map, Value, json};
use sprawl_core::cluster::access::AccessName;

use super::edit::RoleChanges;
use super::{describe, given_list, report, send};
use crate::client::Client;
use crate::deletion::Consent;
use crate::output::{Format, plain, row};
use crate::{models, show, values};

const PATH: &str = "/auth/tokens";

/// The subcommands of `tokens`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the API tokens and sessions; the default
    List,
    /// Shows a token, without its secret
    #[command(alias = "describe")]
    Show {
        /// The name or id of the token
        name: AccessName,
    },
    /// Creates an API token and prints it; it cannot be shown again
    Create {
        /// The name of the token
        name: AccessName,
        /// Free text for operators
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// A role; repeat the flag for more
        #[arg(long = "role", value_name = "ROLE", value_delimiter = ',')]
        roles: Vec<String>,
        #[command(flatten)]
        expiry: TokenExpiry,
    },
    /// Changes the roles or the expiry of an API token
    Update {
        /// The name or id of the token
        name: AccessName,
        #[command(flatten)]
        roles: RoleChanges,
        #[command(flatten)]
        expiry: TokenExpiry,
    },
    /// Gives an API token a new secret and prints it; the principal and the roles stay
    Rotate {
        /// The name or id of the token
        name: AccessName,
        /// Keep the old secret valid for this long; 0 revokes all old secrets [default: 24h]
        #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
        overlap: Option<Value>,
        #[command(flatten)]
        expiry: TokenExpiry,
    },
    /// Revokes the secrets that rotations of an API token have replaced
    EndOverlap {
        /// The name or id of the token
        name: AccessName,
    },
    /// Revokes an API token or a session
    #[command(visible_alias = "revoke")]
    Delete {
        /// The name or id of the token
        name: AccessName,
        #[command(flatten)]
        consent: Consent,
    },
}

/// The end of a token's validity.
#[derive(Debug, Args)]
pub(crate) struct TokenExpiry {
    /// The lifetime from now, or never
    #[arg(long, value_name = "DURATION", value_parser = values::seconds_or_none)]
    expires_in: Option<Value>,
    /// The time of expiry in RFC 3339, or never
    #[arg(long, value_name = "TIME", value_parser = values::text_or_none)]
    #[arg(conflicts_with = "expires_in")]
    expires_at: Option<Value>,
}

impl TokenExpiry {
    fn fields(self) -> Map<String, Value> {
        values::object([("expires_in", self.expires_in), ("expires_at", self.expires_at)])
    }
}

/// Runs a subcommand of `tokens`.
pub(crate) async fn tokens(
    client: &Client,
    command: Option<Command>,
    format: Format,
) -> anyhow::Result<bool> {
    match command.unwrap_or(Command::List) {
        Command::List => show::one(client, PATH, list, format).await,
        Command::Show { name } => describe(&client.get(&format!("{PATH}/{name}")).await?, format),
        Command::Create { name, description, roles, expiry } => {
            let mut fields = expiry.fields();
            let description = description.map(Value::from);
            fields.extend(values::object([
                ("name", Some(json!(name))),
                ("description", description),
                ("roles", given_list(roles)),
            ]));
            let token = send(client, Method::POST, PATH, Some(fields.into())).await?;
            report(&token, &plain(&models::Token::read(&token).token), format)
        }
        Command::Update { name, roles, expiry } => {
            let token = roles.send(client, &format!("{PATH}/{name}"), expiry.fields()).await?;
            report(&token, &format!("updated token {name}"), format)
        }
        Command::Rotate { name, overlap, expiry } => {
            // A request that arrives late must not replace the secret of a later attempt.
            let current = client.get(&format!("{PATH}/{name}")).await?;
            let rotations = models::Token::read(&current).rotations.map(Value::from);
            let fields = values::object([
                ("overlap", overlap),
                ("expires_in", expiry.expires_in),
                ("expires_at", expiry.expires_at),
                ("if_rotations", rotations),
            ]);
            let path = format!("{PATH}/{name}/rotate");
            let token = send(client, Method::POST, &path, Some(fields.into())).await?;
            report(&token, &plain(&models::Token::read(&token).token), format)
        }
        Command::EndOverlap { name } => {
            let path = format!("{PATH}/{name}/previous-secrets");
            let token = send(client, Method::DELETE, &path, None).await?;
            report(&token, &format!("revoked the previous secrets of token {name}"), format)
        }
        Command::Delete { name, consent } => {
            consent.review(client, &format!("{PATH}/{name}")).await?;
            let deleted = send(client, Method::DELETE, &format!("{PATH}/{name}"), None).await?;
            report(&deleted, &format!("revoked token {name}"), format)
        }
    }
}

fn list(response: &Value) -> anyhow::Result<()> {
    let titles = ["ID", "PRINCIPAL", "KIND", "ROLES", "EXPIRES", "EXPIRED"];
    show::table(&models::TokenList::read(response).tokens, &titles, |token| {
        row![token.id, token.principal, token.kind, token.roles, token.expires_at, token.expired]
    })
}
