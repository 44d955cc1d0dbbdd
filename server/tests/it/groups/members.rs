//! Joining, leaving, sessions, static members and key order, on one node.

use serde_json::json;

use super::{Member, column, fields, list, publish, send, settled_group, start};
use crate::bad_input::assert_problem;
use crate::http::{before_polls_expire, expect_ok, get, request};
use crate::process::{Node, eventually};

#[test]
fn members_share_the_partitions_and_inherit_them_from_one_that_leaves() {
    let (_folder, node) = start(4);
    let at = &node.address;
    let first = Member::join(at, &json!({}));
    let shown = fields(&first.joined, &["group", "generation", "session_timeout", "topics"]);
    assert_eq!(shown, json!(["g", 1, 30.0, ["t"]]));
    assert_eq!(first.joined["partitions"][3], json!({"topic": "t", "partition": 3}));
    let second = Member::join(at, &json!({"topics": null, "session_timeout": "1m"}));
    let group = settled_group(at, &[&first, &second]);
    assert_eq!(fields(&group, &["generation", "leader"]), json!([2, first.id]));
    let kept = first.partitions();
    let moved = second.partitions();
    assert!(kept.len() == 2 && moved.len() == 2 && kept.iter().all(|one| !moved.contains(one)));

    let described = expect_ok(&second.call("GET", ""));
    let shown = fields(&described, &["id", "group", "generation", "session_timeout"]);
    assert_eq!(shown, json!([second.id, "g", 2, 60.0]));
    assert_eq!(column(&list(&described["partitions"]), "partition"), moved);
    assert_eq!(expect_ok(&second.call("GET", "/messages"))["generation"], 2);

    (0..40).for_each(|key| publish(at, &key.to_string(), &["m"]));
    let held = second.pull("max=1000&wait=10s");
    assert!(!held.is_empty() && held.iter().all(|one| moved.contains(&one["partition"])));
    assert_eq!(expect_ok(&first.settle("ack", &held))["acked"], 0, "only the owner settles");
    expect_ok(&second.call("DELETE", ""));
    let all = first.receive(40);
    assert!(all.iter().all(|one| one["attempt"] == 1), "a leave costs no attempt: {all:?}");
    first.ack(&all);
    for (method, route) in
        [("GET", ""), ("GET", "/messages"), ("POST", "/heartbeat"), ("DELETE", "")]
    {
        assert_problem(&second.call(method, route), 404, "join again", route);
    }
    assert_problem(&second.settle("ack", &held), 404, "join again", "an ack");
}

#[test]
fn join_fixes_the_start_position_before_it_responds() {
    let (_folder, node) = start(8);
    publish(&node.address, "k", &["before"]);
    let member = Member::join(&node.address, &json!({"from": "latest"}));
    publish(&node.address, "k", &["after"]);
    assert_eq!(column(&member.receive(1), "payload"), ["after"]);
}

#[test]
fn retry_holds_back_the_later_messages_of_its_key() {
    let (_folder, node) = start(1);
    let member = Member::join(&node.address, &json!({}));
    publish(&node.address, "a", &["a1", "a2"]);
    publish(&node.address, "b", &["b1"]);
    let first = member.receive(1);
    assert_eq!(expect_ok(&member.settle("extend", &first))["acked"], 1);
    assert_eq!(column(&member.pull("wait=10s"), "payload"), ["b1"], "a2 waits for a1");
    assert_eq!(expect_ok(&member.settle("nack", &first))["acked"], 1);
    let retried = member.receive(1);
    assert_eq!(fields(&retried[0], &["payload", "attempt"]), json!(["a1", 2]));
    member.ack(&retried);
    assert_eq!(column(&member.receive(1), "payload"), ["a2"]);
}

#[test]
fn silent_member_expires_and_a_long_poll_keeps_one_alive() {
    let (_folder, node) = start(1);
    let at = &node.address;
    publish(at, "k", &["m"]);
    let silent = Member::join(at, &json!({"session_timeout": "3s", "ack_wait": "1h"}));
    let held = silent.receive(1);
    let polling = Member::join(at, &json!({"session_timeout": "2s"}));
    let redelivered = polling.pull("wait=30s");
    assert_eq!(fields(&redelivered[0], &["payload", "attempt"]), json!(["m", 2]));
    polling.ack(&redelivered);
    assert!(polling.pull("wait=4s").is_empty());
    assert_eq!(polling.partitions(), [0], "the poll outlasted the session timeout");
    assert_problem(&silent.settle("ack", &held), 404, "join again", "a late ack");
}

#[test]
fn static_member_replaces_its_predecessor_and_keeps_its_partitions() {
    let (_folder, node) = start(4);
    let at = &node.address;
    let old = Member::join(at, &json!({"instance_id": "worker"}));
    let other = Member::join(at, &json!({}));
    settled_group(at, &[&old, &other]);
    let owned = old.partitions();
    let others = other.partitions();
    let replace = || {
        std::thread::scope(|scope| {
            let poll = scope.spawn(|| old.call("GET", "/messages?wait=30s"));
            let new = Member::join(at, &json!({"id": "worker"}));
            assert_problem(&poll.join().expect("the poll ends"), 404, "replaced", "a long poll");
            new
        })
    };
    let new = before_polls_expire(|method, path, body| request(at, method, path, body), replace);
    assert_eq!((new.partitions(), other.partitions()), (owned, others));
    let assignments = list(&get(at, "/consumer-groups/g").json()["assignments"]);
    let named: Vec<_> =
        assignments.into_iter().filter(|one| one["instance_id"] == "worker").collect();
    assert_eq!(column(&named, "member_id"), [new.id.as_str()]);
}

#[test]
fn groups_and_subscriptions_do_not_share_a_name() {
    let (_folder, node) = start(1);
    let at = &node.address;
    let member = Member::join(at, &json!({}));
    expect_ok(&send(at, "POST", "/subscribe", &json!({"id": "s", "topics": ["t"]})));
    for (body, status, detail) in [
        (json!({"id": "g", "topics": ["t"]}), 409, "is a consumer group"),
        (json!({"group": "s", "topics": ["t"]}), 409, "is a subscription"),
        (json!({"group": "g", "topics": ["other"]}), 409, "different topics"),
        (json!({"id": member.id, "topics": ["t"]}), 422, "id: a name"),
        (json!({"group": member.id, "topics": ["t"]}), 422, "group: a name"),
    ] {
        assert_problem(&send(at, "POST", "/subscribe", &body), status, detail, &body.to_string());
    }
    let bare = Member { id: "g".to_owned(), ..member };
    for reply in
        [bare.call("GET", "/messages"), bare.call("GET", "/stream"), bare.settle("ack", &[])]
    {
        assert_problem(&reply, 409, "is a consumer group", "the group's own id");
    }
    let listed = list(&get(at, "/subscriptions").json()["subscriptions"]);
    assert_eq!(column(&listed, "group"), [json!(true), json!(null)]);
}

#[test]
fn member_continues_after_a_restart() {
    let (folder, node) = start(1);
    let member = Member::join(&node.address, &json!({"session_timeout": "5m"}));
    publish(&node.address, "k", &["one", "two"]);
    member.ack(&member.receive(1));
    assert_eq!(get(&node.address, "/offsets/t/g").json()["lag"], 1);
    node.kill();
    let node = Node::start(&folder.path().join("data"));
    let member = member.through(&node.address);
    eventually("the coordinator", || {
        (member.call("POST", "/heartbeat").status == 200).then_some(())
    });
    assert_eq!(column(&member.receive(1), "payload"), ["two"]);
}
