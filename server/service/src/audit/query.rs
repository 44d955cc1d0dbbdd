//! Searches the audit topic, from the newest event backwards.

use std::ops::Range;
use std::time::Duration;

use sprawl_core::broker::request::FetchFrom;
use sprawl_core::error::Refused;
use sprawl_core::ids::Offset;

use super::{Audit, AuditOutcome, AuditRecord, audit_topic};
use crate::messages::fetch::FetchRequest;
use crate::text_filter::TextFilter;
use crate::{Caller, MESSAGES_MAX, Page, ServiceError};

/// The maximum number of events that one search examines.
const EXAMINED_MAX: u64 = 10_000;

/// The front end's decoder of the JSON of one event.
type Decode = fn(&[u8]) -> Option<AuditRecord>;

/// A search of the audit log. Each condition that is set must hold.
#[derive(Debug)]
pub struct AuditQuery {
    /// The maximum number of events to return.
    pub limit: usize,
    /// Only events below this offset.
    pub before: Option<Offset>,
    /// Selects the events of one principal.
    pub principal: Option<String>,
    /// An action, or its first part: `topic` also finds `topic.delete`.
    pub action: Option<String>,
    /// Selects the events with this outcome.
    pub outcome: Option<AuditOutcome>,
    /// Selects the events that have a text in one of their fields.
    pub text: TextFilter,
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct AuditPage {
    /// The events with their offsets, newest first.
    pub events: Vec<(u64, AuditRecord)>,
    /// The value of `before` that continues the search; `None` if it has reached the oldest event.
    pub next: Option<u64>,
}

impl AuditQuery {
    fn matches(&self, record: &AuditRecord) -> bool {
        let kind = record.action.split('.').next();
        self.outcome.is_none_or(|outcome| outcome == record.outcome)
            && (self.principal.is_none() || self.principal == record.principal)
            && self.action.as_deref().is_none_or(|one| one == record.action || Some(one) == kind)
            && self.text.matches(record.texts())
    }
}

impl Audit<'_> {
    /// Returns the newest audit events that match. The caller must be allowed to read the topic.
    pub async fn search(
        self,
        caller: &Caller,
        query: &AuditQuery,
        decode: Decode,
    ) -> Result<AuditPage, ServiceError> {
        let Page { start, end, .. } = match self.fetch_audit(caller, 0, 1).await {
            Err(ServiceError::Refused(Refused::NoTopic(_))) => return Ok(AuditPage::default()),
            first => first?,
        };
        let mut before = query.before.map_or(end, |before| before.min(end)).0;
        let lowest = before.saturating_sub(EXAMINED_MAX).max(start.0);
        let mut events = Vec::new();
        while before > lowest && events.len() < query.limit {
            let from = before.saturating_sub(MESSAGES_MAX as u64).max(lowest);
            let window = self.read_audit(caller, from..before, decode).await?;
            let found = window.into_iter().rev().filter(|(_, record)| query.matches(record));
            events.extend(found.take(query.limit - events.len()));
            before = events.get(query.limit - 1).map_or(from, |(offset, _)| *offset);
        }
        Ok(AuditPage { events, next: (before > start.0).then_some(before) })
    }

    async fn read_audit(
        self,
        caller: &Caller,
        mut offsets: Range<u64>,
        decode: Decode,
    ) -> Result<Vec<(u64, AuditRecord)>, ServiceError> {
        let mut events = Vec::new();
        while !offsets.is_empty() {
            let count = (offsets.end - offsets.start) as usize;
            let page = self.fetch_audit(caller, offsets.start, count).await?;
            for entry in &page.records {
                let offset = entry.header().offset.0;
                let payload = entry.message()?.and_then(|message| message.payload);
                let record = payload.and_then(|payload| decode(&payload));
                if offset < offsets.end
                    && let Some(record) = record
                {
                    events.push((offset, record));
                }
            }
            if page.next.0 <= offsets.start {
                break;
            }
            offsets.start = page.next.0;
        }
        Ok(events)
    }

    async fn fetch_audit(
        self,
        caller: &Caller,
        offset: u64,
        count_max: usize,
    ) -> Result<Page, ServiceError> {
        let request = FetchRequest {
            topic: audit_topic(),
            partition: 0,
            from: FetchFrom::offset(Offset(offset)),
            partition_id: None,
            count_max,
            wait: Duration::ZERO,
        };
        self.service.messages().fetch(caller, request).await
    }
}
