//! Reports that persistent MQTT sessions lose unread messages, with one warning for all of them.
//!
//! A device that is away is normal, so a backlog alone raises nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::tasks::mqtt::{RETAINED_PARTITION, SessionReply, SessionRequest, sessions_topic};
use sprawl_server_service::Service;
use tokio::time::timeout;

use crate::expiry::LOSS_HOLD_TIME;
use crate::warning::{Kind, Warning};

/// The time between reads. It spans several rounds, because a read makes the task count backlogs.
const READ_INTERVAL: Duration = Duration::from_secs(60);
const READ_WAIT: Duration = Duration::from_secs(1);

/// Follows the session partitions that this node leads.
#[derive(Default)]
pub(crate) struct SessionLosses {
    /// The latest total of lost messages, by partition number.
    totals: BTreeMap<u32, u64>,
    next_read: Duration,
    raised_until: Duration,
}

impl SessionLosses {
    pub(crate) async fn check(&mut self, service: &Service, now: Duration) -> Option<Warning> {
        if now >= self.next_read {
            self.next_read = now + READ_INTERVAL;
            for number in 0..RETAINED_PARTITION {
                if !is_leader(service, number) {
                    self.totals.remove(&number);
                } else if let Some(total) = read_total(service, number).await {
                    self.observe(now, number, total);
                }
            }
        }
        self.warning(now)
    }

    fn observe(&mut self, now: Duration, number: u32, total: u64) {
        // Totals survive restarts, so the first one says nothing about the present.
        if self.totals.insert(number, total).is_some_and(|before| before < total) {
            self.raised_until = now + LOSS_HOLD_TIME;
        }
    }

    /// The warning names no node, so that those of all leaders merge into one.
    fn warning(&self, now: Duration) -> Option<Warning> {
        if now >= self.raised_until {
            return None;
        }
        let summary = String::from("persistent MQTT sessions have lost unread messages");
        let cause =
            "retention or a topic's deletion removed them while their clients were away or slow";
        let remedy = "keep the retention above the session expiry, or delete abandoned sessions; \
             `sprawlctl mqtt sessions` lists their backlogs";
        Some(Warning {
            reader: Some(String::from("MQTT sessions")),
            time_left: Some(Duration::ZERO),
            ..Warning::new(Kind::UnreadExpiring, summary, cause, remedy)
        })
    }
}

fn is_leader(service: &Service, number: u32) -> bool {
    let view = service.view();
    let topic = sessions_topic();
    let me = service.identity().disk;
    view.partition_number(&topic, number).is_some_and(|one| one.leader == me)
}

async fn read_total(service: &Service, number: u32) -> Option<u64> {
    let request = SessionRequest::Statistics(number);
    let reply = timeout(READ_WAIT, service.mqtt().call_session_task(&request)).await.ok()?.ok()?;
    let SessionReply::Statistics(statistics) = reply else { return None };
    Some(statistics.counters.lost)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::warning::Report;

    fn after(totals: &[(u32, u64)]) -> SessionLosses {
        let mut losses = SessionLosses::default();
        for &(number, total) in totals {
            losses.observe(Duration::ZERO, number, total);
        }
        losses
    }

    #[test]
    fn old_losses_raise_no_warning() {
        assert!(after(&[(0, 7), (1, 9), (0, 7), (1, 0)]).warning(Duration::ZERO).is_none());
    }

    #[test]
    fn new_loss_is_reported_for_the_hold_time() {
        let mut losses = after(&[(0, 7), (0, 8)]);
        losses.observe(READ_INTERVAL, 0, 8);
        assert!(losses.warning(LOSS_HOLD_TIME / 2).is_some());
        assert!(losses.warning(LOSS_HOLD_TIME).is_none());
    }

    #[test]
    fn losses_at_several_leaders_merge_into_one_warning() {
        let leaders = [after(&[(0, 0), (0, 5)]), after(&[(1, 0), (1, 100_000)])];
        let all: Vec<Warning> =
            leaders.iter().filter_map(|one| one.warning(Duration::ZERO)).collect();
        assert_eq!(all.len(), 2);
        assert_eq!(Report::new(all, &Report::default()).warnings.len(), 1);
    }
}
