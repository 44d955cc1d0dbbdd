//! Gives the jobs of older releases the schemas by which they read Avro and Protobuf.
//!
//! Those releases matched most fields by name, so that a renamed field counted as its default. The
//! change is a revision that keeps the job's state (rule F5c). It is one write to the catalog, and
//! every node attempts it, so a crash leaves nothing half done.

use std::time::Duration;

use sprawl_core::cluster::metadata::{CatalogChange, View};
use sprawl_core::level::SAFE_DEFAULTS_LEVEL;
use sprawl_core::streams::Plan;
use sprawl_core::tasks::jobs::{JobDefinition, Succession};
use sprawl_core::time::WallTime;
use sprawl_server_service::{Service, ServiceError};
use tokio::time::sleep;

use super::job::JobEntry;
use super::slots::run_blocking;

/// The pause before another attempt, while the catalog cannot be changed.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Revises the older jobs as soon as the feature level lets their tasks keep their state.
pub(super) async fn revise_older_jobs(service: &Service) {
    loop {
        let view = service.view();
        if view.level >= SAFE_DEFAULTS_LEVEL {
            break;
        }
        service.node().view_after(view.version).await;
    }
    while let Err(error) = revise_all(service).await {
        tracing::warn!(%error, "failed to add reader schemas to older jobs");
        sleep(RETRY_PAUSE).await;
    }
}

/// Returns a job's plan with the reader schemas that it lacks; `None` if there is none to add.
pub(super) fn completed_plan(service: &Service, view: &View, job: &JobEntry) -> Option<Plan> {
    let old = &job.definition.plan;
    if !old.is_revised {
        return None;
    }
    let granted = match job.owner.as_ref().filter(|_| service.access().checks_permissions()) {
        // An expired owner only suspends the job.
        Some(owner) => Some(owner.permissions(view.settings.access(), WallTime(0)).ok()?),
        None => None,
    };
    let schemas = service.schemas().cache();
    let mut plan = old.clone();
    for topic in job.sources().into_iter().filter(|topic| old.reader_schema(topic).is_none()) {
        let sources = old.sources().filter(|source| source.topic == *topic);
        let columns: Vec<_> = sources.flat_map(|source| &source.columns).collect();
        if let Some(id) = schemas.fitting_reader_schema(view, granted.as_ref(), topic, &columns) {
            plan.reader_schemas.push((topic.clone(), id));
        }
    }
    (plan.reader_schemas != old.reader_schemas).then_some(plan)
}

async fn revise_all(service: &Service) -> Result<(), ServiceError> {
    let own = service.clone();
    let found = run_blocking(move || {
        let view = own.view();
        let older = JobEntry::all(&view).filter(|job| JobDefinition::is_older(&view, &job.topic));
        let plans = older.filter_map(|job| Some((completed_plan(&own, &view, &job)?, job)));
        plans.collect::<Vec<_>>()
    });
    let mut outcome = Ok(());
    for (plan, job) in found.await? {
        // One job that cannot be stored must not hold back the others.
        outcome = outcome.and(revise(service, &job, plan).await);
    }
    outcome
}

async fn revise(service: &Service, old: &JobEntry, plan: Plan) -> Result<(), ServiceError> {
    let definition = JobDefinition { plan, ..(*old.definition).clone() };
    let mut revision = old.revision;
    revision.number += 1;
    revision.kept_since = Succession::KeepsState.kept_since(old.revision);
    let change = |view: &View| {
        // Another node may have been faster, or a user may have replaced the job.
        let is_current = JobEntry::find(view, &old.name)
            .is_some_and(|job| job.revision == old.revision && job.definition == old.definition);
        let mut updates = Vec::new();
        if is_current {
            updates.push(definition.to_update(&old.topic, view.level));
            updates.push(revision.to_update(&old.topic, view.level));
        }
        Ok((CatalogChange { updates, topics: Vec::new() }, ()))
    };
    service.edit_catalog(change).await
}
