//! TransactionFollowsProtocol: a transaction is over only once its partitions have the outcome.

use std::time::Duration;

use sprawl_core::broker::log::MarkerKind;
use sprawl_core::tasks::transactions::{Participant, TransactionAction, TransactionReply};

use super::calls::TransactionCall;
use super::transactions::is_open;
use super::{Cluster, Confirmation, Verdict, blame};

/// The coordinator replies without the confirmations after 3 s, or if 16 calls wait. Within these
/// bounds, neither can be the cause of a reply.
const WAIT_MAX: Duration = Duration::from_secs(2);
const WAITING_CALLS_MAX: usize = 8;

/// Checks that each request that has decided a transaction has waited for all its partitions.
pub(crate) fn check_markers(
    calls: &[TransactionCall],
    confirmations: &[Confirmation],
    cluster: &Cluster,
) -> Verdict {
    for call in calls {
        let Some(number) = unconfirmed_partition(call, confirmations) else { continue };
        let waiting = calls
            .iter()
            .filter(|it| it.term == call.term && (it.at..=it.answered_at).contains(&call.at));
        if call.answered_at <= call.at + WAIT_MAX && waiting.count() <= WAITING_CALLS_MAX {
            let problem = format!(
                "the transaction has ended before partition {number} confirmed the outcome"
            );
            return Err(blame(call, &problem, cluster));
        }
    }
    Ok(())
}

/// If a call has decided a transaction, returns a partition that has not confirmed by its reply.
fn unconfirmed_partition(call: &TransactionCall, confirmations: &[Confirmation]) -> Option<u32> {
    let open = call.before.as_ref().filter(|it| is_open(it))?;
    let is_end = matches!(
        &call.action,
        TransactionAction::End(producer, _) | TransactionAction::EndEpoch(producer, ..)
            if *producer == open.producer
    );
    if !is_end || matches!(call.reply, None | Some(TransactionReply::Refused(_))) {
        return None;
    }
    open.participants.iter().find_map(|participant| {
        let Participant::Partition { number, .. } = participant else { return None };
        let is_confirmed = confirmations.iter().any(|it| {
            it.partition == *number
                && it.marker.producer.id == open.producer.id
                && it.marker.kind != MarkerKind::Begin
                && (call.at..=call.answered_at).contains(&it.at)
        });
        (!is_confirmed).then_some(*number)
    })
}
