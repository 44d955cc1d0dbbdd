//! Groups on three nodes: any node serves any member, also while the coordinator fails over.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Client, Nodes, Reply, with_cluster};
use crate::time::elapsed;

/// A member of group `g`. Each of its requests may go to any node.
struct Member {
    id: String,
}

impl Member {
    /// Joins group `g` on topic `t`, from the earliest message, with further `settings`.
    #[track_caller]
    fn join(client: &Client, mut settings: Value) -> Self {
        settings["group"] = "g".into();
        settings["topics"] = json!(["t"]);
        settings["from"] = "earliest".into();
        let joined = client.post("/subscribe", &settings).ok();
        Self { id: joined["id"].as_str().expect("a member id").to_owned() }
    }

    fn path(&self, route: &str) -> String {
        format!("/subscriptions/{}{route}", self.id)
    }

    #[track_caller]
    fn ack(&self, client: &Client, messages: &[Value]) -> Reply {
        let tokens: Vec<&Value> = messages.iter().map(|message| &message["ack_token"]).collect();
        client.post(&self.path("/ack"), &json!({"tokens": tokens}))
    }

    /// Sends a heartbeat, and returns the numbers of the assigned partitions.
    #[track_caller]
    fn partitions(&self, client: &Client) -> Vec<Value> {
        let view = client.post(&self.path("/heartbeat"), &Value::Null).ok();
        let assigned = view["partitions"].as_array().expect("a list");
        assigned.iter().map(|one| one["partition"].clone()).collect()
    }
}

/// Creates topic `t` and the coordinators' partitions, and waits until no leader will move.
#[track_caller]
fn create_topic(nodes: &Nodes, partitions: u32) {
    let client = nodes.client(0);
    client.put("/topics/t", &json!({"partitions": partitions})).ok();
    // The first group creates the coordinators' partitions, which the balancer spreads too.
    client.post("/subscribe", &json!({"group": "first", "topics": ["t"]})).ok();
    client.delete("/consumer-groups/first").ok();
    nodes.wait_until_balanced();
}

#[track_caller]
fn publish(client: &Client, key: usize, payload: &str) {
    client
        .post("/publish", &json!({"topic": "t", "key": key.to_string(), "payload": payload}))
        .ok();
}

/// Waits until group `g` has no partition in transit and these members, and returns it.
#[track_caller]
fn settled_group(nodes: &Nodes, client: &Client, members: &[&Member]) -> Value {
    let ids: Value = members.iter().map(|member| member.id.as_str()).collect();
    nodes.eventually_some("a settled group", || {
        let group = client.get("/consumer-groups/g").json();
        (group["members"] == ids && group["state"] == "stable").then_some(group)
    })
}

#[test]
fn new_member_works_at_once_through_every_node() {
    with_cluster(3, |nodes| {
        create_topic(nodes, 3);
        publish(&nodes.client(0), 0, "m");
        // Each round re-creates the group, so the other nodes may still know its predecessor.
        for round in 0..9 {
            let first = nodes.client(round);
            let second = nodes.client(round + 1);
            let third = nodes.client(round + 2);
            let member = Member::join(&first, json!({}));
            let messages = nodes.eventually_some("the member's message", || {
                let messages = second.get(&member.path("/messages?max=1&wait=1s")).messages();
                (!messages.is_empty()).then_some(messages)
            });
            assert_eq!(member.ack(&third, &messages).ok()["acked"], 1);
            assert_eq!(member.partitions(&third), [0, 1, 2]);
            assert_eq!(second.get("/offsets/t/g").ok()["lag"], 0);
            first.delete("/consumer-groups/g").ok();
        }
    });
}

#[test]
fn unknown_group_is_reported_without_the_wait_for_a_lagging_view() {
    with_cluster(3, |nodes| {
        create_topic(nodes, 1);
        for at in nodes.all() {
            let began = elapsed();
            nodes.client(at).get("/consumer-groups/g").expect_problem(404, "group 'g'");
            // A node that waits takes 2 s.
            let taken = elapsed() - began;
            assert!(taken < Duration::from_secs(1), "node {at} took {taken:?}");
        }
    });
}

#[test]
fn every_node_fences_commits_and_each_metric_has_one_source() {
    with_cluster(3, |nodes| {
        create_topic(nodes, 6);
        let clients = [0, 1, 2].map(|at| nodes.client(at));
        for key in 0..30 {
            publish(&clients[0], key, "m");
        }
        let members =
            clients.each_ref().map(|client| Member::join(client, json!({"session_timeout": "5m"})));
        assert_eq!(settled_group(nodes, &clients[1], &members.each_ref())["generation"], 3);
        let stale =
            json!({"topic": "t", "group_id": "g", "partition": 0, "offset": 1, "generation": 2});
        for client in &clients {
            client.post("/offsets", &stale).expect_problem(409, "generation");
            assert_eq!(client.get("/offsets/t/g").ok()["lag"], 30);
        }
        let samples_of_all = |metric: &str| -> Vec<(String, f64)> {
            clients.iter().flat_map(|client| client.samples(metric)).collect()
        };
        nodes.eventually("one sample per partition and group", || {
            let lags = samples_of_all("sprawl_group_lag_messages");
            let total: f64 = lags.iter().map(|(_, lag)| lag).sum();
            let sizes = samples_of_all("sprawl_group_members");
            lags.len() == 6 && total == 30.0 && sizes == [(r#"group="g""#.to_owned(), 3.0)]
        });

        assert_eq!(clients[2].put("/offsets/t/g", &json!({"to": "latest"})).ok()["lag"], 0);
        clients[1].delete(&members[0].path("")).ok();
        clients[2].delete(&members[1].path("")).ok();
        let mut stream = clients[0].events(&members[2].path("/stream"));
        for key in 0..30 {
            publish(&clients[1], key, "new");
        }
        for _ in 0..30 {
            assert_eq!(stream.next_data().expect("a message")["payload"], "new");
        }
    });
}

#[test]
fn members_keep_consuming_when_their_coordinator_is_killed() {
    with_cluster(3, |nodes| {
        create_topic(nodes, 3);
        let member = Member::join(&nodes.client(0), json!({"ack_wait": "2s", "max_deliver": 100}));
        let group = settled_group(nodes, &nodes.client(0), &[&member]);
        let coordinator = nodes.index_of(&group["coordinator"]);
        let client = nodes.client(coordinator + 1);
        for key in 0..30 {
            publish(&client, key, &key.to_string());
        }

        nodes.kill(coordinator);
        let mut seen = BTreeSet::new();
        nodes.eventually("every message is acknowledged", || {
            let reply = client.get(&member.path("/messages?wait=1s"));
            assert!([200, 503, 504].contains(&reply.status), "{reply}");
            let messages = if reply.status == 200 { reply.messages() } else { Vec::new() };
            seen.extend(messages.iter().map(|message| message["payload"].to_string()));
            assert_ne!(member.ack(&client, &messages).status, 404);
            client.get("/offsets/t/g").json()["lag"] == 0
        });
        assert_eq!(seen.len(), 30);
        let group = settled_group(nodes, &client, &[&member]);
        assert_ne!(nodes.index_of(&group["coordinator"]), coordinator);
        assert_eq!(group["generation"], 1);
        assert_eq!(group["assignments"].as_array().map(Vec::len), Some(1));
    });
}

#[test]
fn share_group_names_the_subscriptions_that_have_its_partitions() {
    with_cluster(1, |nodes| {
        create_topic(nodes, 2);
        let client = nodes.client(0);
        nodes.create_kafka_group("g", &[]);
        assert!(client.get("/consumer-groups/g").ok().get("share_subscriptions").is_none());
        client.post("/subscribe", &json!({"id": "g.share.t", "topics": ["t"]})).ok();
        publish(&client, 0, "m");
        let group = client.get("/consumer-groups/g").ok();
        assert_eq!(group["share_subscriptions"], json!({"t": "g.share.t"}));
        assert_eq!(group["lag"], 1);
        let listing = client.get("/offsets?group_id=g.share.t").ok();
        assert_eq!(listing["offsets"].as_array().map(Vec::len), Some(2));
    });
}
