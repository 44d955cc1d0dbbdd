//! Clients that create and delete topics through any node, and record which changes were
//! acknowledged.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::TopicName;
use sprawl_io::handle::NodeHandle;

use super::crowd::Crowd;
use super::machine::Machine;
use super::watch::Watch;
use crate::invariants::{Findings, MetadataLinearizable};
use crate::plan::Draw;

/// Time within which a node that no fault affects must respond.
const ANSWER_WAIT: Duration = Duration::from_secs(20);

/// The metadata changes requested and acknowledged, over all clients. Clones share the state.
#[derive(Clone)]
pub(super) struct Book {
    crowd: Crowd,
    findings: Findings,
    watch: Watch,
    inner: Arc<Mutex<Written>>,
}

#[derive(Default)]
struct Written {
    changes: MetadataLinearizable,
    agreed: u64,
    unknown: u64,
}

/// The outcome of a metadata change. The variant names are part of the run's event hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Agreed,
    Refused,
    Unknown,
}

impl Book {
    pub(super) fn new(crowd: Crowd, findings: Findings, watch: Watch) -> Self {
        Self { crowd, findings, watch, inner: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Written> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn counts(&self) -> (u64, u64) {
        let written = self.lock();
        (written.agreed, written.unknown)
    }

    /// Checks a node's view against all acknowledged changes.
    pub(super) fn check(&self, machine: usize, node: &NodeHandle) {
        let (view, Written { changes, .. }) = (node.view(), &*self.lock());
        let has = |name: &TopicName| view.topics.contains_key(name);
        changes.check(machine, changes.names(), has, &self.findings);
    }

    /// Creates or deletes a topic through a machine, and records the outcome.
    pub(super) async fn ask(&self, machine: &Machine, name: &TopicName, make: bool) -> Fate {
        let Some(node) = machine.handle() else { return Fate::Refused };
        let touched = machine.touched();
        let (patch, topic) = (ConfigPatch::default(), name.clone());
        let request = match make {
            true => ControlRequest::ConfigureTopic { name: topic, patch, reset: false },
            false => ControlRequest::DeleteTopic { name: topic },
        };
        self.lock().changes.asked(name);
        let answered = tokio::time::timeout(ANSWER_WAIT, node.control(request)).await;
        let undisturbed = machine.touched() == touched;
        let mut written = self.lock();
        let fate = match answered {
            Err(_) => {
                if undisturbed {
                    let detail = format!("machine {} did not respond to a metadata change", machine.number);
                    self.findings.violated("EveryRequestResolves", detail);
                }
                Fate::Unknown
            }
            Ok(ControlResponse::Done) => Fate::Agreed,
            Ok(ControlResponse::Refused(_)) => Fate::Refused,
            Ok(
                ControlResponse::Unknown
                | ControlResponse::Subscribed { .. }
                | ControlResponse::Status(_),
            ) => Fate::Unknown,
        };
        self.watch.client(&format!("machine {}: {name} {make}: {fate:?}", machine.number));
        written.unknown += u64::from(fate == Fate::Unknown);
        if fate == Fate::Agreed {
            written.agreed += 1;
            written.changes.agreed(name, make);
            // The node that acknowledged the change must have it in its view.
            if undisturbed {
                let has = |name: &TopicName| node.view().topics.contains_key(name);
                written.changes.check(machine.number, [name].into_iter(), has, &self.findings);
            }
        }
        fate
    }
}

/// Creates and deletes topics until the workload stops.
pub(super) async fn change(book: Book, client: u64, pause_ms: u64, mut dice: Draw) {
    let mut own: Vec<TopicName> = Vec::new();
    for number in 0_u64.. {
        tokio::time::sleep(Duration::from_millis(dice.range(1, pause_ms * 2))).await;
        if book.crowd.is_closed() {
            return;
        }
        let Some(machine) = book.crowd.pick(&mut dice) else { continue };
        if own.len() > 3 && dice.percent(40) {
            let name = own.swap_remove(dice.range(0, own.len() as u64 - 1) as usize);
            book.ask(&machine, &name, false).await;
        } else {
            let name: TopicName = format!("t{client}-{number}").parse().expect("the topic name is valid");
            if book.ask(&machine, &name, true).await == Fate::Agreed {
                own.push(name);
            }
        }
    }
}
