//! The checks that a new append must pass.

use super::Partition;
use super::duplicates::Candidate;
use super::partition_log::PartitionLog;
use crate::broker::append::{Content, Deduplication};
use crate::broker::context::Context;
use crate::broker::log::DELAYED_MAX;
use crate::cluster::metadata::WriteMode;
use crate::error::{AppendError, Refused};
use crate::ids::{Offset, Source};
use crate::zoo::is_planted;

/// The facts about a partition that only a write or a new view changes. They are found once for all
/// appends that arrive together.
pub(super) struct Capacity {
    write_mode: WriteMode,
    /// The reason why there is no room for more messages.
    shortage: Option<Refused>,
}

impl Partition {
    pub(super) fn capacity(&self, ctx: &Context<'_>) -> Capacity {
        let shortage = if !ctx.may_append_to(&self.log.view.topic) {
            Some(Refused::DiskFull)
        } else if self.is_replication_backlog_full(ctx.resources) {
            Some(Refused::Overloaded(
                "too many bytes wait for replication to the partition's followers; retry later",
            ))
        } else if self.log.replica.is_state_full() {
            Some(Refused::Overloaded(
                "the partition's delivery state exceeds 256 MiB; acknowledge or purge messages, or \
                 delete subscriptions",
            ))
        } else {
            None
        };
        Capacity { write_mode: self.log.write_mode(ctx), shortage }
    }

    /// Checks whether a new append may be stored.
    pub(super) fn check_append(
        &self,
        candidate: &Candidate<'_>,
        expected: Option<Offset>,
        capacity: &Capacity,
        ctx: &Context<'_>,
    ) -> Result<(), Refused> {
        let Candidate { source, content, deduplication, .. } = *candidate;
        if let Content::Copies(copy) = content {
            return self.check_mirror(copy.token, copy.from, capacity, ctx);
        }
        if capacity.write_mode != WriteMode::Writable && !is_planted("mirror-accepts-publish") {
            return Err(Refused::Append(AppendError::ReadOnly));
        }

        // Only clients are limited: an oversized dead letter would otherwise block its original
        // forever. The Kafka front end has checked its batch as it was sent.
        if let Some(max) = self.log.view.config.message_bytes_max
            && content.messages().iter().any(|one| one.payload_bytes().len() > max as usize)
            && source != Source::NODE
            && !matches!(deduplication, Deduplication::Kafka(_))
        {
            return Err(Refused::PayloadTooLarge(self.log.view.topic.clone(), max));
        }

        let config = &self.log.view.config;
        let delayed = || content.options().iter().filter(|options| !options.delay.is_zero());
        if delayed().any(|options| options.lifetime_before_due(config).is_some()) {
            return Err(Refused::ExpiresBeforeDue);
        }

        self.check_log(expected, capacity, ctx)?;
        if delayed().next().is_some()
            && DELAYED_MAX.is_reached(self.log.replica.state.delayed.len())
        {
            return Err(Refused::Overloaded(
                "the partition already holds the maximum of 1000000 delayed messages",
            ));
        }
        Ok(())
    }

    /// Checks that this mirror may write, and that the log ends at `from` (rules F10, F11).
    pub(super) fn check_mirror(
        &self,
        token: u64,
        from: Offset,
        capacity: &Capacity,
        ctx: &Context<'_>,
    ) -> Result<(), Refused> {
        if capacity.write_mode != WriteMode::Mirror(token) && !is_planted("promoted-topic-copies") {
            return Err(Refused::Append(AppendError::NotMirrored));
        }
        let is_repeat = from < self.log.replica.log_end() && is_planted("mirror-copy-repeated");
        self.check_log((!is_repeat).then_some(from), capacity, ctx)
    }

    /// Checks that the log ends at the expected offset, and can take another entry.
    fn check_log(
        &self,
        expected: Option<Offset>,
        capacity: &Capacity,
        ctx: &Context<'_>,
    ) -> Result<(), Refused> {
        // The expected offset is compared with an end that includes uncommitted messages. Otherwise
        // two concurrent publishes could both meet the same condition.
        let end = if is_planted("expected-by-commit") {
            self.log.replica.state.end
        } else {
            self.log.replica.log_end()
        };
        if let Some(expected) = expected
            && expected != end
        {
            return Err(Refused::OffsetMoved { expected, end });
        }
        if self.log.view.frozen {
            // The entry could not commit, and the client would get an unknown outcome.
            return Err(Refused::Frozen);
        }
        self.check_reservation(ctx)?;
        capacity.shortage.clone().map_or(Ok(()), Err)
    }
}

impl PartitionLog {
    /// Checks that this replica may append entries.
    pub(super) fn check_leading(&self) -> Result<(), Refused> {
        match &self.replica.damaged {
            Some(failure) => Err(self.damage_error(failure.clone())),
            None if self.replica.leading() => Ok(()),
            None => Err(Refused::NotReady),
        }
    }
}
