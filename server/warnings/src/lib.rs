//! Warnings with a cause and a remedy: feeds the detectors of core, and serves their results.
//!
//! Every node checks its own disk, links and partitions. A few nodes, the *watchers*, also follow
//! the offsets of all topics and consumers, and collect the warnings of the others. Every node
//! copies the list of the watcher that has watched longest, so one failure loses nothing learned.

use std::sync::Arc;

use sprawl_server_jobs::{Connectors, Jobs};
use sprawl_server_mirrors::Mirrors;
use sprawl_server_service::cluster::health::{HealthFinding, Severity};
use sprawl_server_service::{Caller, Service, ServiceError};
use tokio::sync::watch;

mod consumers;
mod driver;
mod expiry;
mod hot_keys;
mod leader_changes;
mod mqtt;
mod node;
mod positions;
mod readers;
mod retention;
mod topics;
mod warning;

pub use warning::{Kind, Report, Warning};

/// A node's copy of the warnings of the cluster.
#[derive(Clone, Debug)]
pub struct Warnings {
    service: Service,
    report: watch::Receiver<Arc<Report>>,
}

impl Warnings {
    /// Starts the checks, unless the node runs without prediction. They end at shutdown.
    pub fn start(service: Service, features: (Jobs, Connectors, Mirrors)) -> Self {
        let (sender, report) = watch::channel(Arc::default());
        if service.insights().metrics().is_some() {
            let service = service.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = service.shutting_down() => {}
                    () = driver::run(&service, &features, sender) => {}
                }
            });
        }
        Self { service, report }
    }

    /// Returns the warnings that the caller may see, the most urgent first.
    pub fn list(&self, caller: &Caller) -> Result<Report, ServiceError> {
        let visible = self.service.access().visibility(caller)?;
        let all: Arc<Report> = self.report.borrow().clone();
        let shown = all.warnings.iter().filter(|one| {
            one.topic.as_ref().map_or(visible.is_complete(), |topic| visible.has_topic(topic))
                && one.subscription.as_ref().is_none_or(|id| visible.has_group(id))
                && (one.reader.is_none() || visible.is_complete())
        });
        // The other nodes may have warnings that a starting node has not copied yet.
        let is_starting = all.watched.is_zero() && self.service.insights().metrics().is_some();
        let is_partial = all.is_partial || is_starting && self.service.view().nodes.len() > 1;
        Ok(Report { warnings: shown.cloned().collect(), is_partial, ..*all })
    }

    /// Returns one health finding for each kind of warning that is active.
    pub fn findings(&self, caller: &Caller) -> Vec<HealthFinding> {
        let report = self.list(caller).unwrap_or_default();
        let finding = |all: &[Warning]| {
            let Warning { kind, summary, cause, remedy, .. } = &all[0];
            let mut detail = format!("{summary}: {cause}; {remedy}");
            if all.len() > 1 {
                detail.push_str(&format!("; `sprawlctl warnings` lists {} more", all.len() - 1));
            }
            let (code, subject) = kind.finding();
            HealthFinding { code, subject, severity: Severity::Warning, detail }
        };
        report.warnings.chunk_by(|one, other| one.kind == other.kind).map(finding).collect()
    }
}
