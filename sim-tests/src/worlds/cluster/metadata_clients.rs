//! Clients that create and delete topics through any node, and record which changes were
//! acknowledged.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::TopicName;
use sprawl_io::handle::NodeHandle;

use super::endpoints::Endpoints;
use super::machine::Machine;
use super::observer::ClusterObserver;
use crate::invariants::{Findings, MetadataLinearizable};
use crate::plan::SimRng;

/// Time within which a node that no fault affects must respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The metadata changes requested and acknowledged, over all clients. Clones share the state.
#[derive(Clone)]
pub(super) struct MetadataHistory {
    endpoints: Endpoints,
    findings: Findings,
    observer: ClusterObserver,
    inner: Arc<Mutex<HistoryState>>,
}

#[derive(Default)]
struct HistoryState {
    changes: MetadataLinearizable,
    committed: u64,
    unknown: u64,
}

/// The outcome of a metadata change. The variant names are part of the run's event hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeOutcome {
    Agreed,
    Refused,
    Unknown,
}

impl MetadataHistory {
    pub(super) fn new(endpoints: Endpoints, findings: Findings, observer: ClusterObserver) -> Self {
        Self { endpoints, findings, observer, inner: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, HistoryState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn counts(&self) -> (u64, u64) {
        let state = self.lock();
        (state.committed, state.unknown)
    }

    /// Whether these clients have created or deleted a topic.
    pub(super) fn has_used(&self, topic: &TopicName) -> bool {
        self.lock().changes.names().any(|name| name == topic)
    }

    /// Checks a node's view against all acknowledged changes.
    pub(super) fn check(&self, machine: usize, node: &NodeHandle) {
        let view = node.view();
        let HistoryState { changes, .. } = &*self.lock();
        let has = |name: &TopicName| view.topics.contains_key(name);
        changes.check(machine, changes.names(), has, &self.findings);
    }

    /// Creates or deletes a topic through a machine, and records the outcome.
    pub(super) async fn request_change(
        &self,
        machine: &Machine,
        name: &TopicName,
        make: bool,
    ) -> ChangeOutcome {
        let Some(node) = machine.handle() else { return ChangeOutcome::Refused };
        let touched = machine.disruptions();
        let topic = name.clone();
        let request = match make {
            true => ControlRequest::ConfigureTopic {
                name: topic,
                patch: ConfigPatch::default(),
                reset: false,
            },
            false => ControlRequest::DeleteTopic { name: topic },
        };
        self.lock().changes.on_requested(name);
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, node.control(request)).await;
        let undisturbed = machine.disruptions() == touched;
        let mut state = self.lock();
        let outcome = match response {
            Err(_) => {
                if undisturbed {
                    let detail =
                        format!("machine {} did not respond to a metadata change", machine.number);
                    self.findings.violated("EveryRequestResolves", detail);
                }
                ChangeOutcome::Unknown
            }
            Ok(ControlResponse::Done) => ChangeOutcome::Agreed,
            Ok(ControlResponse::Refused(_)) => ChangeOutcome::Refused,
            Ok(
                ControlResponse::Unknown
                | ControlResponse::Subscribed { .. }
                | ControlResponse::Resized(_)
                | ControlResponse::Status(_),
            ) => ChangeOutcome::Unknown,
        };
        self.observer
            .log_client(&format!("machine {}: {name} {make}: {outcome:?}", machine.number));
        state.unknown += u64::from(outcome == ChangeOutcome::Unknown);
        if outcome == ChangeOutcome::Agreed {
            state.committed += 1;
            state.changes.on_committed(name, make);
            // The node that acknowledged the change must have it in its view.
            if undisturbed {
                let has = |name: &TopicName| node.view().topics.contains_key(name);
                state.changes.check(machine.number, [name].into_iter(), has, &self.findings);
            }
        }
        outcome
    }
}

/// Creates and deletes topics until the workload stops.
pub(super) async fn run_client(
    history: MetadataHistory,
    client: u64,
    pause_ms: u64,
    mut rng: SimRng,
) {
    let mut own: Vec<TopicName> = Vec::new();
    for number in 0_u64.. {
        tokio::time::sleep(Duration::from_millis(rng.range(1, pause_ms * 2))).await;
        if history.endpoints.is_closed() {
            return;
        }
        let Some(machine) = history.endpoints.pick(&mut rng) else { continue };
        if own.len() > 3 && rng.percent(40) {
            let name = own.swap_remove(rng.range(0, own.len() as u64 - 1) as usize);
            history.request_change(&machine, &name, false).await;
        } else {
            let name: TopicName =
                format!("t{client}-{number}").parse().expect("the topic name is valid");
            if history.request_change(&machine, &name, true).await == ChangeOutcome::Agreed {
                own.push(name);
            }
        }
    }
}
