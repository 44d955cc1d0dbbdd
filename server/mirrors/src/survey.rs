//! The source's description of all that a switchover must carry over (rule F19).

use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::broker::command::{
    Acknowledgements, Command, CommandResponse, CursorAction, CursorCommand, RangeCommand,
    RangeResponse,
};
use sprawl_core::broker::log::BarrierList;
use sprawl_core::cluster::access::Action;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::topic::{Topic, dead_letters};
use sprawl_core::ids::{SubscriptionId, TopicName};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::{Caller, ServiceError};

use crate::Mirrors;
use crate::kafka_groups::KafkaGroups;
use crate::protocol::{ReplyBody, SourceRequest, Survey};
use crate::source::CONCURRENT_REQUESTS;

impl Mirrors {
    pub(crate) async fn survey(
        &self,
        caller: &Caller,
        request: &SourceRequest,
    ) -> Result<ReplyBody, ServiceError> {
        self.service.sync_catalog().await?;
        let view = self.service.view();
        let topics = self.offered_topics(caller, &view, request)?;
        let consumers = self.export_consumers(caller, &view, &topics).await?;
        let kafka = KafkaGroups::of(&view, &consumers);
        let mut survey = Survey { consumers, kafka, ..Survey::default() };
        if let Some(one) = survey.consumers.iter().find(|one| !one.is_complete) {
            let detail = format!("a partition does not report the offset of '{}'", one.id);
            return Err(ServiceError::Unavailable(detail));
        }
        if request.state {
            self.read_state(&view, &topics, &mut survey).await?;
            self.export_commits(&survey.consumers, &mut survey.kafka).await?;
            // The topics are listed last, so that they hold each acknowledged dead letter.
            self.service.sync_catalog().await?;
        }
        let view = self.service.view();
        let listing = self.list_for_mirror(caller, &view, request)?;
        let visible = self.service.access().visibility(caller)?;
        for topic in &listing.topics {
            let name = &topic.name;
            let ids = view.subscriptions.by_topic().get(name);
            if ids.is_some_and(|ids| ids.iter().any(|id| !visible.has_group(id))) {
                survey.with_hidden_consumers.push(name.clone());
            }
            if !self.service.access().permits(caller, Need::Topics(Action::Manage, name.as_str())) {
                survey.unmanaged.push(name.clone());
            }
            if self.service.topics().hides_dead_letter_target(caller, &visible, &view, name) {
                survey.unlisted_dead_letters.push(name.clone());
            }
            for target in dead_letters(name).iter().chain(&topic.config.dead_letter_topic) {
                let is_listed = || listing.topics.iter().any(|one| one.name == *target);
                if view.topics.contains_key(target) && !is_listed() {
                    survey.unlisted_dead_letters.push(target.clone());
                }
            }
        }
        Ok(ReplyBody::Survey(listing, survey))
    }

    async fn read_state(
        &self,
        view: &View,
        topics: &[Arc<Topic>],
        survey: &mut Survey,
    ) -> Result<(), ServiceError> {
        let mut acks = Vec::new();
        let mut barriers = Vec::new();
        for consumer in &survey.consumers {
            for (topic, number, _) in &consumer.offsets {
                acks.push(self.read_acks(view, consumer.id.clone(), topic.clone(), *number));
            }
        }
        for topic in topics {
            if view.settings.has_moved_ranges(&topic.name) {
                for number in 0..topic.partitions.len() as u32 {
                    barriers.push(self.read_barriers(topic.name.clone(), number));
                }
            }
        }
        survey.acks = stream::iter(acks).buffered(CONCURRENT_REQUESTS.get()).try_collect().await?;
        survey.barriers =
            stream::iter(barriers).buffered(CONCURRENT_REQUESTS.get()).try_collect().await?;
        Ok(())
    }

    async fn read_acks(
        &self,
        view: &View,
        id: SubscriptionId,
        topic: TopicName,
        number: u32,
    ) -> Result<(SubscriptionId, TopicName, u32, Acknowledgements), ServiceError> {
        let created = view.subscriptions.get(&id).map(|one| one.created).unwrap_or_default();
        let read =
            CursorCommand { subscription: id.clone(), created, action: CursorAction::ReadAcks };
        match self.command_partition(&topic, number, Command::Cursor(read)).await {
            Ok(CommandResponse::Acks(acks)) => Ok((id, topic, number, acks)),
            Ok(_) | Err(_) => Err(unanswered(&topic, number)),
        }
    }

    async fn read_barriers(
        &self,
        topic: TopicName,
        number: u32,
    ) -> Result<(TopicName, u32, BarrierList), ServiceError> {
        let read = Command::Range(RangeCommand::ReadBarriers);
        match self.command_partition(&topic, number, read).await {
            Ok(CommandResponse::Range(RangeResponse::Barriers(list))) => Ok((topic, number, list)),
            Ok(_) | Err(_) => Err(unanswered(&topic, number)),
        }
    }
}

fn unanswered(topic: &TopicName, number: u32) -> ServiceError {
    ServiceError::Unavailable(format!("partition {number} of '{topic}' does not report its state"))
}
