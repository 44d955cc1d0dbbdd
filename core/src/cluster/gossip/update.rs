//! Membership updates, as they are sent between nodes.

use serde::{Deserialize, Serialize};

use super::member::{Description, Incarnation, Member, MemberState};
use crate::ids::DiskId;

/// The maximum number of nodes listed as suspecting a member: the first accuser, plus the
/// confirmations that can shorten the timeout.
pub(super) const ACCUSERS_MAX: usize = 4;
/// The maximum size of an update's fixed part, in bytes: disk id, boot, counter, state and
/// description flag.
const FIXED_BYTES_MAX: usize = 17 + 9 + 9 + 1 + 1;
/// The maximum size of a description without its strings, in bytes: addresses, capacity, version
/// and lengths.
const ABOUT_BYTES_MAX: usize = 2 * 20 + 9 + 3 + 2 * 3;
/// The maximum size of one accuser, in bytes.
const ACCUSER_BYTES_MAX: usize = 17;

/// The state of a member as reported in an update.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum ReportedState {
    /// The member responds.
    Healthy,
    /// The member is suspect: the listed nodes could not reach it.
    Suspect(Vec<DiskId>),
    /// The member did not refute a suspicion in time.
    Failed,
    /// The member is leaving.
    Left,
}

impl ReportedState {
    /// Returns the corresponding member state.
    pub(super) fn state(&self) -> MemberState {
        match self {
            Self::Healthy => MemberState::Healthy,
            Self::Suspect(_) => MemberState::Suspect,
            Self::Failed => MemberState::Failed,
            Self::Left => MemberState::Left,
        }
    }
}

/// An update about one member.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct MemberUpdate {
    /// The member.
    pub disk: DiskId,
    /// The incarnation that the update applies to.
    pub incarnation: Incarnation,
    /// The reported state.
    pub reported: ReportedState,
    /// The member's description for the boot in `incarnation`. Sent with healthy updates and in
    /// exchanges.
    pub about: Option<Description>,
}

impl MemberUpdate {
    /// Builds an update from a member's record. `accusers` is used if the member is suspect.
    pub(super) fn of(member: &Member, accusers: &[DiskId]) -> Self {
        let reported = match member.state() {
            MemberState::Healthy => ReportedState::Healthy,
            MemberState::Suspect => ReportedState::Suspect(accusers.to_vec()),
            MemberState::Failed => ReportedState::Failed,
            MemberState::Left => ReportedState::Left,
        };
        let incarnation = member.incarnation();
        let current = member.described == incarnation.boot;
        let about = (current && member.state() == MemberState::Healthy)
            .then(|| Description::clone(&member.about));
        Self { disk: member.disk, incarnation, reported, about }
    }

    /// Builds an update that includes the description in any state, for a peer that may not know
    /// the member.
    pub(super) fn with_description(member: &Member, accusers: &[DiskId]) -> Self {
        let current = member.described == member.incarnation().boot;
        let about = current.then(|| Description::clone(&member.about));
        Self { about, ..Self::of(member, accusers) }
    }

    /// Returns an upper bound on the encoded size, in bytes.
    pub(super) fn bytes_max(&self) -> usize {
        let about = self
            .about
            .as_ref()
            .map_or(0, |about| ABOUT_BYTES_MAX + about.name.len() + about.zone.len());
        let accusers = match &self.reported {
            ReportedState::Suspect(by) => 1 + by.len() * ACCUSER_BYTES_MAX,
            ReportedState::Healthy | ReportedState::Failed | ReportedState::Left => 0,
        };
        FIXED_BYTES_MAX + about + accusers
    }

    /// Returns whether all values are within their limits.
    pub(super) fn is_plausible(&self) -> bool {
        let accusers_fit = match &self.reported {
            ReportedState::Suspect(by) => by.len() <= ACCUSERS_MAX,
            ReportedState::Healthy | ReportedState::Failed | ReportedState::Left => true,
        };
        let about = self.about.as_ref().is_none_or(Description::is_plausible);
        accusers_fit && about && self.incarnation.is_plausible()
    }
}
