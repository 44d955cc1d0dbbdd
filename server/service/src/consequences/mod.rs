//! What a deletion would destroy or stop, computed before the user confirms it.
//!
//! Each report needs the permission of its deletion, and changes nothing. It is not a lock: the
//! cluster may change between the report and the deletion.

mod consumers;
mod credentials;
mod messages;
mod subjects;
mod topics;

use serde::Serialize;
use utoipa::ToSchema;

use crate::Service;
pub use topics::TopicDeletion;

/// The reports of what deletions would do.
#[derive(Clone, Copy, Debug)]
pub struct Consequences<'a> {
    service: &'a Service,
}

/// The consequences of a deletion. If both lists are empty, it has none.
#[derive(Debug, Default, Serialize, ToSchema)]
#[schema(as = Consequences)]
pub struct ConsequenceReport {
    /// What would be destroyed or stopped, as far as the client may see it.
    pub consequences: Vec<Consequence>,
    /// The reasons why there may be more consequences. Empty if the report is complete.
    pub incomplete: Vec<String>,
}

/// One thing that a deletion destroys or stops.
#[derive(Debug, Serialize, ToSchema)]
pub struct Consequence {
    /// `messages`, `retention`, `compaction`, `subscription`, `group`, `members`, `job`,
    /// `connector`, `mirror`, `dead_letters`, `mqtt_sessions`, `mqtt_retained`, `topic` or `role`.
    pub kind: &'static str,
    /// The name of the affected object. For `dead_letters`, it is the topic that sends them.
    pub name: String,
    /// The number of affected messages, sessions, members or holders of a role. For a subscription
    /// or group, it is the most unread messages that it loses at once. `null` if that is unknown,
    /// or nothing is counted.
    #[schema(required = true)]
    pub count: Option<u64>,
    /// The consequence in words.
    pub detail: String,
}

impl<'a> Consequences<'a> {
    pub(crate) fn new(service: &'a Service) -> Self {
        Self { service }
    }

    /// Waits for the changes that other nodes have confirmed, and returns an empty report.
    async fn begin_report(self) -> ConsequenceReport {
        let mut report = ConsequenceReport::default();
        if !self.service.catch_up_view().await {
            report.omit("not every node has answered, so the newest changes may be missing");
        }
        report
    }
}

impl ConsequenceReport {
    fn add(&mut self, kind: &'static str, name: &str, count: Option<u64>, detail: String) {
        self.consequences.push(Consequence { kind, name: name.to_owned(), count, detail });
    }

    /// Records a reason why the report is incomplete, unless it has that one.
    fn omit(&mut self, reason: &str) {
        if !self.incomplete.iter().any(|known| known == reason) {
            self.incomplete.push(reason.to_owned());
        }
    }
}

/// Returns a number with a noun, such as `1 message` or `2 messages`.
fn counted(count: u64, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}
