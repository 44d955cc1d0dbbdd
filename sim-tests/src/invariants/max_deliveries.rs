//! MaxDeliveries: a message is delivered at most as often as its subscription allows, plus once per
//! restart of the node. A restarted node knows only of the redeliveries that it had logged.

use super::Findings;
use crate::history::{DeliveryRecord, ObservedMessage, RequestWindow, SubscriptionRecord};

/// Records a delivery, and checks the message's delivery count.
pub(crate) fn check_count(
    subscribed: &mut SubscriptionRecord,
    seen: &ObservedMessage,
    asked: RequestWindow,
    findings: &Findings,
) {
    let first = DeliveryRecord { starts: asked.starts, ..DeliveryRecord::default() };
    let key = (seen.topic, seen.id.clone());
    let received = subscribed.received.entry(key).or_insert(first);
    received.count += 1;
    let starts = asked.starts_after - received.starts;
    let count = received.count;
    let most = subscribed.max_deliver + starts;
    if count > most {
        let id = &seen.id;
        let offset = seen.offset;
        let max = subscribed.max_deliver;
        let detail = format!(
            "{id} at {offset} was delivered {count} times; the limit is {max} plus {starts} for \
             restarts"
        );
        findings.violated("MaxDeliveries", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(max_deliver: u64, starts: &[u64]) -> Vec<&'static str> {
        let mut subscribed = SubscriptionRecord { max_deliver, ..SubscriptionRecord::default() };
        let findings = Findings::default();
        let seen = ObservedMessage { id: "a".into(), ..ObservedMessage::default() };
        for &starts in starts {
            let asked = RequestWindow { starts, starts_after: starts, ..RequestWindow::default() };
            check_count(&mut subscribed, &seen, asked, &findings);
        }
        findings.violations().into_keys().collect()
    }

    #[test]
    fn delivery_limit_grows_by_one_per_restart() {
        assert_eq!(violations(2, &[1, 1]), [""; 0]);
        assert_eq!(violations(2, &[1, 1, 1]), ["MaxDeliveries"]);
        assert_eq!(violations(2, &[1, 1, 2]), [""; 0]);
        assert_eq!(violations(2, &[1, 1, 2, 2]), ["MaxDeliveries"]);
    }
}
