//! Opens and restores the Kafka state in the fixtures of formats 6 and 9.

use serde_json::{Value, json};

use super::stored::{Fixture, assert_fields, get};
use super::{fixtures, lock_fixture_ports};
use crate::process::eventually;

fn fixture() -> Fixture {
    Fixture::unpack(fixtures("format-6").first().expect("a fixture"))
}

/// Returns the offset and the payload of each message that HTTP clients see.
fn visible_messages(address: &str) -> Value {
    let mut messages = Vec::new();
    let mut offset = json!(0);
    loop {
        let page = get(address, &format!("/topics/payments/messages?offset={offset}&max=1000"));
        let found = page["messages"].as_array().expect("a list of messages");
        messages.extend(found.iter().map(|one| json!([one["offset"], one["payload"]])));
        if page["next_offset"] == page["end_offset"] {
            return messages.into();
        }
        assert_ne!(page["next_offset"], offset, "a transaction is still open: {page}");
        offset = page["next_offset"].clone();
    }
}

#[test]
fn reopened_log_has_only_committed_messages_and_the_committed_offset() {
    let _ports = lock_fixture_ports();
    let fixture = fixture();
    let nodes = fixture.start_cluster();
    let at = &nodes[0].address;
    let committed = json!([
        [0, "old first"],
        [1, "old second"],
        [4, "old last"],
        [5, "new first"],
        [6, "new second"],
        [9, "new last"],
    ]);
    assert_eq!(visible_messages(at), committed);
    let group = json!({"protocol": "kafka", "topics": ["payments"]});
    assert_fields("the group", &group, &get(at, "/consumer-groups/accounting"));
    let offset = eventually("the group's offset", || {
        get(at, "/offsets?group_id=accounting")["offsets"][0]["offset"].as_u64()
    });
    assert_eq!(offset, 6);
}

#[test]
fn restored_log_has_only_committed_messages() {
    let fixture = fixture();
    let node = fixture.restore_on_empty_node();
    let committed = json!([[0, "old first"], [1, "old second"], [4, "old last"]]);
    assert_eq!(visible_messages(&node.address), committed);
}

#[test]
fn acl_and_member_of_the_consumer_protocol_are_reopened() {
    let _ports = lock_fixture_ports();
    let fixture = Fixture::unpack(fixtures("format-9").first().expect("a fixture"));
    let nodes = fixture.start_cluster();
    let at = &nodes[0].address;
    let acl = json!({"principal": "User:eve", "host": "192.0.2.1"});
    assert_fields("the ACL", &acl, &get(at, "/auth/acls")["acls"][0]);
    let member = eventually("the member", || {
        get(at, "/consumer-groups/tills")["assignments"].get(0).cloned()
    });
    assert_eq!(member["instance_id"], "till");
}
