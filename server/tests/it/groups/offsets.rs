//! Reading, committing and resetting offsets, and the lag metrics, on one node.

use serde_json::{Value, json};

use super::{Member, column, fields, list, publish, samples, send, settled_group, start};
use crate::bad_input::assert_problem;
use crate::http::{expect_ok, get};
use crate::process::eventually;

#[track_caller]
fn committed(at: &str) -> Value {
    expect_ok(&get(at, "/offsets?topic=t&group_id=g&partition=0"))["offset"].take()
}

fn commit(offset: u64, generation: Option<u64>, member: Option<&str>) -> Value {
    json!({"topic": "t", "group_id": "g", "partition": 0, "offset": offset,
        "generation": generation, "member_id": member})
}

#[test]
fn offsets_and_metrics_show_the_lag() {
    let (_folder, node) = start(1);
    let at = &node.address;
    assert!(samples(at, "sprawl_group_lag_messages").is_empty());
    let member = Member::join(at, &json!({}));
    publish(at, "k", &["a", "b", "c"]);
    member.ack(&member.receive(2)[..1]);
    let offsets = eventually("a lag in seconds", || {
        Some(expect_ok(&get(at, "/offsets/t/g")))
            .filter(|all| all["lag_seconds"].as_f64() > Some(0.0))
    });
    assert_eq!(fields(&offsets, &["topic", "group_id", "lag"]), json!(["t", "g", 2]));
    let names = ["offset", "start_offset", "end_offset", "lag", "in_flight", "member_id"];
    assert_eq!(fields(&offsets["partitions"][0], &names), json!([1, 0, 3, 2, 1, member.id]));
    for query in ["", "?topic=t", "?group_id=g", "?partition=0"] {
        let listed = list(&expect_ok(&get(at, &format!("/offsets{query}")))["offsets"]);
        assert_eq!(fields(&listed[0], &["topic", "group_id", "offset"]), json!(["t", "g", 1]));
    }
    assert_eq!(get(at, "/offsets?partition=1").json(), json!({"offsets": []}));

    let labels = r#"group="g",topic="t",partition="0""#.to_owned();
    assert_eq!(samples(at, "sprawl_group_lag_messages"), [(labels, 2.0)]);
    assert!(samples(at, "sprawl_group_lag_seconds")[0].1 > 0.0);
    for metric in ["sprawl_group_members", "sprawl_group_generation"] {
        assert_eq!(samples(at, metric), [(r#"group="g""#.to_owned(), 1.0)], "{metric}");
    }
}

#[test]
fn commit_of_an_old_generation_or_another_member_changes_nothing() {
    let (_folder, node) = start(1);
    let at = &node.address;
    publish(at, "k", &["a", "b", "c"]);
    let owner = Member::join(at, &json!({}));
    let idle = Member::join(at, &json!({}));
    settled_group(at, &[&owner, &idle]);
    for (body, status, detail) in [
        (commit(2, Some(1), Some(&owner.id)), 409, "current generation 2"),
        (commit(2, Some(3), None), 409, "current generation 2"),
        (commit(2, Some(2), Some(&idle.id)), 409, "does not own partition 0"),
        (commit(2, None, Some("g~0000000000000001")), 409, "not a member"),
        (commit(2, None, Some(&owner.id.replace("g~", "h~"))), 409, "not a member"),
        (commit(4, None, None), 422, "beyond the end"),
    ] {
        assert_problem(&send(at, "POST", "/offsets", &body), status, detail, &body.to_string());
        assert_eq!(committed(at), 0, "{body}");
    }
    let accepted = expect_ok(&send(at, "POST", "/offsets", &commit(2, Some(2), Some(&owner.id))));
    assert_eq!(accepted, json!({"topic": "t", "group_id": "g", "partition": 0, "offset": 2}));
    assert_eq!(column(&owner.receive(1), "payload"), ["c"]);
    expect_ok(&send(at, "POST", "/offsets", &commit(1, None, None)));
    assert_eq!(column(&owner.receive(2), "payload"), ["b", "c"], "a lower offset rewinds");
}

#[test]
fn reset_moves_to_any_position_and_expires_earlier_tokens() {
    let (_folder, node) = start(1);
    let at = &node.address;
    let member = Member::join(at, &json!({}));
    publish(at, "k", &["a"]);
    // A long poll that times out separates the timestamps of the messages.
    expect_ok(&get(at, "/topics/t/messages?offset=1&wait=50ms"));
    publish(at, "k", &["b", "c"]);
    let before = member.receive(3);
    let time = &before[1]["timestamp"];
    for (body, offset) in [
        (json!({"to": "latest"}), 3),
        (json!({"to": time}), 1),
        (json!({"to": 2, "partition": 0}), 2),
        (json!({"time": time}), 1),
        (json!({"offset": 3}), 3),
        (json!({"to": "earliest"}), 0),
    ] {
        let reset = expect_ok(&send(at, "PUT", "/offsets/t/g", &body));
        assert_eq!(reset["partitions"][0]["offset"], offset, "{body}");
        assert_eq!((&reset["lag"], committed(at)), (&json!(3 - offset), json!(offset)), "{body}");
    }
    assert_eq!(expect_ok(&member.settle("ack", &before))["acked"], 0);
    assert_eq!(column(&member.receive(3), "payload"), ["a", "b", "c"]);
}

#[test]
fn plain_subscription_seeks_in_one_partition_or_all() {
    let (_folder, node) = start(2);
    let at = &node.address;
    (0..20).for_each(|key| publish(at, &key.to_string(), &["m"]));
    expect_ok(&send(at, "POST", "/subscribe", &json!({"id": "s", "topics": ["t"]})));
    let seek = |body: Value| {
        list(&expect_ok(&send(at, "POST", "/subscriptions/s/seek", &body))["offsets"])
    };
    let moved = seek(json!({"to": "earliest", "topic": "t", "partition": 1}));
    assert_eq!(
        (column(&moved, "partition"), column(&moved, "offset")),
        (vec![json!(1)], vec![json!(0)])
    );
    let offsets = expect_ok(&get(at, "/offsets/t/s"));
    assert_eq!(column(&list(&offsets["partitions"]), "lag"), [json!(0), moved[0]["lag"].clone()]);
    assert_eq!(column(&seek(json!({"to": 0})), "offset"), [0, 0]);
    assert_eq!(get(at, "/subscriptions/s").json()["pending"], 20);
    assert_eq!(
        get(at, "/subscriptions/s/messages?max=1&wait=10s").json()["messages"][0]["offset"],
        0
    );
    assert_eq!(get(at, "/offsets").json(), json!({"offsets": []}), "only groups are listed");
}
