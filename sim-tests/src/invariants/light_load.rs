//! LightLoadIsServed: a client with no queued requests is not shed because of other clients' load.
//!
//! Its request may be shed after the full queue timeout, which means that the disk has stalled. It
//! may also be shed while an earlier, unanswered request of the same client may still be queued.

use super::Findings;

/// Minimum wait before a light client's publish may be shed: slightly less than the node's queue
/// timeout.
const WAIT_MS: u64 = 4_990;
/// Time after which a request that got no response can no longer be in the node's queue.
const FORGOTTEN_MS: u64 = 30_000;

/// A request of a light client, which sends small requests one at a time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LightRequest {
    /// Time at which the request was sent.
    pub(crate) from_ms: u64,
    /// Time at which the response arrived, or the client stopped waiting.
    pub(crate) to_ms: u64,
    /// The last time that a request of this client got no response.
    pub(crate) unanswered_ms: Option<u64>,
    /// Whether the request was shed because of load.
    pub(crate) shed: bool,
}

/// Checks the response to a light client's request.
pub(crate) fn check_served(id: &str, request: LightRequest, findings: &Findings) {
    let LightRequest { from_ms, to_ms, unanswered_ms, shed } = request;
    let alone = unanswered_ms.is_none_or(|at| at + FORGOTTEN_MS < from_ms);
    if shed && alone && to_ms - from_ms < WAIT_MS {
        let detail = format!("{id} was sent at {from_ms} ms and shed at {to_ms} ms");
        findings.violated("LightLoadIsServed", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(to_ms: u64, unanswered_ms: Option<u64>, shed: bool) -> Vec<&'static str> {
        let findings = Findings::default();
        let request = LightRequest { from_ms: 40_000, to_ms, unanswered_ms, shed };
        check_served("a", request, &findings);
        findings.violations().into_keys().collect()
    }

    #[test]
    fn light_client_is_not_shed_before_the_queue_timeout() {
        assert_eq!(violations(40_010, None, false), [""; 0]);
        assert_eq!(violations(40_010, None, true), ["LightLoadIsServed"]);
        assert_eq!(violations(44_000, None, true), ["LightLoadIsServed"]);
        assert_eq!(violations(45_001, None, true), [""; 0], "the queue timeout has passed");
        assert_eq!(
            violations(40_010, Some(30_000), true),
            [""; 0],
            "an earlier request may still be queued"
        );
        assert_eq!(violations(40_010, Some(9_000), true), ["LightLoadIsServed"]);
    }
}
