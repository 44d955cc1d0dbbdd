//! Compiles a plan's statements with the production planner, and creates their jobs.

use std::time::Duration;

use sprawl_core::cluster::metadata::{CatalogChange, Change};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::jobs::{JobControl, JobDefinition, JobRevision, job_topic_config};
use sprawl_sql::{Catalog, JobEntry, JobKind, Statement, TopicEntry, compile};

use super::input::Side;
use super::query::{Query, Shape};
use super::requests::set_control;
use super::{Cluster, JobPlan, Ttl, Verdict, job_topic};

/// The retention that release 0.3.0 stored for a statement without one.
const FORMER_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

impl JobPlan {
    /// Returns the statement of the job `results`.
    pub(super) fn statement(&self, query: &Query) -> String {
        // An idle partition would make the lateness of a row depend on the faults.
        let mut options = format!(
            "errors_topic = '{}', idle_timeout = '1h', parallelism = {}, partitions = {}",
            self.errors_topic(),
            self.tasks,
            self.output_partitions
        );
        if !self.omits_grace {
            options += &format!(", grace = '{}ms'", self.grace);
        }
        if query.shape == Shape::Keyed {
            options += &format!(", key = '{}'", query.key_names().join(", "));
        }
        options += match self.ttl {
            Some(Ttl::Short) => ", state_ttl = '1s'",
            Some(Ttl::Long) => ", state_ttl = '1h'",
            None => "",
        };
        let kind = if query.is_table { "TABLE" } else { "STREAM" };
        format!("CREATE {kind} results WITH ({options}) AS {}", query.sql(self.copied))
    }

    /// Returns the statement of the job `copy`.
    pub(super) fn copy_statement(&self, side: Side) -> String {
        let kind = if self.query.changes(side) { "TABLE" } else { "STREAM" };
        format!(
            "CREATE {kind} copy WITH (errors_topic = '{}') AS SELECT * FROM {}",
            self.errors_topic(),
            side.topic()
        )
    }

    pub(super) fn compile(&self, sql: &str) -> Verdict<Statement> {
        compile(sql, self).map_err(|error| ("JobsDrain", format!("{sql} is refused: {error}")))
    }

    /// Returns the definition that a statement gives its job.
    pub(super) fn define(&self, sql: String, cluster: &Cluster) -> Verdict<JobDefinition> {
        let Statement::Create(job) = self.compile(&sql)? else { panic!("not a job: {sql}") };
        let options = job.options;
        Ok(JobDefinition {
            sql,
            explanation: job.explanation,
            plan: job.plan,
            is_table: job.kind == JobKind::Table,
            output: options.topic,
            errors: options.errors_topic,
            idle_timeout: options.idle_timeout,
            retention: if self.has_former_retention { FORMER_RETENTION } else { options.retention },
            starts: Vec::new(),
            created: cluster.wall(),
        })
    }

    /// Creates a job, or with a revision above 0 replaces it and has it rebuild its state.
    pub(super) async fn install(&self, sql: String, number: u64, cluster: &Cluster) -> Verdict {
        self.install_with(sql, number, None, cluster).await
    }

    /// Like [`Self::install`], with the oldest revision whose state the tasks keep.
    pub(super) async fn install_with(
        &self,
        sql: String,
        number: u64,
        kept_since: Option<u64>,
        cluster: &Cluster,
    ) -> Verdict {
        cluster.log(|| format!("runs {sql}"));
        let Statement::Create(job) = self.compile(&sql)? else { panic!("not a job: {sql}") };
        let topic = job_topic(&job.name);
        let options = job.options;
        // The output is not compacted, so that the checker sees every result.
        let partitions = options.partitions.unwrap_or(1);
        let topics = vec![
            (options.topic, TopicConfig { partitions, ..TopicConfig::default() }),
            (options.errors_topic, TopicConfig::default()),
            (topic.clone(), job_topic_config(options.parallelism)),
        ];
        let mut definition = self.define(sql, cluster)?;
        if let Some(old) = kept_since.and(JobDefinition::of(&cluster.view(), &topic)) {
            definition = definition.with_state_of(&old);
        }
        let mut revision = JobRevision::default();
        revision.number = number;
        revision.kept_since = kept_since;
        let is_paused = (topic == job_topic("copy") && self.copy_paused_ms > 0)
            || self.trim.is_some_and(|trim| trim.starts_paused);
        let level = cluster.view().level;
        let updates = vec![
            definition.to_update(&topic, level),
            JobControl { is_paused, ..JobControl::default() }.to_update(&topic, level),
            revision.to_update(&topic, level),
        ];
        let basis = cluster.view().settings.catalog_revision();
        let change = CatalogChange { updates, topics };
        cluster.commit(Change::Catalog { basis, change, requester: None }).await;
        Ok(())
    }

    /// Waits for the end of the pause of the job `copy`, if it has one, and resumes it.
    pub(super) async fn resume_copy(&self, cluster: &Cluster) {
        if self.copied.is_none() || self.copy_paused_ms == 0 {
            return;
        }
        cluster.sleep(Duration::from_millis(self.copy_paused_ms)).await;
        cluster.log(|| "resumes the job copy".to_owned());
        let control = JobControl { resumes: 1, ..JobControl::default() };
        set_control(cluster, "copy", control).await;
    }
}

impl Catalog for JobPlan {
    fn topic(&self, name: &TopicName) -> Option<TopicEntry> {
        let mut sides = [Side::Left, Side::Right].into_iter();
        let side = match name.as_str() {
            "copy" => self.copied?,
            name => sides.find(|side| side.topic() == name)?,
        };
        Some(TopicEntry { is_compacted: self.query.changes(side) })
    }

    fn job(&self, _: &str) -> Option<JobEntry> {
        None
    }

    fn function_arity(&self, _: &str) -> Option<usize> {
        None
    }

    fn source_names(&self) -> Vec<String> {
        Vec::new()
    }

    fn function_names(&self) -> Vec<String> {
        Vec::new()
    }
}
