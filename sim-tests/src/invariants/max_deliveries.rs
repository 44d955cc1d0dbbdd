//! MaxDeliveries: a message is delivered at most as often as its subscription allows, plus once per
//! restart of the node. A restarted node knows only of the redeliveries that it had logged.

use super::Findings;
use crate::history::{Asked, Received, Seen, Subscribed};

/// Records a delivery, and checks the message's delivery count.
pub(crate) fn check_count(
    subscribed: &mut Subscribed,
    seen: &Seen,
    asked: Asked,
    findings: &Findings,
) {
    let first = Received { starts: asked.starts, ..Received::default() };
    let place = (seen.topic, seen.id.clone());
    let received = subscribed.received.entry(place).or_insert(first);
    received.count += 1;
    let starts = asked.starts_after - received.starts;
    let (count, most) = (received.count, subscribed.max_deliver + starts);
    if count > most {
        let (id, offset, max) = (&seen.id, seen.offset, subscribed.max_deliver);
        let detail = format!("{id} at {offset} was delivered {count} times; the limit is {max} plus {starts} for restarts");
        findings.violated("MaxDeliveries", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken(max_deliver: u64, starts: &[u64]) -> Vec<&'static str> {
        let mut subscribed = Subscribed { max_deliver, ..Subscribed::default() };
        let (findings, seen) = (Findings::default(), Seen { id: "a".into(), ..Seen::default() });
        for &starts in starts {
            let asked = Asked { starts, starts_after: starts, ..Asked::default() };
            check_count(&mut subscribed, &seen, asked, &findings);
        }
        findings.violations().into_keys().collect()
    }

    #[test]
    fn a_message_comes_so_often_and_once_more_for_each_start() {
        assert_eq!(broken(2, &[1, 1]), [""; 0]);
        assert_eq!(broken(2, &[1, 1, 1]), ["MaxDeliveries"]);
        assert_eq!(broken(2, &[1, 1, 2]), [""; 0]);
        assert_eq!(broken(2, &[1, 1, 2, 2]), ["MaxDeliveries"]);
    }
}
