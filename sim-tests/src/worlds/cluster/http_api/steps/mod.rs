//! The steps of the client. Each draws a request, sends it, checks the response against the model,
//! and updates the model.

mod append;
mod cluster;
mod consequences;
mod dead_letters;
mod defaults;
mod delivery_settings;
mod groups;
mod offsets;
mod positions;
mod publish;
mod pull;
mod read;
mod resize;
mod settle;
mod subscriptions;
mod topic_settings;
mod topics;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::client::{Client, SLOW_STEP_MS, STEP_MS};
use super::model::Place;
use super::request::Request;
use super::times::sleep;
use crate::plan::SimRng;

/// The topics that clients write. There are few names, so that requests meet.
const TOPICS: [&str; 3] = ["a.one", "a.two.deep", "b.one"];
/// The topic that any of them may choose for its dead letters.
const FAILED: &str = "failed";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Step {
    Publish,
    PublishRaw,
    PublishBatch,
    Append,
    Read,
    Search,
    ConfigureTopic,
    ChangeDefaults,
    DescribeTopic,
    Resize,
    Purge,
    DeleteTopic,
    Subscribe,
    PatchSubscription,
    DescribeConsumer,
    DeleteConsumer,
    Pull,
    Stream,
    Settle,
    Seek,
    Commit,
    ReadOffsets,
    Join,
    ActAsMember,
    ConfigureGroup,
    Redrive,
    Consequences,
    Pause,
    Restart,
}

/// Each kind of step, with its weight, and the percentage of seeds that have it.
const KINDS: [(Step, usize, u64); 29] = [
    (Step::Publish, 8, 100),
    (Step::PublishRaw, 4, 75),
    (Step::PublishBatch, 8, 75),
    (Step::Append, 6, 75),
    (Step::Read, 10, 100),
    (Step::Search, 2, 75),
    (Step::ConfigureTopic, 6, 90),
    (Step::ChangeDefaults, 3, 30),
    (Step::DescribeTopic, 2, 75),
    (Step::Resize, 5, 50),
    (Step::Purge, 2, 60),
    (Step::DeleteTopic, 1, 50),
    (Step::Subscribe, 4, 85),
    (Step::PatchSubscription, 3, 75),
    (Step::DescribeConsumer, 3, 75),
    (Step::DeleteConsumer, 1, 50),
    (Step::Pull, 18, 100),
    (Step::Stream, 2, 50),
    (Step::Settle, 18, 100),
    (Step::Seek, 3, 60),
    (Step::Commit, 2, 60),
    (Step::ReadOffsets, 4, 90),
    (Step::Join, 3, 60),
    (Step::ActAsMember, 2, 75),
    (Step::ConfigureGroup, 3, 75),
    (Step::Redrive, 3, 75),
    (Step::Consequences, 2, 50),
    (Step::Pause, 2, 90),
    (Step::Restart, 1, 30),
];

impl Step {
    /// Draws the kinds of a run. Each is listed as often as its weight says.
    pub(super) fn sample(rng: &mut SimRng) -> Vec<Self> {
        let chosen = KINDS.into_iter().filter(|(.., percent)| rng.percent(*percent));
        chosen.flat_map(|(step, weight, _)| std::iter::repeat_n(step, weight)).collect()
    }
}

impl Client {
    pub(super) async fn take_step(&mut self) -> Result<()> {
        use Step::*;
        let step = self.rng.pick(&self.plan.kinds);
        let is_slow = matches!(step, ConfigureTopic | Resize | Join | ConfigureGroup);
        self.await_gap(if is_slow { SLOW_STEP_MS } else { STEP_MS }).await?;
        let taken = match step {
            Publish => self.publish_json(None).await,
            PublishRaw => self.publish_raw().await,
            PublishBatch => self.publish_batch().await,
            Append => self.append().await,
            Read => self.read().await,
            Search => self.search().await,
            ConfigureTopic => self.configure_topic().await,
            ChangeDefaults => self.change_defaults().await,
            DescribeTopic => self.describe_topics().await,
            Resize => self.resize().await,
            Purge => self.purge().await,
            DeleteTopic => self.delete_topic().await,
            Subscribe => self.subscribe().await,
            PatchSubscription => self.patch_subscription().await,
            DescribeConsumer => self.describe_consumers().await,
            DeleteConsumer => self.delete_consumer().await,
            Pull => self.pull().await,
            Stream => self.stream().await,
            Settle => self.settle_tokens().await,
            Seek => self.seek().await,
            Commit => self.commit().await,
            ReadOffsets => self.read_offsets().await,
            Join => self.join().await,
            ActAsMember => self.act_as_member().await,
            ConfigureGroup => self.configure_group().await,
            Redrive => self.redrive().await,
            Consequences => self.ask_for_consequences().await,
            Pause => {
                sleep(self.rng.range(200, 1_500)).await;
                Ok(())
            }
            Restart => self.restart().await,
        };
        taken.with_context(|| format!("{step:?}"))
    }

    /// Reads all that the run has left, so that no wrong state goes unseen.
    pub(super) async fn check_everything(&mut self) -> Result<()> {
        for place in self.all_places() {
            self.await_gap(STEP_MS).await?;
            self.read_all(&place).await.context("the last read")?;
        }
        for pull in self.possible_pulls() {
            self.renew_sessions().await?;
            self.await_gap(STEP_MS).await?;
            self.pull_all(pull).await.context("the last pull")?;
        }
        self.await_gap(STEP_MS).await?;
        self.list_subscriptions().await.context("the last list of subscriptions")
    }

    fn all_places(&self) -> Vec<Place> {
        self.model.places_of(&[">".to_owned()])
    }

    /// Draws one of the topics that clients write. It may not exist.
    fn draw_own_topic(&mut self) -> String {
        // The first one gets more of the traffic.
        if self.rng.percent(30) { TOPICS[0] } else { self.rng.pick(&TOPICS) }.to_owned()
    }

    /// Draws any topic, which seldom does not exist.
    fn draw_topic(&mut self) -> String {
        let existing = self.choose(Vec::from_iter(self.model.topics.keys().cloned()));
        existing.filter(|_| self.rng.percent(60)).unwrap_or_else(|| self.draw_own_topic())
    }

    /// Draws a partition of a topic, which seldom does not exist.
    fn draw_partition(&mut self, topic: &str) -> usize {
        let count = self.model.topics.get(topic).map_or(1, |topic| topic.logs.len());
        if self.wants_fault() { count } else { self.rng.range(0, count as u64 - 1) as usize }
    }

    /// Draws an offset up to the end of a partition, and seldom beyond it.
    fn draw_offset(&mut self, (topic, partition): &Place) -> u64 {
        let end = self.model.log(topic, *partition).map_or(0, |log| log.end());
        if self.wants_fault() { end + 1 } else { self.rng.range(0, end) }
    }

    /// Draws the parameter `max`, and returns the limit that applies.
    fn draw_max(&mut self, request: &mut Request) -> usize {
        let faulty = self.wants_fault().then(|| self.rng.pick(&[0, 1_001]));
        let drawn = self.rng.percent(60).then(|| self.rng.pick(&[1, 1, 2, 3, 5, 1_000]));
        let Some(max) = faulty.or(drawn) else { return 100 };
        request.parameter("max", max);
        request.refuse_if(faulty.is_some(), 422);
        max
    }
}
