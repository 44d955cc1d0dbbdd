//! Errors for changes of roles, users, tokens and quotas.

/// The reason why a name or a change of the access policy is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum AccessError {
    /// The name of a role, user, token or quota is invalid.
    #[error(
        "a name must have 1 to 128 ASCII letters, digits and '_.-@+', and start with a letter or \
         a digit"
    )]
    BadName,
    /// A principal or a selector of principals is invalid.
    #[error(
        "expected KIND:NAME, where KIND is user, token, cert, oidc, ldap, oidc-group or \
         ldap-group, and NAME has 1 to 512 bytes without control characters"
    )]
    BadPrincipal,
    /// A user or token names a role that does not exist.
    #[error("role '{0}' does not exist")]
    NoRole(String),
    /// A session belongs to a user that does not exist.
    #[error("user '{0}' does not exist")]
    NoUser(String),
    /// The role is built in.
    #[error("role '{0}' is built in, and cannot be changed or deleted")]
    BuiltIn(String),
    /// Another API token has the name.
    #[error("a token named '{0}' exists; revoke it first, or choose another name")]
    TokenNameTaken(String),
    /// The cluster has the maximum number of records of this kind.
    #[error("the cluster has reached its limit of {1} {0}")]
    TooMany(&'static str, usize),
    /// The record exceeds the size limit of a setting.
    #[error("the definition is larger than {0} bytes")]
    TooLarge(usize),
    /// The policy changed after the request had read it.
    #[error("the access policy was changed concurrently; send the request again")]
    Concurrent,
}
