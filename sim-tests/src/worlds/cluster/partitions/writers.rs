//! Writers. Their messages have no ids, so a partition recognizes a retry only by its sequence
//! number.

use std::time::Duration;

use sprawl_core::broker::command::{AppendBatch, Command, CommandResponse, PartitionCommand};
use sprawl_core::broker::log::{Message, WriterSequence};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::ids::{Source, TopicName};

use super::World;
use super::clients::Operation;

/// The next batch of each writer that waits for no response.
#[derive(Default)]
pub(super) struct Writers {
    ready: Vec<Append>,
    /// The retries that wait for the end of the run. They may then meet a leader that has truncated
    /// the first attempt, and has seen nothing of the writer since.
    postponed: Vec<Append>,
}

/// A writer's batch of one message.
pub(super) struct Append {
    topic: TopicName,
    writer: u64,
    sequence: u64,
}

impl Append {
    /// Returns the payload, under which the checkers know the message.
    pub(super) fn name(&self) -> String {
        format!("w{}-{}", self.writer, self.sequence)
    }

    pub(super) fn request(&self, key: Option<String>) -> Request {
        let id = format!("w{}", self.writer).parse().expect("the producer id is valid");
        let message = Message {
            key: key.map(Into::into),
            payload: Some(self.name().into()),
            ..Message::default()
        };
        let command = Command::Append(AppendBatch {
            writer: Some(WriterSequence { id, epoch: 0, sequence: self.sequence }),
            ..AppendBatch::new(Source(1), vec![message])
        });
        let topic = self.topic.clone();
        Request::Command(Box::new(PartitionCommand { topic, partition: 0, of: None, command }))
    }
}

impl World {
    /// Returns the batch of a writer of the topic that is ready, or else of a new one.
    pub(super) fn next_append(&mut self, topic: TopicName) -> Operation {
        let ready = &mut self.clients.writers.ready;
        let found = ready.iter().position(|append| append.topic == topic);
        Operation::Append(match found {
            Some(at) => ready.remove(at),
            None => Append { topic, writer: self.next_number(), sequence: 0 },
        })
    }

    pub(super) fn on_appended(&mut self, append: Append, sent: Duration, response: Response) {
        if let Response::Command(response) = response
            && let CommandResponse::Appended(appended) = *response
        {
            let name = append.name();
            let offset = appended.first;
            let event = format!("{name} was acknowledged at offset {offset}");
            self.observer.log_client_in(&append.topic, 0, &event);
            self.clients.history.stored.insert(name, ((append.topic.clone(), 0, offset), sent));
            self.clients.writers.ready.push(Append { sequence: append.sequence + 1, ..append });
        } else if self.rng.percent(50) {
            self.clients.writers.ready.push(append);
        } else {
            self.clients.writers.postponed.push(append);
        }
    }

    pub(super) fn send_postponed_appends(&mut self) {
        for append in std::mem::take(&mut self.clients.writers.postponed) {
            self.send_request(Operation::Append(append));
        }
    }
}
