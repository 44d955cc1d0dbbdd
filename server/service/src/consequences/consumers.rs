//! The consequences of deleting a subscription or a group, or of taking topics from a group.

use sprawl_core::cluster::access::{Action, Operation};
use sprawl_core::cluster::subscription::Subscription;
use sprawl_core::ids::SubscriptionId;

use super::{ConsequenceReport, Consequences, counted};
use crate::authorization::Need;
use crate::messages::subscriptions::parse_patterns;
use crate::{Caller, ServiceError};

const HIDDEN: &str = "it also reads topics that you may not see";

impl Consequences<'_> {
    /// Reports the unread messages that the deletion of a subscription abandons.
    pub async fn of_subscription(
        self,
        caller: &Caller,
        id: &SubscriptionId,
    ) -> Result<ConsequenceReport, ServiceError> {
        self.service.access().authorize(caller, Need::Unsubscribe(id))?;
        // The messages of a member that leaves stay with its group.
        if id.split_member().is_some() {
            return Ok(ConsequenceReport::default());
        }
        let mut report = self.begin_report().await;
        let info = self.service.subscriptions().describe(caller, id).await?;
        let kind = if info.is_group { "group" } else { "subscription" };
        report_unread(&mut report, kind, id, info.pending);
        self.admit_hidden_topics(&mut report, &info.subscription);
        Ok(report)
    }

    /// Reports the unread messages and the members that the deletion of a group abandons.
    pub async fn of_group(
        self,
        caller: &Caller,
        id: &SubscriptionId,
    ) -> Result<ConsequenceReport, ServiceError> {
        self.service.access().authorize(caller, Need::on_group(Operation::Delete, id))?;
        let mut report = self.begin_report().await;
        let info = self.service.groups().describe(caller, id).await?;
        // A share group reads through a subscription per topic, which only its lag includes.
        let unread = if info.shares.is_empty() { info.backlog.pending } else { info.lag };
        report_unread(&mut report, "group", id, unread);
        match info.membership.map(|membership| membership.members.len() as u64) {
            Some(0) => {}
            Some(count) => {
                let detail = format!("group {id} has {}", counted(count, "member"));
                report.add("members", id.as_str(), Some(count), detail);
            }
            None => report.omit("the group's coordinator has not reported its members"),
        }
        self.admit_hidden_topics(&mut report, &info.backlog.subscription);
        Ok(report)
    }

    /// Reports the topics in which a group loses its offsets if it gets these patterns.
    pub async fn of_group_topics(
        self,
        caller: &Caller,
        id: &SubscriptionId,
        topics: &[String],
    ) -> Result<ConsequenceReport, ServiceError> {
        self.service.access().authorize(caller, Need::Group(Action::Manage, id.as_str()))?;
        let mut report = self.begin_report().await;
        let patterns = parse_patterns(&self.service.view(), topics)?;
        let group = self.service.subscriptions().subscription(caller, id)?;
        let visible = self.service.access().visibility(caller)?;
        for topic in &group.matched {
            if patterns.iter().any(|pattern| pattern.matches(topic)) {
                continue;
            }
            if visible.has_topic(topic) {
                let detail =
                    format!("group {id} stops reading {topic}, and loses its offsets there");
                report.add("topic", topic.as_str(), None, detail);
            } else {
                report.omit(HIDDEN);
            }
        }
        Ok(report)
    }

    /// Says so if `shown`, which is what the caller may see of a subscription, lacks topics.
    fn admit_hidden_topics(self, report: &mut ConsequenceReport, shown: &Subscription) {
        let view = self.service.view();
        let whole = view.subscriptions.get(&shown.id);
        if whole.is_some_and(|whole| whole.matched.len() > shown.matched.len()) {
            report.omit(HIDDEN);
        }
    }
}

fn report_unread(
    report: &mut ConsequenceReport,
    kind: &'static str,
    id: &SubscriptionId,
    unread: Option<u64>,
) {
    let detail = match unread {
        Some(0) => return,
        Some(count) => format!("{kind} {id} has {}", counted(count, "unread message")),
        None => format!("{kind} {id} may have unread messages, which cannot be counted now"),
    };
    report.add(kind, id.as_str(), unread, detail);
}
