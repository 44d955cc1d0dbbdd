//! Groups on three nodes: any node serves any member, also while the coordinator fails over.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{Member, column, create_topic, list, publish, samples, send, settled_group};
use crate::bad_input::assert_problem;
use crate::forwarding::{expect_ok, start_three_voters};
use crate::http::{get, request};
use crate::nodes::Nodes;
use crate::process::eventually;
use crate::sse::Stream;

/// Starts three nodes with topic `t`, and returns their addresses.
fn start(partitions: u32) -> (Nodes, [String; 3]) {
    let nodes = start_three_voters();
    let addresses = [0, 1, 2].map(|at| nodes.node(at).address.clone());
    create_topic(&addresses[0], partitions);
    // The list of offsets is refused until the cluster has raised its feature level.
    eventually("the feature level", || {
        (get(&addresses[0], "/offsets").status == 200).then_some(())
    });
    // The first group creates the coordinators' partitions, which the balancer spreads too.
    expect_ok(&send(
        &addresses[0],
        "POST",
        "/subscribe",
        &json!({"group": "first", "topics": ["t"]}),
    ));
    expect_ok(&request(&addresses[0], "DELETE", "/consumer-groups/first", ""));
    nodes.wait_until_balanced();
    (nodes, addresses)
}

#[test]
fn new_member_works_at_once_through_every_node() {
    let (_nodes, addresses) = start(3);
    publish(&addresses[0], "k", &["m"]);
    // Each round re-creates the group, so the other nodes may still know its predecessor.
    for round in 0..9 {
        let [first, second, third] = [0, 1, 2].map(|step| &addresses[(round + step) % 3]);
        let member = Member::join(first, &json!({}));
        let messages = member.through(second).receive(1);
        member.through(third).ack(&messages);
        assert_eq!(member.through(third).partitions(), [0, 1, 2]);
        assert_eq!(expect_ok(&get(second, "/offsets/t/g"))["lag"], 0);
        expect_ok(&request(first, "DELETE", "/consumer-groups/g", ""));
    }
}

#[test]
fn unknown_group_is_reported_without_the_wait_for_a_lagging_view() {
    let (_nodes, addresses) = start(1);
    for at in &addresses {
        // A node that waits takes 2 s every time, so one faster response among many is proof.
        eventually("a 404 without the wait", || {
            let started = Instant::now();
            assert_problem(&get(at, "/consumer-groups/g"), 404, "group 'g'", at);
            (started.elapsed() < Duration::from_secs(1)).then_some(())
        });
    }
}

#[test]
fn every_node_fences_commits_and_each_metric_has_one_source() {
    let (nodes, addresses) = start(6);
    (0..30).for_each(|key| publish(&addresses[0], &key.to_string(), &["m"]));
    let members =
        addresses.each_ref().map(|at| Member::join(at, &json!({"session_timeout": "5m"})));
    assert_eq!(settled_group(&addresses[1], &members.each_ref())["generation"], 3);
    let stale =
        json!({"topic": "t", "group_id": "g", "partition": 0, "offset": 1, "generation": 2});
    for at in &addresses {
        assert_problem(&send(at, "POST", "/offsets", &stale), 409, "generation", at);
        assert_eq!(expect_ok(&get(at, "/offsets/t/g"))["lag"], 30);
    }
    let of_all = |metric| addresses.iter().flat_map(|at| samples(at, metric)).collect::<Vec<_>>();
    eventually("one sample per partition and group", || {
        let (lags, sizes) = (of_all("sprawl_group_lag_messages"), of_all("sprawl_group_members"));
        let total: f64 = lags.iter().map(|(_, lag)| lag).sum();
        (lags.len() == 6 && total == 30.0 && sizes == [(r#"group="g""#.to_owned(), 3.0)])
            .then_some(())
    });

    let reset = expect_ok(&send(&addresses[2], "PUT", "/offsets/t/g", &json!({"to": "latest"})));
    assert_eq!(reset["lag"], 0);
    expect_ok(&members[0].through(&addresses[1]).call("DELETE", ""));
    expect_ok(&members[1].through(&addresses[2]).call("DELETE", ""));
    let stream = Stream::of(nodes.node(0), &members[2].id, None);
    (0..30).for_each(|key| publish(&addresses[1], &key.to_string(), &["new"]));
    assert!(stream.wait_for(1).iter().all(|(_, message)| message["payload"] == "new"));
}

#[test]
fn members_keep_consuming_when_their_coordinator_is_killed() {
    let (mut nodes, addresses) = start(3);
    let member = Member::join(&addresses[0], &json!({"ack_wait": "2s", "max_deliver": 100}));
    let coordinator = nodes.index_of(&settled_group(&addresses[0], &[&member])["coordinator"]);
    let at = &addresses[(coordinator + 1) % 3];
    (0..30).for_each(|key| publish(at, &key.to_string(), &[&key.to_string()]));
    nodes.kill(coordinator);
    let (member, mut seen) = (member.through(at), BTreeSet::new());
    eventually("every message is acknowledged", || {
        let reply = member.call("GET", "/messages?wait=1s");
        assert!([200, 503, 504].contains(&reply.status), "{}", reply.json());
        let messages = reply.json()["messages"].as_array().cloned().unwrap_or_default();
        seen.extend(column(&messages, "payload").iter().map(Value::to_string));
        assert_ne!(member.settle("ack", &messages).status, 404);
        (get(at, "/offsets/t/g").json()["lag"] == 0).then_some(())
    });
    assert_eq!(seen.len(), 30);
    let group = settled_group(at, &[&member]);
    assert_ne!(nodes.index_of(&group["coordinator"]), coordinator);
    assert_eq!((&group["generation"], list(&group["assignments"]).len()), (&json!(1), 1));
}
