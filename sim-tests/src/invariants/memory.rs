//! The promises of `docs/operating/memory.md`: what a node does at each level of memory pressure.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use sprawl_io::memory::{Pressure, Saving};

use super::Findings;
use crate::time::format_time;

/// The part that all errors for lack of memory have in their detail.
const REMEDY: &str = "--memory-limit";

/// A request's effect on the use of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// It adds something that lasts, such as a topic, or it starts a query.
    State,
    Publish,
    Read,
    /// It frees memory: an acknowledgement, an offset commit or a deletion.
    Relief,
}

/// Whether the detail of an error names the lack of memory as its cause.
pub(crate) fn is_lack_of_memory(detail: &str) -> bool {
    detail.contains(REMEDY)
}

/// Checks RefusalNeedsPressure for the savings that a node has made at one level of pressure.
pub(crate) fn check_savings(
    savings: &BTreeMap<Saving, u64>,
    pressure: Pressure,
    since: Duration,
    findings: &Findings,
) {
    for (saving, times) in savings.iter().filter(|(saving, _)| pressure < threshold(**saving)) {
        let pressure = pressure.as_str();
        let since = format_time(since);
        let detail = format!(
            "a node did {saving:?} {times} times, although its memory pressure has been \
             {pressure} since {since}"
        );
        findings.violated("RefusalNeedsPressure", detail);
    }
}

/// Checks MemoryLimitHolds for a request that has succeeded. `pressure` is that of its node, if it
/// stayed the same for the whole request.
pub(crate) fn check_accepted(
    request: &str,
    work: Work,
    pressure: Option<Pressure>,
    findings: &Findings,
) {
    let Some(pressure) = pressure else { return };
    let is_forbidden = match work {
        Work::State => pressure >= Pressure::High,
        Work::Publish => pressure == Pressure::Exhausted,
        Work::Read | Work::Relief => false,
    };
    if is_forbidden {
        let pressure = pressure.as_str();
        let detail = format!("{request} succeeded while the node's memory was {pressure}");
        findings.violated("MemoryLimitHolds", detail);
    }
}

/// Checks the response to an HTTP request. Returns whether it was refused for lack of memory.
pub(crate) fn check_response(
    request: &str,
    work: Work,
    pressure: Option<Pressure>,
    response: Option<(u16, &Value)>,
    findings: &Findings,
) -> bool {
    let Some((status, body)) = response else { return false };
    if (200..300).contains(&status) {
        check_accepted(request, work, pressure, findings);
    }
    if !body["detail"].as_str().is_some_and(is_lack_of_memory) {
        return false;
    }
    let is_documented = status == 503
        && body["type"] == "urn:sprawl:problem:overloaded"
        && (work != Work::Publish || body["stored"] == "no");
    if !is_documented {
        findings.violated("MemoryLimitHolds", format!("{request} got {status} {body}"));
    }
    if work == Work::Relief {
        findings.violated("ReliefIsNeverRefused", format!("{request} got {status} {body}"));
    }
    true
}

/// Checks MemoryLimitHolds for the codes of the findings in a node's health.
pub(crate) fn check_health(codes: &[&str], pressure: Pressure, findings: &Findings) {
    // With these findings, a node checks nothing else.
    if codes.iter().any(|code| ["node_stopped", "shards_unresponsive"].contains(code)) {
        return;
    }
    let expected = match pressure {
        Pressure::Normal => None,
        Pressure::High => Some("memory_high"),
        Pressure::Exhausted => Some("memory_exhausted"),
    };
    if codes.iter().copied().find(|code| code.starts_with("memory_")) != expected {
        let pressure = pressure.as_str();
        let detail = format!("a node's memory is {pressure}, but its health reports {codes:?}");
        findings.violated("MemoryLimitHolds", detail);
    }
}

/// Returns the pressure from which the manual allows a saving.
fn threshold(saving: Saving) -> Pressure {
    match saving {
        // These also follow from a full share of the limit.
        Saving::QueryEnded | Saving::ReadShrunk | Saving::BatchShrunk | Saving::TableShrunk => {
            Pressure::Normal
        }
        Saving::StateRejected | Saving::MqttConnectionDelayed | Saving::MqttQueueShrunk => {
            Pressure::High
        }
        Saving::PublishRejected
        | Saving::ReadRejected
        | Saving::ResponseWithheld
        | Saving::DiskReadPaced
        | Saving::JobFetchDelayed => Pressure::Exhausted,
    }
}

/// Returns the name of a saving in the summary of a sweep.
pub(crate) fn saving_name(saving: Saving) -> &'static str {
    match saving {
        Saving::StateRejected => "new state rejected for memory",
        Saving::PublishRejected => "publishes rejected for memory",
        Saving::ReadRejected => "reads rejected for memory",
        Saving::ResponseWithheld => "responses withheld for memory",
        Saving::QueryEnded => "queries ended for memory",
        Saving::MqttConnectionDelayed => "pauses of MQTT listeners",
        Saving::MqttQueueShrunk => "overflows of reduced MQTT queues",
        Saving::ReadShrunk => "shrunk reads from storage",
        Saving::BatchShrunk => "shrunk batches of sinks and mirrors",
        Saving::TableShrunk => "shrunk tables of tasks",
        Saving::DiskReadPaced => "paced disk reads",
        Saving::JobFetchDelayed => "delayed fetches of tasks",
    }
}
