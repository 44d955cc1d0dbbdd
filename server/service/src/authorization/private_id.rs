//! Private ids: generated ids that belong to the principal for which they were generated.
//!
//! The form is `private-RANDOM-TAG`, where the tag is a hash of the random part and the principal.
//! Every node can therefore recognize the owner without stored state, also after a restore. The tag
//! is no secret: it lets a principal make up ids of its own, but not claim an existing one.

use sprawl_core::cluster::access::Principal;
use sprawl_core::ids::IdHash;

use super::Access;
use crate::Caller;

const PREFIX: &str = "private-";
/// The length of the random part, and of the tag.
const PART_DIGITS: usize = 32;
const ID_BYTES: usize = PREFIX.len() + PART_DIGITS + 1 + PART_DIGITS;

impl Access<'_> {
    /// Returns a new random id, which is private to the caller if it is authenticated.
    pub fn generate_id_for(self, caller: &Caller) -> String {
        let random = self.service.generate_id();
        match &caller.identity {
            Some(identity) => private_id(&random, &identity.principal),
            None => random,
        }
    }

    /// Returns whether `text` starts with an id that was generated for the caller. Always true if
    /// authentication is off.
    pub fn starts_with_id_of(self, caller: &Caller, text: &str) -> bool {
        let both = text.get(..ID_BYTES).zip(caller.identity.as_ref());
        !self.checks_permissions() || both.is_some_and(|(id, by)| is_owned_by(id, &by.principal))
    }
}

/// Returns whether an id has the private form.
pub(super) fn is_private(id: &str) -> bool {
    random_part(id).is_some()
}

/// Returns whether an id, or the group of a member's id, is private to `principal`.
pub(super) fn is_owned_by(id: &str, principal: &Principal) -> bool {
    let id = id.split_once('~').map_or(id, |(group, _)| group);
    random_part(id).is_some_and(|random| private_id(random, principal) == id)
}

fn private_id(random: &str, principal: &Principal) -> String {
    let tag = IdHash::of(format!("{random} {principal}").as_bytes());
    format!("{PREFIX}{random}-{:032x}", tag.0)
}

fn random_part(id: &str) -> Option<&str> {
    let (random, tag) = id.strip_prefix(PREFIX)?.split_once('-')?;
    let is_hex =
        |part: &str| part.len() == PART_DIGITS && part.bytes().all(|b| b.is_ascii_hexdigit());
    (is_hex(random) && is_hex(tag)).then_some(random)
}
