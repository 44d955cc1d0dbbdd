//! Starts nodes on a stored-data fixture, and compares what they serve with its `expected.json`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;
use serde_json::{Value, json};
use sprawl_io::data_dir::{IDENTITY_FILE, format_of};
use tempfile::TempDir;

use super::binary;
use crate::http::request;
use crate::process::{Node, eventually, reserve_port, run};
use crate::restart::{NEW_LEADER_FORMAT, SEGMENTS_FORMAT, TAGGED_FORMAT};

/// An unpacked copy of one `format-*` folder.
pub(super) struct Fixture {
    folder: TempDir,
    pub(super) recording: Value,
    /// The directory format, with which the name of the fixture ends.
    format: u32,
    /// The peer port of the node that restores the archive.
    single_port: String,
}

impl Fixture {
    pub(super) fn unpack(path: &Path) -> Self {
        println!("fixture {}", path.display());
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut tar = Command::new("tar");
        let output = run(tar.arg("-xzf").arg(path.join("data.tar.gz")).current_dir(&folder));
        assert!(output.status.success(), "{output:?}");
        let text = fs::read(path.join("expected.json")).expect("expected.json exists");
        let recording = serde_json::from_slice(&text).expect("expected.json is JSON");
        let number = path.to_str().and_then(|path| path.rsplit('-').next()?.parse().ok());
        let format = number.expect("the name ends with the format");
        Self { folder, recording, format, single_port: reserve_port() }
    }

    /// Returns the data directory of a node.
    pub(super) fn data(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Asserts that the directory of a stopped node has segment files, and that RocksDB no
    /// longer holds its entries.
    pub(super) fn assert_migrated(&self, name: &str) {
        let identity = fs::read(self.data(name).join(IDENTITY_FILE)).expect("an identity file");
        let format = format_of(&identity).expect("a valid identity file");
        // An election or a metadata change may have followed the raise of the feature level.
        let expected = [self.format.max(SEGMENTS_FORMAT), NEW_LEADER_FORMAT, TAGGED_FORMAT];
        assert!(expected.contains(&format), "{name} has format {format}");
        let database = self.data(name).join("db");
        let families = rocksdb::DB::list_cf(&rocksdb::Options::default(), database);
        let mut families = families.expect("a database");
        families.sort_unstable();
        assert_eq!(families, ["default", "index", "metadata", "state"], "{name}");
    }

    /// Returns one section of the recording: `reopened` or `restored`.
    pub(super) fn expected(&self, section: &str) -> Expected {
        let expected = Expected::deserialize(&self.recording[section]).expect("a valid recording");
        let Expected { topics, subscriptions, producers, .. } = &expected;
        assert!(!topics.is_empty() && !subscriptions.is_empty() && !producers.is_empty());
        expected
    }

    /// Starts every node of the fixture on its own data directory and peer port.
    pub(super) fn start_cluster(&self) -> Vec<Node> {
        let ports = self.recording["nodes"].as_object().expect("a map of nodes");
        let launch = |(name, port): (&String, &Value)| self.launch(name, &port.to_string());
        let nodes: Vec<Node> = ports.iter().map(launch).collect();
        nodes.iter().for_each(Node::wait_until_ready);
        let status = get(&nodes[0].address, "/cluster/status");
        assert_eq!(status["cluster_id"], self.recording["cluster_id"]);
        let names = list(&status["nodes"]).iter().map(|node| text(&node["node_id"]));
        let mut names: Vec<&str> = names.collect();
        names.sort_unstable();
        assert_eq!(names, ports.keys().collect::<Vec<_>>(), "the members of the cluster");
        nodes
    }

    /// Starts a node that shares only the archive with the fixture's cluster.
    pub(super) fn start_single_node(&self) -> Node {
        let node = self.launch("single", &self.single_port);
        node.wait_until_ready();
        node
    }

    /// Starts the single node for the first time, and restores the fixture's topics on it.
    pub(super) fn restore_on_empty_node(&self) -> Node {
        let node = self.start_single_node();
        let cluster = text(&self.recording["cluster_id"]);
        for action in [["archive", "verify", "--cluster"].as_slice(), &["restore", "--from"]] {
            let output =
                run(binary("sprawlctl").args(["-n", &node.address]).args(action).arg(cluster));
            // A restore fails for the fixture's unarchived messages, and for nothing else.
            let errors = String::from_utf8_lossy(&output.stderr);
            let mut lines = errors.lines();
            assert!(lines.all(|line| line.ends_with("had not been archived")), "{output:?}");
            assert_eq!(output.status.success(), errors.is_empty(), "{action:?}: {output:?}");
        }
        node
    }

    pub(super) fn launch(&self, name: &str, port: &str) -> Node {
        self.launch_with(name, port, &[])
    }

    pub(super) fn launch_with(&self, name: &str, port: &str, flags: &[&str]) -> Node {
        let log = self.folder.path().join(format!("{name}.log"));
        Node::launch(self.command(name, port, flags), log)
    }

    /// Returns the command that starts a node with the recorded flags, and `flags`.
    pub(super) fn command(&self, name: &str, port: &str, flags: &[&str]) -> std::process::Command {
        let mut command = binary("sprawl");
        command.args(flags);
        command.current_dir(&self.folder).args(list(&self.recording["flags"]).iter().map(text));
        command.args(["--data-dir", name, "--bind-port", port, "--http-port", "0"]);
        command
    }
}

/// The state that clients must see: at first as recorded, later with the test's own changes.
#[derive(Deserialize)]
pub(super) struct Expected {
    topics: BTreeMap<String, Topic>,
    subscriptions: BTreeMap<String, Subscription>,
    producers: Vec<ProducerRetry>,
    /// Recorded from format 3 on.
    #[serde(default)]
    groups: BTreeMap<String, Group>,
}

#[derive(Deserialize)]
struct Group {
    /// Fields of the response to `GET /consumer-groups/{id}`.
    state: Value,
    offsets: Vec<Value>,
}

#[derive(Deserialize)]
struct Topic {
    config: Value,
    partitions: Vec<Value>,
    /// Ordered by partition and offset.
    messages: Vec<Value>,
}

#[derive(Deserialize)]
struct Subscription {
    /// The response to `GET /subscriptions/{id}`.
    state: Value,
    /// The unacknowledged messages that are due, ordered by topic, partition and offset.
    delivers: Vec<Value>,
    /// The number of messages still pending once those are acknowledged.
    pending_afterwards: u64,
}

/// A repeat of a producer's latest publish, or of a writer's batch.
#[derive(Deserialize)]
struct ProducerRetry {
    /// The route, if it is not `/publish`.
    path: Option<String>,
    request: Value,
    response: Value,
}

impl Expected {
    /// Compares everything, acknowledges every delivery, then publishes to every topic.
    pub(super) fn check_and_advance(&mut self, address: &str) {
        self.check_topics(address);
        self.check_subscriptions(address);
        self.check_producers(address);
        self.consume(address);
        self.check_subscriptions(address);
        self.publish(address);
        self.check_topics(address);
    }

    /// Compares the configuration, offsets and messages of every topic.
    pub(super) fn check_topics(&self, address: &str) {
        let listed = get(address, "/topics");
        let names = list(&listed["topics"]).iter().map(|topic| text(&topic["name"]));
        let names: Vec<&str> = names.filter(|name| *name != "_events").collect();
        assert_eq!(names, self.topics.keys().collect::<Vec<_>>(), "the topics");
        for (name, topic) in &self.topics {
            let view = eventually(&format!("every partition of {name} is served"), || {
                let view = get(address, &format!("/topics/{name}"));
                list(&view["partitions"]).iter().all(|one| one["serving"] == true).then_some(view)
            });
            assert_fields(&format!("config of {name}"), &topic.config, &view["config"]);
            let partitions = list(&view["partitions"]);
            assert_each(&format!("partitions of {name}"), &topic.partitions, partitions);
            let read = partitions.iter().flat_map(|one| read_partition(address, name, one));
            assert_each(&format!("messages of {name}"), &topic.messages, &read.collect::<Vec<_>>());
        }
    }

    /// Compares the settings and the pending count of every subscription, and the members and
    /// offsets of every group.
    pub(super) fn check_subscriptions(&self, address: &str) {
        let view = eventually("every subscription reports its pending count", || {
            let view = get(address, "/subscriptions");
            let is_known = |one: &Value| one["pending"].is_u64();
            list(&view["subscriptions"]).iter().all(is_known).then_some(view)
        });
        let states: Vec<Value> = self.subscriptions.values().map(|one| one.state.clone()).collect();
        let mut plain = list(&view["subscriptions"]).to_vec();
        plain.retain(|one| !self.groups.contains_key(text(&one["id"])));
        assert_each("subscriptions", &states, &plain);
        for (id, group) in &self.groups {
            let state = eventually(&format!("the coordinator of {id} responds"), || {
                let state = get(address, &format!("/consumer-groups/{id}"));
                (state["state"] != "unavailable").then_some(state)
            });
            assert_fields(&format!("group {id}"), &group.state, &state);
            let offsets = get(address, &format!("/offsets?group_id={id}"));
            assert_each(&format!("offsets of {id}"), &group.offsets, list(&offsets["offsets"]));
        }
    }

    /// Checks that each producer's latest sequence number is still a duplicate.
    pub(super) fn check_producers(&self, address: &str) {
        for ProducerRetry { path, request, response } in &self.producers {
            let path = path.as_deref().unwrap_or("/publish");
            let actual = call(address, "POST", path, &request.to_string());
            assert_fields(&format!("retry of {request}"), response, &actual);
        }
    }

    /// Checks that exactly the recorded messages are delivered, and acknowledges them.
    fn consume(&mut self, address: &str) {
        for (id, subscription) in &mut self.subscriptions {
            let mut received: Vec<Value> = Vec::new();
            let mut pull = |wait: &str| {
                let path = format!("/subscriptions/{id}/messages?max=1000&wait={wait}");
                received.extend_from_slice(list(&get(address, &path)["messages"]));
                received.len()
            };
            eventually(&format!("{id} delivers {:?}", subscription.delivers), || {
                (pull("1s") >= subscription.delivers.len()).then_some(())
            });
            // Anything beyond the recorded messages arrives here, or changes the pending count.
            pull("100ms");
            received.sort_by_key(position);
            assert_each(&format!("deliveries of {id}"), &subscription.delivers, &received);
            for message in &received {
                let stored = &self.topics[text(&message["topic"])].messages;
                let stored = stored.iter().find(|one| position(one) == position(message));
                assert_fields(
                    &format!("delivery of {id}"),
                    stored.expect("the delivered message is stored"),
                    message,
                );
            }
            let tokens: Vec<&Value> = received.iter().map(|one| &one["ack_token"]).collect();
            let body = json!({ "tokens": tokens }).to_string();
            let response = call(address, "POST", &format!("/subscriptions/{id}/ack"), &body);
            assert_eq!(response["acked"], tokens.len(), "{id}: {response}");
            subscription.state["pending"] = subscription.pending_afterwards.into();
        }
    }

    /// Publishes once more with the key of each partition's last message. The key must map to the
    /// same partition, and the offsets must continue.
    fn publish(&mut self, address: &str) {
        for (name, topic) in self.topics.iter_mut().filter(|(name, _)| !name.starts_with('_')) {
            for partition in &mut topic.partitions {
                let index = &partition["partition"];
                let offset = &partition["end_offset"];
                let last = topic.messages.iter().rfind(|one| one["partition"] == *index);
                // A topic that was never archived is restored empty.
                let key = last.map(|message| &message["key"]);
                let id = format!("upgraded-{index}");
                let mut message = json!({"topic": name, "id": id, "key": key, "payload": "new"});
                let response = call(address, "POST", "/publish", &message.to_string());
                let stored = json!({"partition": index, "offset": offset, "duplicate": false});
                assert_fields(&format!("publish of {message}"), &stored, &response);
                message["partition"] = index.clone();
                message["offset"] = offset.clone();
                topic.messages.push(message);
                increment(&mut partition["end_offset"]);
                increment(&mut partition["message_count"]);
                for Subscription { state, .. } in self.subscriptions.values_mut() {
                    if list(&state["matched"]).contains(&json!(name)) {
                        increment(&mut state["pending"]);
                    }
                }
            }
            topic.messages.sort_by_key(position);
        }
    }
}

fn read_partition(address: &str, topic: &str, partition: &Value) -> Vec<Value> {
    let path = format!("/topics/{topic}/messages?partition={}", partition["partition"]);
    let mut messages = Vec::new();
    let mut offset = number(&partition["start_offset"]);
    while offset < number(&partition["end_offset"]) {
        let page = get(address, &format!("{path}&offset={offset}&max=1000"));
        assert!(number(&page["next_offset"]) > offset, "{path} is stuck at {offset}: {page}");
        messages.extend_from_slice(list(&page["messages"]));
        offset = number(&page["next_offset"]);
    }
    messages
}

/// Asserts that every expected field is present and equal. Further fields are allowed, but only at
/// the top level: headers and filters must match exactly.
#[track_caller]
pub(super) fn assert_fields(what: &str, expected: &Value, actual: &Value) {
    for (field, value) in expected.as_object().expect("an object") {
        assert_eq!(actual.get(field), Some(value), "{what}: field {field} of {actual}");
    }
}

#[track_caller]
fn assert_each(what: &str, expected: &[Value], actual: &[Value]) {
    for (expected, actual) in expected.iter().zip(actual) {
        assert_fields(what, expected, actual);
    }
    assert_eq!(actual.len(), expected.len(), "{what}: {}", json!(actual));
}

/// Sends a request that must succeed. Retries on 503, which leader changes after a start cause.
#[track_caller]
fn call(address: &str, method: &str, path: &str, body: &str) -> Value {
    let reply = eventually(&format!("{method} {path} returns something other than 503"), || {
        Some(request(address, method, path, body)).filter(|reply| reply.status != 503)
    });
    assert_eq!(reply.status, 200, "{method} {path}: {}", reply.json());
    reply.json()
}

#[track_caller]
pub(super) fn get(address: &str, path: &str) -> Value {
    call(address, "GET", path, "")
}

fn position(message: &Value) -> (String, u64, u64) {
    (text(&message["topic"]).to_owned(), number(&message["partition"]), number(&message["offset"]))
}

fn increment(count: &mut Value) {
    *count = (number(count) + 1).into();
}

#[track_caller]
fn list(value: &Value) -> &[Value] {
    value.as_array().expect("an array")
}

#[track_caller]
fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

#[track_caller]
fn number(value: &Value) -> u64 {
    value.as_u64().expect("a number")
}
