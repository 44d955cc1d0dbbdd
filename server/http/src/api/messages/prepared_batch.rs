//! The messages of a batch after validation, whatever the format of its request.

use sprawl_server_service::messages::lanes::ClientLane;
use sprawl_server_service::messages::prepare::PreparedMessage;
use sprawl_server_service::{Caller, Service};

use super::publish::{Published, outcome};
use crate::problem::{Kind, Problem, Stored};

/// The result of publishing one message.
pub(super) type Outcome = Result<Published, Problem>;

/// The valid messages of a batch, and the problems of the others.
pub(super) struct PreparedBatch {
    lane: Option<ClientLane>,
    valid: Vec<PreparedMessage>,
    /// The position of each rejected message, in ascending order.
    rejected: Vec<(usize, Problem)>,
}

impl PreparedBatch {
    pub(super) fn with_capacity(count: usize, lane: Option<ClientLane>) -> Self {
        Self { lane, valid: Vec::with_capacity(count), rejected: Vec::new() }
    }

    fn len(&self) -> usize {
        self.valid.len() + self.rejected.len()
    }

    /// Adds the next message. `rejected_id` returns the id to report if it is not valid.
    pub(super) fn push(
        &mut self,
        prepared: Result<PreparedMessage, Problem>,
        rejected_id: impl FnOnce() -> Option<String>,
    ) {
        match prepared {
            Ok(mut message) => {
                self.lane.iter().for_each(|lane| message.join(lane));
                self.valid.push(message);
            }
            Err(problem) => {
                let at = self.len();
                let problem = match problem.kind() {
                    Kind::Malformed => problem.about(&format!("message {}", at + 1)),
                    _ => problem,
                };
                self.rejected.push((at, problem.of_publish(rejected_id(), Stored::No)));
            }
        }
    }

    /// Publishes the valid messages, and returns the outcome of every message.
    pub(super) async fn publish(
        self,
        service: &Service,
        caller: &Caller,
    ) -> Result<Vec<Outcome>, Problem> {
        let count = self.len();
        let mut published = service.messages().publish_batch(caller, self.valid).await?.into_iter();
        let mut rejected = self.rejected.into_iter().peekable();
        let outcomes = (0..count).map(|at| match rejected.next_if(|(place, _)| *place == at) {
            Some((_, problem)) => Err(problem),
            None => outcome(published.next().expect("every submitted message has an outcome")),
        });
        Ok(outcomes.collect())
    }
}
