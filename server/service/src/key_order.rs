//! The requests that a [`KeyOrder`] needs.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use sprawl_core::ids::TopicName;
use sprawl_core::key_order::{KeyOrder, Question};

use crate::groups::commands::CONCURRENT_COMMANDS_MAX;
use crate::{Service, ServiceError};

impl Service {
    /// Reads the barriers that `order` lacks. It sends nothing unless the topic's key ranges have
    /// moved. After an error, a further call continues. Cancel safe.
    pub async fn sync_key_order(
        &self,
        topic: &TopicName,
        order: &mut KeyOrder,
    ) -> Result<(), ServiceError> {
        loop {
            let questions: Vec<Question> = order.questions().collect();
            if questions.is_empty() {
                return Ok(());
            }
            let ask = |question: Question| async move {
                (question, self.request(question.to_request(topic), Duration::ZERO).await)
            };
            let commands_max = CONCURRENT_COMMANDS_MAX.get();
            let mut answers = stream::iter(questions).map(ask).buffered(commands_max);
            let mut silent = None;
            while let Some((question, response)) = answers.next().await {
                if !order.on_response(question, &response) {
                    silent = Some(question.partition);
                }
            }
            if let Some(number) = silent {
                return Err(ServiceError::Unavailable(format!(
                    "partition {number} of topic \"{topic}\" does not report its key range moves"
                )));
            }
        }
    }
}
