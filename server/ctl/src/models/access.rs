//! Models of users, roles, tokens, ACLs, quotas, owners and the audit log.

use serde_json::Value;

use super::from_json::models;

models! {
    /// The caller, from `/auth/whoami`.
    struct Identity {
        principal: Option<String>,
    }

    /// The result of a login.
    struct Session {
        token: Option<String>,
    }

    /// The grants of a role or of the caller.
    struct Grants {
        grants: Vec<Grant>,
    }

    /// The actions that are allowed on some topics and groups.
    struct Grant {
        actions: Option<Vec<String>>,
        topics: Option<Vec<String>>,
        groups: Option<Vec<String>>,
        mqtt_topics: Vec<String>,
    }

    /// The response of `/auth/users`.
    struct UserList {
        users: Vec<User>,
    }

    /// A local user.
    struct User {
        name: Option<String>,
        roles: Option<Vec<String>>,
        created_at: Option<String>,
    }

    /// The response of `/auth/roles`.
    struct RoleList {
        roles: Vec<Role>,
    }

    /// A role, without its grants.
    struct Role {
        name: Option<String>,
        cluster: Option<String>,
        members: Option<Vec<String>>,
        description: Option<String>,
    }

    /// The response of `/auth/tokens`.
    struct TokenList {
        tokens: Vec<Token>,
    }

    /// An API token or a session.
    struct Token {
        id: Option<String>,
        principal: Option<String>,
        kind: Option<String>,
        roles: Option<Vec<String>>,
        expires_at: Option<String>,
        expired: Option<bool>,
        rotations: Option<u64>,
        /// The secret of a token that has just been created or rotated.
        token: Option<String>,
    }

    /// The response of `/auth/acls`.
    struct AclList {
        acls: Vec<Acl>,
    }

    /// A Kafka ACL.
    struct Acl {
        principal: Option<String>,
        permission: Option<String>,
        operation: Option<String>,
        resource_type: Option<String>,
        pattern_type: Option<String>,
        name: Option<String>,
        host: Option<String>,
    }

    /// The response of `/quotas`.
    struct QuotaList {
        quotas: Vec<Quota>,
    }

    /// A quota with its limits and usage.
    struct Quota {
        name: Option<String>,
        principal: Option<String>,
        topics: Option<Vec<String>>,
        shared: Option<bool>,
        publish_messages_per_second: Option<u64>,
        publish_bytes_per_second: Option<u64>,
        consume_messages_per_second: Option<u64>,
        consume_bytes_per_second: Option<u64>,
        max_connections: Option<u64>,
        max_topics: Option<u64>,
        max_stored_bytes: Option<u64>,
        usage: QuotaUsage,
    }

    /// The use of a quota.
    struct QuotaUsage {
        topics: Option<u64>,
        stored_bytes: Option<u64>,
        connections: Option<u64>,
        throttled: Option<u64>,
    }

    /// The response of `/owners`.
    struct ActorList {
        authentication: bool,
        actors: Vec<Actor>,
    }

    /// Something that acts for an owner, such as a job, a connector or a mirror.
    struct Actor {
        kind: Option<String>,
        name: Option<String>,
        owner: Option<String>,
        reads: Option<Vec<String>>,
        writes: Option<Vec<String>>,
        suspension: Suspension,
    }

    /// The reason why an actor may not run.
    struct Suspension {
        detail: Option<String>,
    }

    /// A page of `/audit`. Each item is an [`AuditEvent`].
    struct AuditPage {
        events: Vec<Value>,
        next: Option<u64>,
    }

    /// An entry of the audit log.
    struct AuditEvent {
        time: Option<String>,
        principal: Option<String>,
        address: Option<String>,
        action: Option<String>,
        resource: Option<String>,
        outcome: Option<String>,
    }
}
