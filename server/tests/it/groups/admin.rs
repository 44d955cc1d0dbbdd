//! /consumer-groups, the protection of the coordinators' topic, and restoring a group.

use serde_json::json;

use super::{Member, column, fields, list, publish, send, settled_group, start};
use crate::bad_input::assert_problem;
use crate::http::{expect_ok, get, request};
use crate::process::{Node, eventually};
use crate::tiering::{archive_flags, create_store_dir};

#[test]
fn group_is_created_listed_changed_and_deleted() {
    let (_folder, node) = start(1);
    let at = &node.address;
    assert_eq!(get(at, "/consumer-groups").json(), json!({"count": 0, "groups": []}));
    publish(at, "k", &["m"]);
    let body = json!({"id": "g", "topics": ["t"], "from": "earliest", "session_timeout": "45s",
        "metadata": {"team": "a"}, "max_deliver": 2, "expires": null});
    let created = send(at, "POST", "/consumer-groups", &body);
    let group = created.json();
    assert_eq!(created.status, 201, "{group}");
    let shown = fields(&group, &["members", "generation", "leader", "state", "lag", "metadata"]);
    assert_eq!(shown, json!([[], 0, null, "empty", 1, {"team": "a"}]));
    assert_eq!(group["coordinator"], get(at, "/status").json()["node_id"]);
    assert_problem(&send(at, "POST", "/consumer-groups", &body), 409, "already exists", "again");
    assert_eq!(get(at, "/consumer-groups").json()["groups"], json!([group]));
    assert_eq!(expect_ok(&send(at, "PUT", "/consumer-groups/g", &group)), group, "a round trip");

    let member = Member::join(at, &json!({"max_deliver": 9}));
    assert_eq!(member.joined["session_timeout"], 45.0);
    assert_eq!(settled_group(at, &[&member])["max_deliver"], 2, "a join changes no setting");
    let change = |body| {
        let changed = expect_ok(&send(at, "PUT", "/consumer-groups/g", &body));
        fields(&changed, &["topics", "members", "metadata", "max_deliver", "session_timeout"])
    };
    let kept = change(json!({"topics": ["u"]}));
    assert_eq!(kept, json!([["u"], [member.id], {"team": "a"}, 2, 45.0]));
    let reset = change(json!({"metadata": null, "max_deliver": null, "session_timeout": null}));
    assert_eq!(reset, json!([["u"], [member.id], {}, 5, 30.0]));
    // The new topic's start does not depend on timing, so the response need not await it (rule S1).
    let lag = eventually("a known lag", || get(at, "/consumer-groups/g").json()["lag"].as_u64());
    assert_eq!(lag, 0);
    expect_ok(&send(at, "POST", "/publish", &json!({"topic": "u", "payload": "new"})));
    assert_eq!(column(&member.receive(1), "payload"), ["new"]);
    assert_problem(&get(at, "/offsets/t/g"), 404, "does not consume", "a removed topic");

    expect_ok(&request(at, "DELETE", "/consumer-groups/g", ""));
    assert_problem(&get(at, "/consumer-groups/g"), 404, "does not exist", "a deleted group");
    assert_problem(&member.call("GET", "/messages"), 404, "join again", "its member");
}

#[test]
fn clients_cannot_change_or_consume_the_coordinators_topic() {
    let (_folder, node) = start(1);
    let at = &node.address;
    let member = Member::join(at, &json!({}));
    let names = |path| column(&list(&get(at, path).json()["topics"]), "name");
    assert_eq!(names("/topics"), ["t"]);
    assert_eq!(names("/topics?internal=true"), ["_sys.groups", "t"]);
    assert_eq!(get(at, "/status").json()["topics"], 1);
    for (method, path, body) in [
        ("PUT", "/topics/_sys.groups", "{}"),
        ("PATCH", "/topics/_sys.groups", r#"{"partitions":8}"#),
        ("DELETE", "/topics/_sys.groups", ""),
        ("DELETE", "/topics/_sys.groups/messages", ""),
        ("POST", "/topics/_sys.groups/messages", "x"),
        ("POST", "/topics/_sys.groups/redrive", "{}"),
        ("POST", "/topics/_sys.groups/partitions/0/append", r#"{"messages":[{}]}"#),
        ("POST", "/topics/_sys.groups/partitions/0/split", ""),
        ("POST", "/store/tiers", r#"{"topic":"_sys.groups","tier":"memory"}"#),
        ("POST", "/subscribe", r#"{"topics":["_sys.groups"]}"#),
        ("POST", "/subscribe", r#"{"topics":["_sys.>"],"group":"other"}"#),
        ("PATCH", "/topics/t", r#"{"dead_letter_topic":"_sys.groups"}"#),
    ] {
        let reply = request(at, method, path, body);
        assert!([409, 422].contains(&reply.status), "{method} {path}: {}", reply.json());
    }
    assert_eq!(get(at, "/topics/_sys.groups").json()["config"]["partitions"], 4);
    settled_group(at, &[&member]);
}

#[test]
fn group_is_restored_from_the_archive_without_its_members() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let store = create_store_dir(folder.path());
    let node = Node::start_with(&folder.path().join("data"), &archive_flags(&store));
    let at = &node.address;
    let old = Member::join(at, &json!({}));
    publish(at, "k", &["m"]);
    let wanted = eventually("the group and its message are archived", || {
        let archive = get(at, "/store/archives").json()["archives"][0].clone();
        let wanted = json!({"cluster_id": archive["cluster_id"], "topic": "t"});
        let checked = send(at, "POST", "/store/archives/check", &wanted).json();
        assert!(!archive.to_string().contains("_sys"), "{archive}");
        (archive["subscriptions"] == json!(["g"]) && checked["messages"] == 1).then_some(wanted)
    });
    node.kill();

    let node = Node::start_with(&folder.path().join("other"), &archive_flags(&store));
    let at = &node.address;
    expect_ok(&get(at, "/offsets"));
    let internal = json!({"cluster_id": wanted["cluster_id"], "topic": "_sys.groups"});
    assert_problem(
        &send(at, "POST", "/store/archives/restore", &internal),
        404,
        "no topic",
        "_sys",
    );
    expect_ok(&send(at, "POST", "/store/archives/restore", &wanted));
    settled_group(at, &[]);
    assert_problem(&old.through(at).call("GET", "/messages"), 404, "join again", "an old member");
    let new = Member::join(at, &json!({"topics": null}));
    assert_eq!(column(&new.receive(1), "payload"), ["m"]);
}
