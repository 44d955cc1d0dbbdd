//! Golden encodings of the access policy.

use sprawl_core::cluster::access::*;
use sprawl_core::cluster::metadata::Change;
use sprawl_core::ids::ChangeIndex;
use sprawl_core::time::WallTime;

use super::{Encodings, name};

fn records() -> [AccessRecord; 4] {
    let actions = [Action::Publish, Action::Consume, Action::Manage, Action::Admin].into();
    let role = Role {
        name: name("r"),
        description: name("d"),
        cluster: ClusterAccess::Monitor,
        grants: vec![Grant { actions, topics: vec![name("t.>")], groups: vec![name("g")] }],
        members: [name("cert:c*")].into(),
    };
    let verifier = |n| ScramVerifier {
        salt: vec![n],
        iterations: 2,
        stored_key: vec![3],
        server_key: vec![4],
    };
    let password = PasswordVerifiers { sha256: verifier(0), sha512: verifier(1) };
    let user = User { name: name("u"), roles: [name("r")].into(), password, created: WallTime(5) };
    let token = Token {
        id: TokenId(1),
        kind: TokenKind::Session,
        principal: name("ldap:l"),
        hash: SecretHash::of(b""),
        roles: [name("r")].into(),
        groups: vec![name("ldap-group:g")],
        description: name("d"),
        created: WallTime(2),
        expires: Some(WallTime(3)),
    };
    let limits = QuotaLimits {
        publish_message_rate: Some(1),
        publish_byte_rate: Some(2),
        consume_message_rate: Some(3),
        consume_byte_rate: Some(4),
        connections: Some(5),
        topics: Some(6),
        stored_bytes: Some(7),
    };
    let principal = name("*");
    let topics = vec![name(">")];
    let quota = Quota { name: name("q"), principal, topics, is_shared: true, limits };
    [
        AccessRecord::Role(role),
        AccessRecord::User(user),
        AccessRecord::Token(token),
        AccessRecord::Quota(quota),
    ]
}

#[test]
fn access_changes_have_their_bytes() {
    let mut forms = Encodings::default();
    for record in records() {
        for (label, edit) in [("remove", AccessEdit::Remove(record.key())), ("put", record.into())]
        {
            forms.change(label, Change::Access(AccessChange { revision: ChangeIndex(7), edit }));
        }
    }
    insta::assert_snapshot!(forms.0);
}
