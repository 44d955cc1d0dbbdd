//! Membership of a consumer group: joining, joining again after a removal, and leaving.

use std::time::Duration;

use anyhow::{Context as _, bail};
use reqwest::Method;
use serde_json::Value;
use sprawl_core::ids::SubscriptionId;

use super::printer::Printer;
use crate::client::{Client, RequestError, RetryingClient};
use crate::{groups, models, output};

/// The time that the last acknowledgement and the leave may take together.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait before a removed member joins again.
const REJOIN_BACKOFF: Duration = Duration::from_millis(200);

/// A member of a consumer group. Its requests serve as heartbeats.
#[derive(Debug)]
pub(super) struct Member {
    group: SubscriptionId,
    /// The body of the join request.
    join: Value,
    /// The member id, while the process is in the group.
    id: Option<String>,
}

impl Member {
    pub(super) fn new(group: SubscriptionId, join: Value) -> Self {
        Self { group, join, id: None }
    }

    /// Prints the messages of the member's partitions until the printer is done.
    pub(super) async fn follow(
        &mut self,
        node: &RetryingClient,
        printer: &mut Printer,
    ) -> anyhow::Result<()> {
        loop {
            let joined =
                node.request(Method::POST, "/subscribe", Some(&self.join), Duration::ZERO).await?;
            let joined = models::Subscribed::read(&joined);
            let id = joined.id.as_deref().context("the node's response has no member id")?;
            self.id = Some(id.to_owned());
            if self.has_other_filter(node, &joined).await? {
                bail!("group '{}' has another filter; change it with `groups update`", self.group);
            }
            output::warn(&format!("joined group {} as {id}", self.group));
            match printer.follow(node, id).await {
                Err(error) if matches!(error.downcast_ref(), Some(RequestError::NotFound(_))) => {
                    self.id = None;
                    if printer.is_done() {
                        return Err(error.context("the last messages will be delivered again"));
                    }
                }
                ended => return ended,
            }
            tokio::time::sleep(REJOIN_BACKOFF).await;
            self.prepare_rejoin(node, id).await?;
            output::warn(&format!("{id} was removed from the group; joining again"));
        }
    }

    /// Acknowledges what is printed and leaves, so that the other members take over at once. A
    /// failure only prints a warning, because the session expires anyway.
    pub(super) async fn leave(self, client: &Client, printer: &mut Printer) {
        let Some(id) = self.id else { return };
        let node = client.with_retries(LEAVE_TIMEOUT);
        let path = format!("/subscriptions/{id}");
        let leave = async {
            printer.acknowledge(&node, &id).await?;
            node.request(Method::DELETE, &path, None, Duration::ZERO).await
        };
        let why = match tokio::time::timeout(LEAVE_TIMEOUT, leave).await {
            Ok(Ok(_) | Err(RequestError::NotFound(_))) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the request timed out".to_owned(),
        };
        output::warn(&format!("cannot leave, so {id} stays until its session expires: {why}"));
    }

    /// Whether the group's filter differs from the one that was asked for.
    async fn has_other_filter(
        &self,
        node: &RetryingClient,
        joined: &models::Subscribed,
    ) -> anyhow::Result<bool> {
        // The node treats a null filter as an omitted one, and does not report it.
        if self.join.get("filter").is_some_and(Value::is_null) {
            let group = node.find(&groups::group_path(&self.group)).await?;
            return Ok(group.is_some_and(|group| !models::Group::read(&group).filter.is_null()));
        }
        Ok(joined.ignored.iter().any(|name| name == "filter"))
    }

    /// Fails if joining again would undo someone's decision: it would re-create a deleted group, or
    /// replace the process that has replaced this one.
    async fn prepare_rejoin(&mut self, node: &RetryingClient, old: &str) -> anyhow::Result<()> {
        let Some(described) = node.find(&groups::group_path(&self.group)).await? else {
            bail!("consumer group '{}' was deleted", self.group);
        };
        let described = models::Group::read(&described);
        if let Some(instance) = self.join["instance_id"].as_str()
            && groups::instance_member(&described, instance).is_some_and(|holder| holder != old)
        {
            bail!("another process has joined group '{}' as instance '{instance}'", self.group);
        }
        // The group's topics and filter may have changed since the first join.
        if let Some(fields) = self.join.as_object_mut() {
            fields.retain(|name, _| !matches!(name.as_str(), "topics" | "from" | "filter"));
        }
        Ok(())
    }
}
