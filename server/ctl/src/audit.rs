//! `sprawlctl audit`: shows the newest events of the audit log.

use clap::Args;
use reqwest::Url;
use serde_json::Value;

use crate::client::Client;
use crate::output::{self, Format, row};
use crate::{models, show};

/// The maximum number of events that one request returns.
const PAGE_MAX: usize = 1_000;

/// The arguments of `audit`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Number of events to show
    #[arg(long, default_value_t = 20)]
    limit: usize,
    /// Only events of this principal, such as user:alice
    #[arg(long)]
    principal: Option<String>,
    /// Only this action, such as topic.delete, or this kind of action, such as topic
    #[arg(long)]
    action: Option<String>,
    /// Only events with this outcome
    #[arg(long, value_parser = ["success", "failure", "denied"])]
    outcome: Option<String>,
    /// Only events with this text in one of their fields, ignoring case
    #[arg(long)]
    text: Option<String>,
}

impl Arguments {
    fn path(&self, limit: usize, before: Option<u64>) -> String {
        let mut url = Url::parse("http://node/audit").expect("a valid URL");
        let parameters = [
            ("limit", Some(limit.min(PAGE_MAX).to_string())),
            ("before", before.map(|offset| offset.to_string())),
            ("principal", self.principal.clone()),
            ("action", self.action.clone()),
            ("outcome", self.outcome.clone()),
            ("text", self.text.clone()),
        ];
        let given = parameters.into_iter().filter_map(|(name, value)| Some((name, value?)));
        url.query_pairs_mut().extend_pairs(given);
        format!("/audit?{}", url.query().unwrap_or_default())
    }
}

/// Prints the newest matching events, oldest first.
pub(crate) async fn audit(
    client: &Client,
    arguments: Arguments,
    format: Format,
) -> anyhow::Result<bool> {
    let mut events = Vec::<Value>::new();
    let mut before = None;
    while events.len() < arguments.limit {
        let page = client.get(&arguments.path(arguments.limit - events.len(), before)).await?;
        let page = models::AuditPage::read(&page);
        events.extend(page.events);
        before = page.next;
        if before.is_none() {
            break;
        }
    }
    events.reverse();
    let titles = ["TIME", "PRINCIPAL", "ADDRESS", "ACTION", "RESOURCE", "OUTCOME"];
    show::items(&events, &titles, format, |event: models::AuditEvent| {
        row![
            event.time,
            event.principal,
            event.address,
            event.action,
            event.resource,
            event.outcome
        ]
    })?;
    if before.is_some() {
        output::warn("there may be older events; --limit shows more");
    }
    Ok(true)
}
