//! Checks the selectors of principals that clients put in roles and quotas.

use sprawl_core::cluster::access::Selector;

use crate::ServiceError;

/// Rejects a list that was written as one selector, and would match nobody.
///
/// The names of certificates and of outside identities may have commas and spaces. There, only a
/// further `KIND:NAME` shows a list.
pub(crate) fn check_single(field: &str, selector: &Selector) -> Result<(), ServiceError> {
    let text = selector.as_str();
    let is_local = text.starts_with("user:") || text.starts_with("token:");
    let mut rest = text.split([',', ';', ' ']).skip(1);
    if rest.any(|part| is_local || (part.contains(':') && part.parse::<Selector>().is_ok())) {
        let reason = format!(
            "'{text}' is not one principal; a role takes each member as an item of its own, and a \
             quota takes one principal, group or pattern"
        );
        return Err(ServiceError::invalid(field, reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_rejected_but_names_with_commas_are_not() {
        let check = |text: &str| check_single("members", &text.parse().expect("a selector"));
        for list in ["user:ann, user:bob", "user:ann,bob", "token:a b", "oidc:ann;oidc-group:ops"] {
            assert!(check(list).is_err(), "{list}");
        }
        for one in ["*", "user:a*", "cert:Doe, Jane", "ldap-group:cn=a,dc=b", "oidc-group:Team *"] {
            assert!(check(one).is_ok(), "{one}");
        }
    }
}
