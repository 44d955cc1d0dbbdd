//! The classes of pending requests. A table applies its limit to each class separately, so that
//! idle long polls cannot keep out short requests, such as the publish that would end them.

use std::time::Duration;

use crate::broker::command::Command;
use crate::broker::request::{LocalRequest, Request};

/// How long a forwarded request may stay pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestClass {
    /// Does not wait for messages. This includes pulls, which wait only at their entry shard.
    Short,
    /// May wait for messages.
    LongPoll,
    /// A call to a task. Only the task can decode it, and knows whether it waits.
    TaskCall,
}

impl RequestClass {
    pub(crate) fn of(request: &Request) -> Self {
        if let Request::Command(request) = request
            && matches!(request.command, Command::Task(_))
        {
            return Self::TaskCall;
        }
        let wait =
            if let Request::Local(local) = request { local_wait(local) } else { wait_of(request) };
        if wait.is_zero() { Self::Short } else { Self::LongPoll }
    }
}

/// The number of requests of each class in one table.
#[derive(Debug, Default)]
pub(crate) struct ClassCounts([usize; 3]);

impl ClassCounts {
    pub(crate) fn get(&self, class: RequestClass) -> usize {
        self.0[class as usize]
    }

    pub(crate) fn increment(&mut self, class: RequestClass) {
        self.0[class as usize] += 1;
    }

    pub(crate) fn decrement(&mut self, class: RequestClass) {
        self.0[class as usize] -= 1;
    }

    /// Checks that the counts add up to the table's `len`, and that none exceeds `limit`.
    pub(crate) fn check(&self, name: &str, len: usize, limit: usize) -> Result<(), String> {
        let counts = self.0;
        if counts.iter().sum::<usize>() != len || counts.iter().any(|count| *count > limit) {
            return Err(format!("{len} {name} are counted as {counts:?}, each limited to {limit}"));
        }
        Ok(())
    }
}

/// The time for which a request may wait for messages at the node that serves it.
pub(super) fn wait_of(request: &Request) -> Duration {
    match request {
        Request::Fetch { wait, .. } => *wait,
        Request::Await { duration, .. } => *duration,
        Request::Publish(_)
        | Request::PublishBatch(..)
        | Request::Trim { .. }
        | Request::Pull { .. }
        | Request::Settle { .. }
        | Request::Command(_)
        | Request::Local(_)
        | Request::Describe => Duration::ZERO,
    }
}

fn local_wait(request: &LocalRequest) -> Duration {
    match request {
        LocalRequest::Watch(watch) => watch.wait,
        LocalRequest::ReplicaFetch(fetch) => fetch.wait,
        LocalRequest::Produce(..)
        | LocalRequest::Read(..)
        | LocalRequest::Producers(_)
        | LocalRequest::Acquire(..)
        | LocalRequest::Settle(..) => Duration::ZERO,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::broker::command::{PartitionCommand, TaskCall};
    use crate::broker::request::FetchFrom;
    use crate::ids::{Offset, TopicName};

    /// Returns a long poll, a task call and a short request.
    pub(crate) fn one_of_each_class() -> [Request; 3] {
        let topic: TopicName = "orders".parse().expect("a valid topic name");
        let fetch = |wait| Request::Fetch {
            topic: topic.clone(),
            partition: 0,
            from: FetchFrom::offset(Offset(0)),
            count_max: 1,
            wait,
        };
        let command = Command::Task(TaskCall { request: Bytes::new(), is_idempotent: true });
        let call = PartitionCommand { topic: topic.clone(), partition: 0, of: None, command };
        [fetch(Duration::from_secs(5)), Request::Command(Box::new(call)), fetch(Duration::ZERO)]
    }
}
