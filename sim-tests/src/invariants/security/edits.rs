//! RemovedAccessStaysRemoved and EditKeepsOmittedFields: the outcome of competing edits.

use sprawl_core::cluster::access::AccessPolicy;

use crate::invariants::Findings;

/// The access that an edit removes. The role and the token of a contest have the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    /// All members of the role.
    Members,
    /// The role itself.
    Role,
    /// All roles of the token.
    TokenRoles,
}

/// Checks a policy that has an acknowledged removal, which only a stale edit competes with.
pub(crate) fn check_removal(
    name: &str,
    removal: Removal,
    policy: &AccessPolicy,
    findings: &Findings,
) {
    let role = policy.role(name);
    let is_restored = match removal {
        Removal::Members => role.is_some_and(|role| !role.members.is_empty()),
        Removal::Role => role.is_some(),
        Removal::TokenRoles => policy.token_named(name).is_some_and(|it| !it.roles.is_empty()),
    };
    if is_restored {
        let detail = format!("a stale edit of {name} undid the removal of {removal:?}");
        findings.violated("RemovedAccessStaysRemoved", detail);
    }
    if removal == Removal::Members && role.is_some_and(|role| role.grants.is_empty()) {
        let detail = format!("role {name} lost its grants to an edit that named only its members");
        findings.violated("EditKeepsOmittedFields", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};
    use crate::invariants::security::TOPICS;
    use crate::invariants::security::grants::tests::policy;

    #[test]
    fn deleted_role_must_stay_deleted() {
        let check = |name, removal| {
            violations_of(|findings| check_removal(name, removal, &policy(&TOPICS), findings))
        };
        assert_eq!([check("role", Removal::Members), check("other", Removal::Role)], [HOLDS; 2]);
        assert_eq!(check("role", Removal::Role), ["RemovedAccessStaysRemoved"]);
    }
}
