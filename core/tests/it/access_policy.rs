//! The access policy, grant patterns and the cipher.

use std::collections::BTreeSet;

use proptest::prelude::*;
use sprawl_core::cipher::{CipherKey, OVERHEAD_BYTES};
use sprawl_core::cluster::access::*;
use sprawl_core::cluster::metadata::{Change, View};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::error::AccessError;
use sprawl_core::ids::TopicName;
use sprawl_core::level::SECURITY_LEVEL;
use sprawl_core::time::WallTime;

fn parse<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().expect("valid text")
}

fn secured() -> View {
    let mut view = View::default();
    view.level = SECURITY_LEVEL;
    view
}

fn change(view: &View, edit: impl Into<AccessEdit>) -> Change {
    Change::Access(AccessChange { revision: view.access().revision, edit: edit.into() })
}

fn edit(view: &mut View, edit: impl Into<AccessEdit>) {
    view.apply(view.version.next(), &change(view, edit));
}

fn role(name: &str, action: Action, pattern: &str, members: &[&str]) -> AccessRecord {
    let (topics, groups) = (vec![parse(pattern)], vec![parse(pattern)]);
    AccessRecord::Role(Role {
        name: parse(name),
        description: String::new(),
        cluster: ClusterAccess::None,
        grants: vec![Grant { actions: [action].into(), topics, groups }],
        members: members.iter().copied().map(parse).collect(),
    })
}

fn token(id: u64, principal: &str, roles: &[&str]) -> Token {
    let is_api = principal.starts_with("token:");
    Token {
        id: TokenId(id),
        kind: if is_api { TokenKind::Api } else { TokenKind::Session },
        principal: parse(principal),
        hash: SecretHash::of(b"secret"),
        roles: roles.iter().copied().map(parse).collect(),
        groups: Vec::new(),
        description: String::new(),
        created: WallTime(id),
        expires: Some(WallTime(1_000 + id)),
    }
}

fn user(name: &str, salt: u8) -> User {
    let sha256 =
        ScramVerifier { salt: vec![salt], iterations: 1, stored_key: vec![1], server_key: vec![2] };
    let password = PasswordVerifiers { sha512: sha256.clone(), sha256 };
    User { name: parse(name), roles: BTreeSet::new(), password, created: WallTime(0) }
}

fn permissions(view: &View, identity: &ClientIdentity) -> Option<Permissions> {
    view.access().permissions(identity, WallTime(500))
}

fn external(view: &View, principal: &str, groups: &[&str]) -> Permissions {
    let mut identity = ClientIdentity::new(parse(principal), Credential::External);
    identity.groups = groups.iter().map(ToString::to_string).collect();
    permissions(view, &identity).expect("the credential is valid")
}

#[test]
fn repeated_proposal_does_not_bring_back_a_revoked_token() {
    let (mut view, token) = (secured(), token(1, "token:ci", &["admin"]));
    let creation = change(&view, AccessRecord::Token(token.clone()));
    view.apply(view.version.next(), &creation);
    assert!(permissions(&view, &token.identity()).is_some());
    assert_eq!(view.access().permissions(&token.identity(), WallTime(1_001)), None);
    edit(&mut view, AccessEdit::Remove(AccessKey::Token(token.id)));
    view.apply(view.version.next(), &creation);
    assert_eq!(permissions(&view, &token.identity()), None);
}

#[test]
fn policy_is_ignored_below_its_feature_level() {
    let mut view = secured();
    view.level -= 1;
    edit(&mut view, AccessRecord::User(user("ann", 1)));
    assert!(view.settings.is_empty());
}

#[test]
fn recreated_role_does_not_return_to_its_former_holders() {
    let (mut view, token) = (secured(), token(1, "token:ci", &["writer"]));
    edit(&mut view, role("writer", Action::Publish, "a", &["cert:device"]));
    edit(&mut view, AccessRecord::Token(token.clone()));
    let publishes = |view: &View| {
        let own = permissions(view, &token.identity()).expect("the token is valid");
        [own, external(view, "cert:device", &[])].map(|it| it.allows_topics(Action::Publish, "a"))
    };
    assert_eq!(publishes(&view), [true, true]);
    edit(&mut view, AccessEdit::Remove(AccessKey::Role(parse("writer"))));
    edit(&mut view, role("writer", Action::Publish, "a", &[]));
    assert_eq!(publishes(&view), [false, false]);
}

#[test]
fn new_password_ends_sessions_and_open_connections() {
    let (mut view, session) = (secured(), token(1, "user:ann", &[]));
    let password = Credential::Password(user("ann", 1).password.version());
    let identities = [session.identity(), ClientIdentity::new(parse("user:ann"), password)];
    let valid = |view: &View| identities.each_ref().map(|one| permissions(view, one).is_some());
    edit(&mut view, AccessRecord::User(user("ann", 1)));
    edit(&mut view, AccessRecord::Token(session));
    edit(&mut view, AccessRecord::User(User { roles: [parse("admin")].into(), ..user("ann", 1) }));
    assert_eq!(valid(&view), [true, true]);
    edit(&mut view, AccessRecord::User(user("ann", 2)));
    assert_eq!(valid(&view), [false, false]);
}

#[test]
fn sessions_are_bounded_and_expired_ones_are_removed() {
    let mut view = secured();
    for id in 0..100 {
        edit(&mut view, AccessRecord::Token(token(id, "ldap:ann", &[])));
    }
    let oldest = 100 - PRINCIPAL_SESSIONS_MAX as u64;
    assert!(view.access().tokens.keys().map(|id| id.0).eq(oldest..100));
    edit(&mut view, AccessRecord::Token(token(5_000, "ldap:bob", &[])));
    assert_eq!(view.access().tokens.len(), 1);
}

#[test]
fn invalid_edits_are_refused() {
    let mut view = secured();
    edit(&mut view, AccessRecord::Token(token(1, "token:ci", &[])));
    let error = |record: AccessRecord| view.access().plan(&record.into()).err();
    let api = |id, name, roles| AccessRecord::Token(token(id, name, roles));
    assert_eq!(error(api(2, "token:ci", &[])), Some(AccessError::TokenNameTaken("ci".into())));
    assert_eq!(error(api(2, "token:cd", &["x"])), Some(AccessError::NoRole("x".into())));
    assert_eq!(error(api(2, "user:ann", &[])), Some(AccessError::NoUser("ann".into())));
    let built_in = Some(AccessError::BuiltIn("admin".into()));
    assert_eq!(error(role("admin", Action::Consume, "a", &[])), built_in);
    assert_eq!(error(api(1, "token:ci", &["monitor"])), None);
}

#[test]
fn members_select_by_name_prefix_and_group() {
    let mut view = secured();
    edit(&mut view, role("r", Action::Admin, "a.>", &["cert:dev-*", "oidc-group:ops", "ldap:ann"]));
    let has_role = |principal, groups| !external(&view, principal, groups).roles().is_empty();
    assert!(has_role("cert:dev-1", &[]) && has_role("ldap:ann", &[]));
    assert!(has_role("oidc:bob", &["oidc-group:ops"]));
    assert!(!has_role("oidc:dev-1", &[]) && !has_role("ldap:anna", &["ldap-group:ops"]));
    let granted = external(&view, "ldap:ann", &[]);
    assert!(granted.allows_topics(Action::Manage, "a.b") && !granted.sees_topic("b"));
    assert!(granted.allows_group(Action::Consume, "a.g~member"));
    assert_eq!(granted.cluster(), ClusterAccess::None);
}

#[test]
fn principal_level_cannot_reach_other_names() {
    let covers = |granted, topics, name| parse::<GrantPattern>(granted).covers_topics(topics, name);
    assert!(covers("dev.{principal}.>", "dev.a.temp", "a"));
    assert!(!covers("dev.{principal}.>", "dev.a.b.temp", "a.b"));
    assert!(!covers("dev.{principal}", "dev.*", "*") && !covers("dev.{principal}", "dev.>", ">"));
    assert!(!covers("{principal}", "_audit", "_audit") && !covers(">", "_audit", "a"));
    assert!(covers("_dead.>", "_dead.orders", "a"));
}

#[test]
fn altered_ciphertext_does_not_decrypt() {
    let key = CipherKey::derive(b"secret", b"one");
    let mut stored = Vec::new();
    key.encrypt_into([7; 24], b"row", b"payload", &mut stored);
    assert_eq!(stored.len(), 7 + OVERHEAD_BYTES);
    assert_eq!(key.decrypt(b"row", &stored).as_deref(), Ok(&b"payload"[..]));
    assert!(key.decrypt(b"other row", &stored).is_err());
    assert!(CipherKey::derive(b"secret", b"two").decrypt(b"row", &stored).is_err());
    for at in 0..stored.len() {
        assert!(key.decrypt(b"row", &stored[..at]).is_err());
        let mut flipped = stored.clone();
        flipped[at] ^= 1;
        assert!(key.decrypt(b"row", &flipped).is_err());
    }
}

proptest! {
    /// Four levels of three names are enough to tell any two of the generated patterns apart.
    #[test]
    fn grant_covers_a_pattern_only_if_it_matches_all_its_topics(
        granted in r"([ab*]\.){0,2}[ab*>]",
        requested in r"([ab*]\.){0,2}[ab*>]",
    ) {
        let mut topics: Vec<String> = ["a", "b", "c"].map(String::from).to_vec();
        for at in 0..3 + 9 + 27 {
            topics.extend(["a", "b", "c"].map(|level| format!("{}.{level}", topics[at])));
        }
        let (wide, narrow): (TopicPattern, TopicPattern) = (parse(&granted), parse(&requested));
        let mut topics = topics.iter().map(|name| parse::<TopicName>(name));
        let expected = topics.all(|topic| !narrow.matches(&topic) || wide.matches(&topic));
        prop_assert_eq!(parse::<GrantPattern>(&granted).covers_topics(&requested, "x"), expected);
    }
}
