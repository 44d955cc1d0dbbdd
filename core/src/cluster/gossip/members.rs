//! The immutable member list that gossip publishes, and the contact addresses saved for the next
//! boot.

use core::net::SocketAddr;

use super::member::{Member, MemberState};
use crate::ids::{ClusterId, DiskId};
use crate::small_limits::Limit;
use crate::wire;
use crate::wire::BadFrame;

/// The maximum number of contact addresses saved for the next boot.
pub const CONTACTS_MAX: Limit<usize> = Limit::new(64, "gossip-contacts", &[3, 6]);

/// A snapshot of all members that a node knows, including itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Members {
    /// The node that took the snapshot.
    pub own: DiskId,
    /// The cluster that the node belongs to, or the first one that it saw in gossip.
    pub cluster: Option<ClusterId>,
    /// The members, sorted by disk id.
    pub all: Vec<Member>,
}

impl Members {
    /// Returns the member with this disk id.
    #[must_use]
    pub fn find(&self, disk: DiskId) -> Option<&Member> {
        let at = self.all.binary_search_by_key(&disk, |member| member.disk).ok()?;
        Some(&self.all[at])
    }

    /// Returns the number of members in this state.
    #[must_use]
    pub fn count(&self, state: MemberState) -> usize {
        self.all.iter().filter(|member| member.state() == state).count()
    }

    /// Encodes up to [`CONTACTS_MAX`] addresses of other members, live ones first, for finding the
    /// cluster after a restart.
    #[must_use]
    pub fn contacts(&self) -> Vec<u8> {
        let others = || self.all.iter().filter(|member| member.disk != self.own);
        let live = others().filter(|member| member.state().is_live());
        let rest = others().filter(|member| member.state() == MemberState::Failed);
        let all = live.chain(rest).map(|member| member.about.address);
        wire::encode(&all.take(CONTACTS_MAX.get()).collect::<Vec<_>>())
    }
}

/// Decodes the output of [`Members::contacts`].
///
/// # Errors
///
/// Returns [`BadFrame`] if the bytes are invalid. The node then uses only its seeds.
pub fn read_contacts(stored: &[u8]) -> Result<Vec<SocketAddr>, BadFrame> {
    let mut all: Vec<SocketAddr> = wire::decode(stored)?;
    all.truncate(CONTACTS_MAX.normal());
    Ok(all)
}
