//! The rules of Kafka's protocols, as conditions on the recorded calls.
//!
//! A rule sees the state before a call, the request, the reply and the state after it. Between two
//! calls only a timer may change the state, and neither too early nor too late.

mod classic;
mod classic_joins;
mod consumer;
mod markers;
mod mixed;
mod offsets;
mod records;
mod resets;
mod targets;
mod timer;
mod transactions;

use std::fmt::Debug;

use sprawl_core::tasks::groups::{ClassicError, GroupReply, OffsetsError, OffsetsReply};

pub(super) use classic::check_classic;
pub(super) use consumer::check_consumers;
pub(super) use markers::check_markers;
pub(super) use mixed::{check_mixed, owned_in, subscription_owning};
pub(super) use offsets::{OffsetsModel, committed_offset};
pub(super) use records::ProducedRecords;
pub(super) use resets::check_resets;
pub(super) use transactions::{check_transactions, forgets_idle_ids};

use super::calls::{self, Call, GroupCall};
use super::recorder::Confirmation;
use super::{Cluster, CoordinatorPlan};
use crate::invariants::wording;

/// The result of a rule. An error says what the coordinator has done wrong.
type Verdict = Result<(), String>;

/// Applies `check` to each observed call, and to its predecessor if that was observed too.
fn check_each<'a, Action: Debug, State: Debug + PartialEq, Reply: Debug>(
    calls: &'a [Call<Action, State, Reply>],
    cluster: &Cluster,
    mut check: impl FnMut(
        Option<&'a Call<Action, State, Reply>>,
        &'a Call<Action, State, Reply>,
    ) -> Verdict,
) -> Verdict {
    let mut previous = None;
    let mut skipped_term = None;
    for call in calls {
        // The rules cannot follow what a coordinator has in memory once they have missed a call.
        if !call.is_observed || skipped_term == Some(call.term) {
            skipped_term = Some(call.term);
            previous = None;
            continue;
        }
        let is_harmless = !call.is_refused() || call.before == call.after;
        let verdict = ensure(is_harmless, "a refused request has had an effect");
        if let Err(problem) = verdict.and_then(|()| check(previous, call)) {
            previous.into_iter().for_each(|previous| log_call(previous, cluster));
            return Err(blame(call, &problem, cluster));
        }
        previous = Some(call);
    }
    Ok(())
}

/// Logs the call that has broken a rule, and returns the description of the violation.
fn blame(
    call: &Call<impl Debug, impl Debug, impl Debug>,
    problem: &str,
    cluster: &Cluster,
) -> String {
    log_call(call, cluster);
    format!("in the call at {:.3?}: {problem}", call.at)
}

fn log_call(call: &Call<impl Debug, impl Debug, impl Debug>, cluster: &Cluster) {
    let Call { at, term, action, before, after, reply, .. } = call;
    cluster.log(|| format!("rules: at {at:.3?}, the coordinator of {term:?} has {before:?}"));
    cluster.log(|| format!("rules: it answers {action:?} with {reply:?}"));
    cluster.log(|| format!("rules: it then has {after:?}"));
}

fn ensure(holds: bool, problem: &str) -> Verdict {
    if holds { Ok(()) } else { Err(problem.to_owned()) }
}

fn ensure_equal<T: Debug + PartialEq>(what: &str, found: T, expected: T) -> Verdict {
    if found == expected {
        Ok(())
    } else {
        Err(format!(
            "{what} is {}, but must be {}",
            wording::in_words(&found),
            wording::in_words(&expected)
        ))
    }
}

impl<Action, State: PartialEq, Reply: Debug + PartialEq> Call<Action, State, Reply> {
    /// Checks the reply, if the coordinator has lived to give one.
    fn replies(&self, expected: &Reply) -> Verdict {
        self.reply.as_ref().map_or(Ok(()), |reply| ensure_equal("the reply", reply, expected))
    }

    fn changes_nothing(&self) -> Verdict {
        ensure(self.before == self.after, "the request has had an effect that it must not have")
    }

    fn only_replies(&self, expected: &Reply) -> Verdict {
        self.replies(expected)?;
        self.changes_nothing()
    }
}

impl GroupCall {
    /// Checks whether, and why, a commit is rejected because of its sender.
    fn fences_commit(&self, expected: Option<ClassicError>) -> Verdict {
        let found = match &self.reply {
            Some(GroupReply::Offsets(OffsetsReply::Rejected(OffsetsError::Member(error)))) => {
                Some(*error)
            }
            Some(_) => None,
            None => return Ok(()),
        };
        if found == expected {
            return Ok(());
        }
        let does = match found {
            Some(error) => format!("answers '{}' to", wording::in_words(&error)),
            None => "accepts".to_owned(),
        };
        let must = match expected {
            Some(error) => format!("answer '{}'", wording::in_words(&error)),
            None => "accept it".to_owned(),
        };
        Err(format!("the coordinator {does} the sender of a commit, but must {must}"))
    }

    /// Checks that offsets can be deleted exactly if no member consumes their topic.
    fn guards_deletion(&self, is_consumed: bool) -> Verdict {
        let rejected = OffsetsReply::Rejected(OffsetsError::TopicConsumed);
        self.replies(&GroupReply::Offsets(if is_consumed {
            rejected
        } else {
            OffsetsReply::Stored
        }))
    }
}
