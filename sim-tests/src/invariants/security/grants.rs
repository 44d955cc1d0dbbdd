//! A model of authorization that shares no logic with the broker's. It expands a pattern to a list
//! of topics, present and future, and looks for a grant on each.

use sprawl_core::cluster::access::{AccessPolicy, Action, Grant, GrantPattern, TokenId};

/// The topics that the administrator creates.
pub(crate) const TOPICS: [&str; 3] = ["canary.a.x", "canary.a.y", "canary.b.x"];
/// A topic that clients publish to, but that no client may create.
pub(crate) const ABSENT_TOPIC: &str = "canary.a.absent";
/// Topics that could be created later. Each wildcard that clients use matches one.
const FUTURE_TOPICS: [&str; 4] =
    [ABSENT_TOPIC, "canary.b.absent", "canary.absent.x", "canary.a.x.absent"];

/// The permission that an operation needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Need {
    pub(crate) action: Action,
    /// A topic or a pattern.
    pub(crate) topics: &'static str,
    /// The subscription that the operation uses, if any.
    pub(crate) subscription: Option<&'static str>,
}

impl Need {
    /// Whether a policy gives this permission to a token.
    pub(super) fn is_granted(&self, policy: &AccessPolicy, token: TokenId) -> bool {
        let Some(token) = policy.tokens.get(&token) else { return false };
        let roles = token.roles.iter().filter_map(|name| policy.roles.get(name));
        let grants = roles.flat_map(|role| &role.grants);
        let grants: Vec<&Grant> = grants.filter(|one| one.actions.contains(&self.action)).collect();
        let names = |patterns: &[GrantPattern], name: &str| {
            patterns.iter().any(|pattern| matches(pattern.as_str(), name))
        };
        let mut topics =
            TOPICS.iter().chain(&FUTURE_TOPICS).filter(|one| matches(self.topics, one));
        topics.all(|topic| grants.iter().any(|grant| names(&grant.topics, topic)))
            && self.subscription.is_none_or(|id| grants.iter().any(|one| names(&one.groups, id)))
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    let mut levels = name.split('.');
    let agrees = |wanted: &str| levels.next().is_some_and(|one| [one, "*", ">"].contains(&wanted));
    pattern.split('.').all(agrees) && (pattern.ends_with('>') || levels.next().is_none())
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use sprawl_core::cluster::access::{AccessName, Role, SecretHash, Token, TokenKind};

    use super::*;

    pub(crate) const TOKEN: TokenId = TokenId(1);

    /// Returns a policy in which `TOKEN` may consume `topics` through the subscription `granted`.
    pub(crate) fn policy(topics: &[&str]) -> AccessPolicy {
        let pattern = |text: &&str| text.parse().expect("the pattern is valid");
        let name: AccessName = "role".parse().expect("the name is valid");
        let grant = Grant {
            actions: [Action::Consume].into(),
            topics: topics.iter().map(pattern).collect(),
            groups: vec![pattern(&"granted")],
        };
        let role = Role {
            name: name.clone(),
            description: String::new(),
            cluster: Default::default(),
            grants: vec![grant],
            members: Default::default(),
        };
        let token = Token {
            id: TOKEN,
            kind: TokenKind::Api,
            principal: "token:one".parse().expect("the principal is valid"),
            hash: SecretHash::of(b"secret"),
            roles: [name.clone()].into(),
            groups: Vec::new(),
            description: String::new(),
            created: Default::default(),
            expires: None,
        };
        let mut policy = AccessPolicy::default();
        policy.roles.insert(name, Arc::new(role));
        policy.tokens.insert(TOKEN, Arc::new(token));
        policy
    }

    pub(crate) fn consume(topics: &'static str) -> Need {
        Need { action: Action::Consume, topics, subscription: Some("granted") }
    }

    #[test]
    fn grants_on_all_existing_topics_do_not_cover_a_wildcard() {
        for pattern in ["canary.a.*", "canary.b.*", "canary.*.x", "canary.>"] {
            assert!(!consume(pattern).is_granted(&policy(&TOPICS), TOKEN), "{pattern}");
            assert!(consume(pattern).is_granted(&policy(&[pattern]), TOKEN), "{pattern}");
            assert!(consume(pattern).is_granted(&policy(&["canary.>"]), TOKEN), "{pattern}");
        }
        assert!(!consume("canary.>").is_granted(&policy(&["canary.*.*"]), TOKEN));
    }

    #[test]
    fn token_action_and_subscription_must_all_match() {
        let policy = policy(&TOPICS);
        let need = consume(TOPICS[0]);
        assert!(need.is_granted(&policy, TOKEN) && !need.is_granted(&policy, TokenId(2)));
        assert!(!Need { action: Action::Publish, ..need }.is_granted(&policy, TOKEN));
        assert!(!Need { subscription: Some("other"), ..need }.is_granted(&policy, TOKEN));
    }
}
