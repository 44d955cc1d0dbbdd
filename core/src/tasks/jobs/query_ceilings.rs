//! Keeps the watermark of a live query behind the writers of its topics (rule F4a).

use std::collections::BTreeMap;
use std::time::Duration;

use super::protocol::JobReport;
use super::upstream::pass_time;
use crate::ids::TopicName;
use crate::streams::{Environment, QueryRun};

/// The highest watermarks that the writers of a query's topics allow.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct QueryCeilings {
    /// The key is the index of a `SELECT`, and a topic on which its watermark depends.
    all: BTreeMap<(usize, TopicName), Ceiling>,
}

#[derive(Debug)]
struct Ceiling {
    allowed: i64,
    /// The watermark that the query wanted at the start of the latest survey.
    noted: i64,
}

impl QueryCeilings {
    /// Stops the watermarks that depend on these topics until a survey completes, and frees the
    /// others.
    pub fn hold(run: &mut QueryRun, topics: &[TopicName]) -> Self {
        let mut ceilings = Self::default();
        for (index, (pipeline, _)) in run.pipelines().enumerate() {
            for topic in topics.iter().filter(|topic| pipeline.wanted_watermark(topic).is_some()) {
                let ceiling = Ceiling { allowed: i64::MIN, noted: i64::MIN };
                ceilings.all.insert((index, topic.clone()), ceiling);
            }
            pipeline.set_ceiling(ceilings.lowest(index));
        }
        ceilings
    }

    /// Notes the watermarks before the topic's writer is asked. Returns whether any needs that.
    pub fn begin_survey(&mut self, run: &mut QueryRun, topic: &TopicName) -> bool {
        let mut is_needed = false;
        for (index, (pipeline, has_open_windows)) in run.pipelines().enumerate() {
            let Some(ceiling) = self.all.get_mut(&(index, topic.clone())) else { continue };
            ceiling.noted = pipeline.wanted_watermark(topic).unwrap_or(i64::MIN);
            is_needed |= has_open_windows || ceiling.noted > ceiling.allowed;
        }
        is_needed
    }

    /// Applies a job's report, once the query has read the results that it covers. A source has
    /// no report, and holds nothing back after its snapshot.
    pub fn complete_survey(
        &mut self,
        run: &mut QueryRun,
        (topic, report): (&TopicName, Option<&JobReport>),
        idle_timeout: Duration,
        env: &Environment<'_>,
    ) {
        for (index, (pipeline, _)) in run.pipelines().enumerate() {
            let Some(ceiling) = self.all.get_mut(&(index, topic.clone())) else { continue };
            let allowed = report.map_or(i64::MAX, |report| {
                pass_time(topic, ceiling.noted, report, idle_timeout, pipeline, env)
            });
            ceiling.allowed = ceiling.allowed.max(allowed);
            pipeline.set_ceiling(self.lowest(index));
        }
    }

    fn lowest(&self, select: usize) -> Option<i64> {
        let own = self.all.iter().filter(|((index, _), _)| *index == select);
        own.map(|(_, ceiling)| ceiling.allowed).min()
    }
}
