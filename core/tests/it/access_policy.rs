//! The access policy, grant patterns and the cipher.

use std::collections::BTreeSet;
use std::ops::Range;

use proptest::prelude::*;
use sprawl_core::cipher::{CipherKey, OVERHEAD_BYTES};
use sprawl_core::cluster::access::*;
use sprawl_core::cluster::metadata::{Change, View};
use sprawl_core::cluster::pattern::TopicPattern;
use sprawl_core::error::AccessError;
use sprawl_core::ids::TopicName;
use sprawl_core::level::{OWNERS_LEVEL, SECURITY_LEVEL};
use sprawl_core::time::WallTime;

fn parse<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().expect("valid text")
}

fn secured() -> View {
    View { level: SECURITY_LEVEL, ..View::default() }
}

fn change(view: &View, edit: impl Into<AccessEdit>) -> Change {
    Change::Access(AccessChange { revision: view.settings.access().revision, edit: edit.into() })
}

fn edit(view: &mut View, edit: impl Into<AccessEdit>) {
    view.apply(view.version.next(), &change(view, edit));
}

fn role(name: &str, action: Action, pattern: &str, members: &[&str]) -> AccessRecord {
    let topics = vec![parse(pattern)];
    let groups = vec![parse(pattern)];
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
    view.settings.access().permissions(identity, WallTime(500))
}

fn external(view: &View, principal: &str, groups: &[&str]) -> Permissions {
    let mut identity = ClientIdentity::new(parse(principal), Credential::External);
    identity.groups = groups.iter().map(ToString::to_string).collect();
    permissions(view, &identity).expect("the credential is valid")
}

#[test]
fn repeated_proposal_does_not_bring_back_a_revoked_token() {
    let mut view = secured();
    let token = token(1, "token:ci", &["admin"]);
    let creation = change(&view, AccessRecord::Token(token.clone()));
    view.apply(view.version.next(), &creation);
    assert!(permissions(&view, &token.identity()).is_some());
    assert_eq!(view.settings.access().permissions(&token.identity(), WallTime(1_001)), None);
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
    let mut view = secured();
    let token = token(1, "token:ci", &["writer"]);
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
    let mut view = secured();
    let session = token(1, "user:ann", &[]);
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
    assert!(view.settings.access().tokens.keys().map(|id| id.0).eq(oldest..100));
    edit(&mut view, AccessRecord::Token(token(5_000, "ldap:bob", &[])));
    assert_eq!(view.settings.access().tokens.len(), 1);
}

#[test]
fn invalid_edits_are_refused() {
    let mut view = secured();
    edit(&mut view, AccessRecord::Token(token(1, "token:ci", &[])));
    let error = |record: AccessRecord| view.settings.access().plan(&record.into()).err();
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
        let wide: TopicPattern = parse(&granted);
        let narrow: TopicPattern = parse(&requested);
        let mut topics = topics.iter().map(|name| parse::<TopicName>(name));
        let expected = topics.all(|topic| !narrow.matches(&topic) || wide.matches(&topic));
        prop_assert_eq!(parse::<GrantPattern>(&granted).covers_topics(&requested, "x"), expected);
    }
}

/// Returns a view with the token 1, which has the secret `secret` and expires at 1,001.
fn with_token() -> View {
    let mut view = secured();
    view.level = OWNERS_LEVEL;
    edit(&mut view, role("own", Action::Publish, "{principal}.>", &[]));
    edit(&mut view, AccessRecord::Token(token(1, "token:ci", &["own"])));
    view
}

/// Gives that token a new secret, which expires at 5,000.
fn rotate(view: &mut View, secret: &str, overlap: Range<u64>) -> Result<(), RotationError> {
    let policy = view.settings.access();
    let new = (SecretHash::of(secret.as_bytes()), Some(WallTime(5_000)));
    let now = WallTime(overlap.start);
    let end = WallTime(overlap.end);
    let (token, rotations) = policy.rotate(&policy.tokens[&TokenId(1)], new, end, now)?;
    edit(view, AccessRecord::RotatedToken(token, rotations));
    Ok(())
}

/// Returns the time at which each secret ends, or `None` if it is invalid at 500.
fn ends<const N: usize>(view: &View, secrets: [&str; N]) -> [Option<u64>; N] {
    secrets.map(|secret| {
        let identity = view.settings.access().identify(TokenId(1), secret.as_bytes())?;
        Some(permissions(view, &identity)?.expires()?.0)
    })
}

#[test]
fn open_connection_ends_with_the_overlap_but_the_token_goes_on() {
    let mut view = with_token();
    let connected = view.settings.access().identify(TokenId(1), b"secret").expect("the secret");
    let owner = view.settings.access().tokens[&TokenId(1)].identity();
    rotate(&mut view, "new", 10..600).expect("a rotation");
    let at = |identity, now| view.settings.access().permissions(identity, WallTime(now));
    assert!(at(&connected, 599).is_some() && at(&connected, 600).is_none());
    assert!(at(&owner, 600).is_some_and(|own| own.allows_topics(Action::Publish, "ci.jobs")));
    rotate(&mut view, "urgent", 20..20).expect("a rotation");
    assert_eq!(permissions(&view, &connected), None);
    assert_eq!(ends(&view, ["secret", "new", "urgent"]), [None, None, Some(5_000)]);
}

#[test]
fn later_changes_neither_shorten_nor_extend_an_overlap() {
    let mut view = with_token();
    rotate(&mut view, "lost", 10..2_000).expect("a rotation");
    rotate(&mut view, "new", 20..600).expect("a rotation");
    edit(&mut view, AccessEdit::Remove(AccessKey::Role(parse("own"))));
    assert_eq!(ends(&view, ["secret", "lost", "new"]), [1_001, 600, 5_000].map(Some));
    edit(&mut view, AccessEdit::Remove(AccessKey::Token(TokenId(1))));
    assert_eq!(view.settings.access().rotations(TokenId(1)), None);
}

#[test]
fn rotation_at_the_limit_fails_instead_of_evicting_a_secret() {
    let mut view = with_token();
    for number in 0..PREVIOUS_SECRETS_MAX {
        rotate(&mut view, &number.to_string(), 10..600).expect("a rotation");
    }
    assert_eq!(rotate(&mut view, "new", 599..700), Err(RotationError::TooManySecrets));
    assert_eq!(rotate(&mut view, "new", 5_000..6_000), Err(RotationError::Expired));
    assert_eq!(rotate(&mut view, "new", 600..700), Ok(()));
}

#[test]
fn rotation_is_skipped_below_its_feature_level() {
    let mut view = with_token();
    view.level -= 1;
    rotate(&mut view, "new", 10..600).expect("a proposal");
    assert_eq!(ends(&view, ["secret", "new"]), [Some(1_001), None]);
}

/// Returns a job that reads `orders` for the holder of a token or session.
fn job_of(view: &View, token: &Token) -> Actor {
    let owner = Owner::of(&token.identity(), view.settings.access()).expect("a known principal");
    Actor::new("job", "copy", Some(owner), vec![parse("orders")], Vec::new())
}

fn suspension(view: &View, actor: &Actor, now: u64) -> Option<&'static str> {
    actor.check_grants(view.settings.access(), WallTime(now)).err().map(|cause| cause.code())
}

#[test]
fn owner_ends_with_its_token_and_a_namesake_inherits_nothing() {
    let mut view = secured();
    let first = token(1, "token:red", &[]);
    edit(&mut view, AccessRecord::Token(first.clone()));
    let job = job_of(&view, &first);
    assert_eq!(suspension(&view, &job, 0), Some("permission"));
    edit(&mut view, role("loan", Action::Consume, "orders", &["token:red"]));
    assert_eq!(suspension(&view, &job, 0), None);
    assert_eq!(suspension(&view, &job.clone().of_admin(), 0), Some("permission"));
    assert_eq!(suspension(&view, &job, 5_000), Some("owner_gone"));
    edit(&mut view, AccessEdit::Remove(AccessKey::Token(first.id)));
    edit(&mut view, AccessRecord::Token(token(2, "token:red", &[])));
    assert_eq!(suspension(&view, &job, 0), Some("owner_gone"));
}

#[test]
fn owner_outlives_its_session_and_password_but_not_its_user_or_its_groups_role() {
    let mut view = secured();
    edit(&mut view, AccessRecord::User(user("ann", 1)));
    edit(&mut view, role("loan", Action::Consume, "orders", &["user:ann", "ldap-group:red"]));
    let external = Token { groups: vec!["ldap-group:red".to_owned()], ..token(2, "ldap:bo", &[]) };
    let jobs = [token(1, "user:ann", &[]), external].map(|session| {
        edit(&mut view, AccessRecord::Token(session.clone()));
        let job = job_of(&view, &session);
        edit(&mut view, AccessEdit::Remove(AccessKey::Token(session.id)));
        job
    });
    let causes = |view: &View| jobs.each_ref().map(|job| suspension(view, job, 5_000));
    edit(&mut view, AccessRecord::User(user("ann", 2)));
    assert_eq!(causes(&view), [None, None]);
    edit(&mut view, AccessRecord::User(User { created: WallTime(77), ..user("ann", 2) }));
    edit(&mut view, role("loan", Action::Consume, "orders", &["user:ann"]));
    assert_eq!(causes(&view), [Some("owner_gone"), Some("permission")]);
}
