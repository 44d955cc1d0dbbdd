//! ResetNeedsEmptyGroup: the two requests with which another client changes a group's offsets.

use sprawl_core::error::GroupError;
use sprawl_core::tasks::groups::{
    GroupAction, GroupReply, OffsetsAction, OffsetsError, OffsetsReply, OffsetsRequest,
};

use super::calls::GroupCall;
use super::{Cluster, Verdict, blame};

/// Checks that the coordinator refuses each reset exactly if the group has members.
pub(crate) fn check_resets(calls: &[GroupCall], cluster: &Cluster) -> Verdict {
    for call in calls.iter().filter(|call| call.is_observed && is_reset(&call.action)) {
        let Some(reply) = &call.reply else { continue };
        let is_refused = matches!(
            reply,
            GroupReply::Refused(GroupError::HasKafkaMembers(_))
                | GroupReply::Offsets(OffsetsReply::Rejected(OffsetsError::Member(_)))
        );
        let state = &call.before;
        let has_members = !state.classic.members.is_empty() || !state.consumers.is_empty();
        if has_members && !is_refused {
            return Err(blame(call, "a group with members was reset", cluster));
        }
        if is_refused && !has_members {
            return Err(blame(call, "a group without members could not be reset", cluster));
        }
    }
    Ok(())
}

/// Whether a request is a commit without a member, or asks whether cursors may be moved directly.
fn is_reset(action: &GroupAction) -> bool {
    if let GroupAction::Offsets(OffsetsRequest { action, .. }) = action
        && let OffsetsAction::Commit { committer, producer: None, .. } = action
    {
        return committer.generation < 0 && committer.member.is_empty();
    }
    matches!(action, GroupAction::Validate { .. })
}
