//! The event times of a pipeline's inputs.

use super::{Pipeline, timed_sources};
use crate::ids::TopicName;
use crate::streams::expression::Expr;
use crate::streams::join::Side;
use crate::streams::plan::{Column, Source};
use crate::streams::state::StoredRows;

impl Pipeline {
    /// Sets the number of partitions of a source's topic.
    pub(crate) fn set_partitions(&mut self, topic: &TopicName, count: u32) {
        for (side, _) in timed_sources(&self.plan).filter(|(_, source)| source.topic == *topic) {
            self.progress.watermarks.set_partitions(side, count);
        }
    }

    /// The newest event time in a partition, if the plan reads one from it.
    pub(crate) fn newest_time(&self, topic: &TopicName, partition: u32) -> Option<i64> {
        let (side, _) = timed_sources(&self.plan).find(|(_, source)| source.topic == *topic)?;
        self.progress.watermarks.newest(side, partition)
    }

    /// Whether the plan has a watermark.
    pub(crate) fn is_timed(&self) -> bool {
        timed_sources(&self.plan).next().is_some()
    }

    /// Sets whether a partition holds back the watermark, from the next [`Self::tick`] on.
    pub(crate) fn set_idle(&mut self, topic: &TopicName, partition: u32, is_idle: bool) {
        for (side, _) in timed_sources(&self.plan).filter(|(_, source)| source.topic == *topic) {
            self.progress.watermarks.set_idle(side, partition, is_idle);
        }
    }

    /// Moves the watermark past idle inputs. If all are idle and the event time is the messages'
    /// timestamp, it follows `quiet_until`: a wall-clock time before which no message is expected.
    pub(crate) fn tick(&mut self, quiet_until: i64, rows: &dyn StoredRows) {
        self.progress.watermarks.update(self.plan.grace);
        let is_timestamp = |(_, source): (Side, &Source)| {
            matches!(source.time, Some(Expr::Column(index))
                if source.columns.get(index as usize) == Some(&Column::Timestamp))
        };
        let time = quiet_until - self.plan.grace;
        // Without something to close, a new watermark would only cost a commit.
        if self.is_timed()
            && timed_sources(&self.plan).all(is_timestamp)
            && self.progress.watermarks.are_all_idle()
            && self.next_closing(rows).is_some_and(|due| due <= time)
        {
            self.progress.watermarks.raise(time);
        }
    }
}
