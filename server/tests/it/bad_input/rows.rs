//! The table of invalid requests: generic cases for every endpoint in the OpenAPI document, and
//! hand-written cases for individual fields.

use std::collections::BTreeMap;

use serde_json::Value;

use super::append::{APPEND, APPEND_PATH};
use super::auth::{ACCESS_NAMES, AUTH_FIELDS};
use super::backups::{BACKUP_FIELDS, BACKUP_NAMES};
use super::groups::{COMMIT, CREATE_GROUP, FieldCase, GROUP_FIELDS, JOIN, RESET};
use super::mirrors::{CREATE_MIRROR, FAILBACK, FAILBACK_NAMES, MIRROR_FIELDS, MIRROR_NAMES};
use super::streams::STREAM_FIELDS;

/// An invalid request and the problem that it must produce.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) method: String,
    /// The path template in the OpenAPI document.
    pub(super) template: String,
    pub(super) path: String,
    pub(super) body: Vec<u8>,
    pub(super) status: u16,
    /// Text that the problem's `detail` must contain.
    pub(super) detail: String,
}

/// The body size limit of the node under test.
pub(super) const BODY_BYTES_MAX: usize = 1 << 20;
/// The `detail` for priority 10.
pub(super) const PRIORITY_TOO_HIGH: &str = "priority: must be between 0 and 9, got 10";
const METHODS: [&str; 7] = ["GET", "PUT", "POST", "PATCH", "DELETE", "OPTIONS", "BREW"];

/// Invalid topic and subscription names, percent-encoded.
const NAMES: [(&str, u16, &str); 9] = [
    ("%FF", 400, "not UTF-8"),
    ("%C3%28", 400, "not UTF-8"),
    ("%00", 422, "a name may contain only"),
    ("a%2Fb", 422, "a name may contain only"),
    ("a%0D%0Ab", 422, "a name may contain only"),
    ("%F0%9F%A6%80", 422, "a name may contain only"),
    ("..%2F..%2Fetc%2Fpasswd", 422, "a name may contain only"),
    ("a..b", 422, "no empty level"),
    (".a", 422, "no empty level"),
];

/// Invalid and unknown MQTT client ids, percent-encoded.
const CLIENT_IDS: [(&str, u16, &str); 3] =
    [("%FF", 400, "not UTF-8"), ("none", 404, "does not exist"), ("a%2Fb", 404, "does not exist")];

/// Bodies that every endpoint that takes a JSON object must reject.
const BODIES: [(&[u8], &str); 12] = [
    (b"{", "invalid JSON"),
    (b"\"t\"", "expected form"),
    (b"[]", "expected a JSON object, but the body is a JSON array"),
    (b"7", "expected form"),
    (b"null", "expected form"),
    (b"\0", "invalid JSON"),
    (b"\x1f\x8b\x08\0", "invalid JSON"),
    (b"{\"\xff\":1}", "invalid JSON"),
    (b"\xff\xfe{\0}\0", "UTF-16"),
    (b"{\"caf\xe9\":1}", "not UTF-8"),
    (b"\xef\xbb\xbf{\"colour\":\"red\"}", "field 'colour'"),
    (b"{\"colour\":\"red\"}", "field 'colour'"),
];

/// Paths whose body is not a single JSON object.
const OTHER_BODIES: [&str; 2] = ["/publish/batch", "/topics/{topic}/messages"];

const PUBLISH: [(&str, u16, &str); 43] = [
    (r#"{"payload":"x"}"#, 400, "missing field `topic`"),
    (r#"{"topic":"t"}"#, 422, "payload"),
    (r#"{"topic":7,"payload":"x"}"#, 400, "topic"),
    (r#"{"topic":null,"payload":"x"}"#, 400, "topic"),
    (r#"{"topic":"t","topic":"u","payload":"x"}"#, 400, "topic"),
    (r#"{"topic":"","payload":"x"}"#, 422, "topic: a name must have 1 to 249"),
    (r#"{"topic":"a b","payload":"x"}"#, 422, "topic: a name may contain only"),
    (r#"{"topic":"a/b","payload":"x"}"#, 422, "topic: a name may contain only"),
    (r#"{"topic":"a\u0000","payload":"x"}"#, 422, "topic: a name may contain only"),
    (r#"{"topic":"ü","payload":"x"}"#, 422, "topic: a name may contain only"),
    (r#"{"topic":"..","payload":"x"}"#, 422, "topic: a name must have no empty"),
    (r#"{"topic":"_sys","payload":"x"}"#, 422, "reserved for the system"),
    (r#"{"topic":"t","payload":"x"} y"#, 400, "invalid JSON"),
    (r#"{"topic":"t","payload":"\ud800"}"#, 400, "payload"),
    (r#"{"topic":"t","payload":"x","payload_base64":""}"#, 422, "cannot be used together"),
    (r#"{"topic":"t","payload_base64":"!"}"#, 422, "payload_base64"),
    (r#"{"topic":"t","payload_base64":7}"#, 400, "payload_base64"),
    (r#"{"topic":"t","payload":"x","id":""}"#, 422, "id: a message id"),
    (r#"{"topic":"t","payload":"x","id":"a\u0000b"}"#, 422, "id: a message id"),
    (r#"{"topic":"t","payload":"x","id":7.5}"#, 400, "id: "),
    (r#"{"topic":"t","payload":"x","key":[]}"#, 400, "key: "),
    (r#"{"topic":"t","payload":"x","headers":{"a":[]}}"#, 400, "headers"),
    (r#"{"topic":"t","payload":"x","headers":[]}"#, 400, "headers"),
    (r#"{"topic":"t","payload":"x","ttl":"soon"}"#, 400, "ttl: "),
    (r#"{"topic":"t","payload":"x","ttl":-1}"#, 400, "ttl: "),
    (r#"{"topic":"t","payload":"x","ttl":1e300}"#, 400, "ttl: "),
    (r#"{"topic":"t","payload":"x","ttl":0}"#, 422, "ttl: must be at least 1 ms"),
    (r#"{"topic":"t","payload":"x","delay":"18446744073709551616s"}"#, 400, "delay: "),
    (r#"{"topic":"t","payload":"x","delay":true}"#, 400, "delay: "),
    (r#"{"topic":"t","payload":"x","ttl":"1s","delay":"2s"}"#, 422, "ttl"),
    (r#"{"topic":"t","payload":"x","priority":10}"#, 422, PRIORITY_TOO_HIGH),
    (r#"{"topic":"t","payload":"x","priority":-1}"#, 400, "priority: "),
    (r#"{"topic":"t","payload":"x","expected_offset":18446744073709551616}"#, 400, "expected_off"),
    (r#"{"topic":"t","payload":"x","expected_offset":18446744073709551615}"#, 422, "expected_off"),
    (r#"{"topic":"t","payload":"x","producer":"p"}"#, 422, "go together"),
    (r#"{"topic":"t","payload":"x","sequence":1}"#, 422, "go together"),
    (r#"{"topic":"t","payload":"x","producer":7,"sequence":1}"#, 400, "producer: "),
    (r#"{"topic":"t","payload":"x","producer":"a b","sequence":1}"#, 422, "producer: a name"),
    (r#"{"topic":"t","payload":"x","producer":"","sequence":1}"#, 422, "producer: a name"),
    (r#"{"topic":"t","payload":"x","producer":"p","sequence":"1"}"#, 400, "sequence: "),
    (r#"{"topic":"t","payload":"x","producer":"p","sequence":-1}"#, 400, "sequence: "),
    (r#"{"topic":"t","payload":"x","producer":"p","sequence":1.5}"#, 400, "sequence: "),
    (r#"{"topic":"t","payload":"x","producer":"p","sequence":9223372036854775808}"#, 422, "seque"),
];

const SUBSCRIBE: [(&str, u16, &str); 27] = [
    ("", 400, "the body is empty"),
    ("{}", 400, "missing field `topics`"),
    (r#"{"topics":"t"}"#, 400, "topics: "),
    (r#"{"topics":[7]}"#, 400, "topics[0]: "),
    (r#"{"topics":[]}"#, 422, "topics: a subscription needs 1 to"),
    (r#"{"topics":["a b"]}"#, 422, "topics: 'a b'"),
    (r#"{"topics":["a.>.b"]}"#, 422, "topics: 'a.>.b'"),
    (r#"{"topics":["_sys"]}"#, 422, "reserved for the system"),
    (r#"{"topics":["t"],"id":"a b"}"#, 422, "id: a name may contain"),
    (r#"{"topics":["t"],"id":7}"#, 400, "id: "),
    (r#"{"topics":["t"],"from":"never"}"#, 422, "from: "),
    (r#"{"topics":["t"],"from":-1}"#, 422, "from: "),
    (r#"{"topics":["t"],"from":{}}"#, 422, "from: "),
    (r#"{"topics":["t"],"from":18446744073709551615}"#, 422, "from: "),
    (r#"{"topics":["t"],"group":7}"#, 400, "group: "),
    (r#"{"topics":["t"],"ack_wait":"0"}"#, 422, "ack_wait: must be from"),
    (r#"{"topics":["t"],"ack_wait":"soon"}"#, 400, "ack_wait: "),
    (r#"{"topics":["t"],"ack_wait":"99999d"}"#, 400, "ack_wait: "),
    (r#"{"topics":["t"],"max_deliver":0}"#, 422, "max_deliver: "),
    (r#"{"topics":["t"],"max_deliver":18446744073709551616}"#, 400, "max_deliver: "),
    (r#"{"topics":["t"],"backoff":["x"]}"#, 400, "backoff[0]: "),
    (r#"{"topics":["t"],"backoff":["2d"]}"#, 422, "backoff: "),
    (r#"{"topics":["t"],"filter":{"colour":"red"}}"#, 400, "field 'colour'"),
    (r#"{"topics":["t"],"filter":{"key":{"suffix":"x"}}}"#, 400, "filter.key: "),
    (r#"{"topics":["t"],"filter":{"key":{"prefix":"x","exists":true}}}"#, 400, "filter.key: "),
    (r#"{"topics":["t"],"expires":"1s"}"#, 422, "expires: "),
    (r#"{"topics":["t"],"expires":[]}"#, 400, "expires: "),
];

const SETTLE: [(&str, u16, &str); 5] = [
    ("", 400, "the body is empty"),
    ("{}", 400, "missing field `tokens`"),
    (r#"{"tokens":"1-0-1"}"#, 400, "tokens: "),
    (r#"{"tokens":["x"]}"#, 422, "tokens: 'x': not an ack_token"),
    (r#"{"tokens":["1-10000000000000000-1"]}"#, 422, "tokens: "),
];

const CONFIGURE: [(&str, u16, &str); 26] = [
    ("", 400, "the body is empty"),
    (r#"{"partitions":0}"#, 422, "partitions: "),
    (r#"{"partitions":1025}"#, 422, "partitions: "),
    (r#"{"partitions":4294967296}"#, 400, "partitions: "),
    (r#"{"partitions":"2"}"#, 400, "partitions: "),
    (r#"{"routing":"random"}"#, 422, "routing: "),
    (r#"{"routing":"range"}"#, 409, "routing is fixed"),
    (r#"{"auto_split":"yes"}"#, 400, "auto_split: "),
    (r#"{"auto_split":[]}"#, 400, "auto_split: "),
    (r#"{"auto_split":{"colour":"red"}}"#, 400, "field 'colour'"),
    (r#"{"auto_split":{"max_partitions":1025}}"#, 422, "auto_split.max_partitions: "),
    (r#"{"auto_split":{"min_partitions":3,"max_partitions":2}}"#, 422, "min_partitions: "),
    (r#"{"auto_split":{"split_messages_per_second":0}}"#, 422, "per_second: "),
    (r#"{"replication":6}"#, 422, "replication: "),
    (r#"{"min_in_sync":6}"#, 422, "min_in_sync: "),
    (r#"{"replication":-1}"#, 400, "replication: "),
    (r#"{"durability":"none"}"#, 422, "durability: "),
    (r#"{"retention":"1ms"}"#, 422, "retention: "),
    (r#"{"retention":"ever"}"#, 400, "retention: "),
    (r#"{"retention_bytes":1}"#, 422, "retention_bytes: "),
    (r#"{"retention_bytes":18446744073709551616}"#, 400, "retention_bytes: "),
    (r#"{"max_message_bytes":4294967296}"#, 400, "max_message_bytes: "),
    (r#"{"dead_letter_topic":"a b"}"#, 422, "dead_letter_topic: "),
    (r#"{"dead_letter_topic":"_raft"}"#, 422, "dead_letter_topic: "),
    (r#"{"compaction":"yes"}"#, 400, "compaction: "),
    (r#"{"tier":"moon"}"#, 422, "tier: "),
];

const MESSAGES: &str = "/topics/{topic}/messages";
const PULL: &str = "/subscriptions/{id}/messages";

const FIELDS: [FieldCase; 65] = [
    ("GET", MESSAGES, "?offset=x", "", 400, "offset: 'x'"),
    (
        "GET",
        MESSAGES,
        "?offset=0&offset=1",
        "",
        400,
        "offset: the parameter appears more than once",
    ),
    ("GET", MESSAGES, "?offset=-1", "", 400, "offset: '-1'"),
    ("GET", MESSAGES, "?offset=18446744073709551616", "", 400, "offset: "),
    ("GET", MESSAGES, "?offset=18446744073709551615", "", 422, "offset: "),
    ("GET", MESSAGES, "?partition=9", "", 404, "no partition 9"),
    ("GET", MESSAGES, "?partition=4294967295", "", 404, "no partition 4294967295"),
    ("GET", MESSAGES, "?max=0", "", 422, "max: 0"),
    ("GET", MESSAGES, "?max=1001", "", 422, "max: 1001"),
    ("GET", MESSAGES, "?wait=31s", "", 422, "wait: '31s'"),
    ("GET", MESSAGES, "?wait=soon", "", 400, "wait: invalid duration 'soon'"),
    ("GET", MESSAGES, "?at=now", "", 400, "at: invalid time 'now'"),
    ("GET", MESSAGES, "?at=2026-01-01T00:00:00Z&offset=0", "", 422, "at and offset"),
    ("GET", MESSAGES, "?id=", "", 422, "id: "),
    ("GET", MESSAGES, "?id=x&offset=0", "", 422, "offset: "),
    ("GET", MESSAGES, "?id=none", "", 404, "none"),
    ("DELETE", MESSAGES, "?before=1", "", 422, "before: "),
    ("DELETE", MESSAGES, "?partition=0&before=x", "", 400, "before: "),
    ("DELETE", MESSAGES, "?partition=0&before=18446744073709551615", "", 422, "before: "),
    ("DELETE", MESSAGES, "", r#"{"partition":0,"before":2}"#, 400, "this endpoint takes no body"),
    ("DELETE", MESSAGES, "?partition=4294967295", "", 404, "no partition 4294967295"),
    ("DELETE", MESSAGES, "?partition=9", "", 404, "no partition 9"),
    ("GET", PULL, "?max=x", "", 400, "max: 'x'"),
    ("GET", PULL, "?max=18446744073709551616", "", 400, "max: "),
    ("GET", PULL, "?wait=-1s", "", 400, "wait: "),
    ("POST", "/subscriptions/{id}/nack", "", r#"{"tokens":[],"delay":"8d"}"#, 422, "delay: "),
    ("POST", "/subscriptions/{id}/nack", "", r#"{"tokens":[],"delay":-1}"#, 400, "delay: "),
    ("POST", "/subscriptions/{id}/nack", "", r#"{"tokens":[],"dead_letter":1}"#, 400, "dead_let"),
    ("POST", "/subscriptions/{id}/extend", "", r#"{"tokens":[],"by":"8d"}"#, 422, "by: "),
    ("POST", "/subscriptions/{id}/extend", "", r#"{"tokens":[],"by":"x"}"#, 400, "by: "),
    ("POST", "/topics/{topic}/redrive", "", r#"{"max":0}"#, 422, "max: 0"),
    ("POST", "/topics/{topic}/redrive", "", r#"{"max":-1}"#, 400, "max: "),
    ("POST", "/topics/{topic}/redrive", "", r#"{"offsets":[]}"#, 422, "offsets: "),
    ("POST", "/topics/{topic}/redrive", "", r#"{"offsets":[0],"max":1}"#, 422, "max: "),
    ("POST", "/topics/{topic}/redrive", "", r#"{"partition":0}"#, 422, "partition: "),
    ("POST", "/topics/{topic}/redrive", "", "{}", 422, "not a dead letter"),
    ("GET", "/subscriptions/{id}/ws", "", "", 426, "WebSocket"),
    ("POST", "/store/tiers", "", r#"{"topic":"t","tier":"moon"}"#, 422, "tier: "),
    (
        "POST",
        "/store/tiers",
        "",
        r#"{"topic":"none","tier":"disk"}"#,
        404,
        "topic 'none' does not exist",
    ),
    ("POST", "/store/tiers", "", r#"{"topic":"t","tier":"cloud"}"#, 409, "no object store"),
    ("POST", "/store/salvage", "", r#"{"topic":"t"}"#, 400, "missing field `entries`"),
    ("POST", "/store/salvage", "", r#"{"topic":"t","entries":"2"}"#, 409, "no damage"),
    ("POST", "/store/salvage", "", r#"{"topic":"t","partition":1,"entries":"2"}"#, 404, "no part"),
    ("POST", "/store/archives/check", "", r#"{"topic":"t","cluster_id":"x"}"#, 422, "'x'"),
    ("POST", "/store/archives/restore", "", r#"{"topic":"t","cluster_id":"7"}"#, 409, "no object"),
    ("GET", "/metrics", "?format=xml", "", 422, "format: must be json or text, got 'xml'"),
    ("GET", "/dht", "?detailed=very", "", 422, "detailed: must be true or false, got 'very'"),
    ("POST", "/cluster/leave", "?at_once=2", "", 422, "at_once: must be true or false, got '2'"),
    ("POST", "/cluster/leave", "", "", 409, "the last node"),
    ("GET", "/cluster/placement", "?failed_nodes=0", "", 422, "failed_nodes: must be from 1"),
    ("GET", "/cluster/placement", "?failed_nodes=x", "", 400, "failed_nodes: 'x' is not"),
    ("PATCH", "/cluster/placement", "", r#"{"copysets_per_node":9}"#, 422, "from 0 to 8"),
    ("GET", "/clients", "?limit=0", "", 422, "limit"),
    ("GET", "/clients", "?protocol=amqp", "", 422, "protocol"),
    ("GET", "/clients", "?address=10.0.0.0/33", "", 422, "address"),
    ("GET", "/clients", "?sort=rate&after=a", "", 422, "sort"),
    ("GET", "/clients", "?node=none", "", 404, "there is no node"),
    ("GET", "/mqtt/sessions", "?limit=0", "", 422, "limit"),
    ("GET", "/mqtt/retained", "?limit=1001", "", 422, "limit"),
    ("GET", "/mqtt/retained", "?filter=a/%23/b", "", 422, "filter"),
    ("GET", "/mqtt/retained/message", "", "", 400, "name: the MQTT topic name is required"),
    ("GET", "/mqtt/retained/message", "?name=a/%2B", "", 422, "name"),
    ("GET", "/mqtt/retained/message", "?name=a&topic=a/b", "", 422, "topic"),
    ("DELETE", "/mqtt/retained", "", "", 400, "name: the MQTT topic name is required"),
    ("DELETE", "/mqtt/retained", "?name=a/%2B", "", 422, "name"),
];

/// Fills a path template with a topic name and a subscription name.
fn fill_template(template: &str, topic: &str, subscription: &str) -> String {
    let template = template.replace("{group}", subscription).replace("{name}", subscription);
    let template = template.replace("{client_id}", subscription).replace("{guid}", subscription);
    let template = template.replace("{subject}", topic).replace("{version}", "1");
    template.replace("{topic}", topic).replace("{id}", subscription).replace("{partition}", "0")
}

struct Rows(Vec<Row>);

impl Rows {
    fn add(&mut self, operation: (&str, &str), path: String, body: &[u8], problem: (u16, &str)) {
        let (method, template) = operation;
        let method = method.to_owned();
        let template = template.to_owned();
        let status = problem.0;
        let detail = problem.1.to_owned();
        self.0.push(Row { method, template, path, body: body.to_vec(), status, detail });
    }

    /// Adds the cases that every endpoint must reject.
    fn add_common_cases(&mut self, operation: (&str, &str)) {
        let (method, template) = operation;
        let path = fill_template(template, "t", "s");
        self.add(operation, format!("{path}?colour=red"), b"", (400, "parameter 'colour'"));
        self.add(operation, format!("{path}?%FF=%00"), b"", (400, "parameter"));
        if !template.contains('{') {
            return;
        }
        if template.ends_with("{file}") {
            for name in ["none", "..%2FCargo.toml", "console.js%00"] {
                let path = template.replace("{file}", name);
                self.add(operation, path, b"", (404, "the console has no file"));
            }
            return;
        }
        let is_backup = template.starts_with("/backup");
        if is_backup || template.starts_with("/auth/") || template.starts_with("/quotas/") {
            for &(name, status, detail) in if is_backup { &BACKUP_NAMES[..] } else { &ACCESS_NAMES }
            {
                self.add(operation, fill_template(template, name, name), b"x", (status, detail));
            }
            return;
        }
        if template.starts_with("/mqtt/") || template.starts_with("/clients/") {
            for (id, status, detail) in CLIENT_IDS {
                self.add(operation, fill_template(template, id, id), b"", (status, detail));
            }
            return;
        }
        if template.starts_with("/mirrors/") {
            let (names, body) = match (method, template) {
                (_, FAILBACK) => (FAILBACK_NAMES, r#"{"source":[]}"#),
                ("PATCH", _) => (MIRROR_NAMES, "{}"),
                _ => (MIRROR_NAMES, ""),
            };
            for (name, status, detail) in names {
                let path = fill_template(template, name, name);
                self.add(operation, path, body.as_bytes(), (status, detail));
            }
            return;
        }
        let long = "x".repeat(250);
        for (name, status, detail) in NAMES.into_iter().chain([(&*long, 422, "1 to 249")]) {
            self.add(operation, fill_template(template, name, name), b"x", (status, detail));
        }
        let creates =
            ["PUT /topics/{topic}", "POST /topics/{topic}/messages", "PUT /functions/{name}"];
        if !creates.contains(&&*format!("{method} {template}")) && !template.ends_with("/ws") {
            let body = match (method, template) {
                ("DELETE", MESSAGES) => "",
                (_, APPEND_PATH) => r#"{"messages":[{}]}"#,
                _ if template.contains("{id}") => r#"{"tokens":["1-0-1"]}"#,
                _ => "{}",
            };
            let is_node = template.starts_with("/cluster/nodes/");
            let expected = (404, if is_node { "there is no node" } else { "does not exist" });
            self.add(operation, fill_template(template, "none", "none"), body.as_bytes(), expected);
        }
    }

    /// Adds the cases that every endpoint of the schema registry must reject. Those ignore unknown
    /// parameters and fields, and report bad names in Confluent's format.
    fn add_registry_cases(&mut self, operation: (&str, &str), has_body: bool) {
        let template = operation.1;
        if template.contains('{') {
            self.add(operation, fill_template(template, "%FF", "%FF"), b"", (400, "not UTF-8"));
        }
        if has_body {
            let path = fill_template(template, "t", "s");
            self.add(operation, path.clone(), b"{", (400, "invalid JSON"));
            self.add(operation, path, &vec![b' '; BODY_BYTES_MAX + 1], (413, "limit of"));
        }
    }

    /// Adds the cases that every endpoint with a body must reject.
    fn add_body_cases(&mut self, operation: (&str, &str)) {
        let path = fill_template(operation.1, "t", "s");
        let (limit, detail) = match operation.1 {
            "/auth/login" | "/auth/sso" => (8 << 10, "within 8192 bytes"),
            _ => (BODY_BYTES_MAX, "limit of 1048576 bytes"),
        };
        self.add(operation, path.clone(), &vec![b' '; limit + 1], (413, detail));
        if OTHER_BODIES.contains(&operation.1) {
            return;
        }
        for (body, detail) in BODIES {
            // A source ignores unknown fields, which a mirror of a later version may send.
            let is_ignored = operation.1 == "/mirror-source" && detail == "field 'colour'";
            let detail = if is_ignored { "missing field `action`" } else { detail };
            self.add(operation, path.clone(), body, (400, detail));
        }
    }
}

/// Returns all cases for the endpoints in an OpenAPI document.
pub(super) fn rows(document: &Value) -> Vec<Row> {
    let mut rows = Rows(Vec::new());
    let paths = document["paths"].as_object().expect("paths");
    for (template, item) in paths {
        let operations: BTreeMap<String, &Value> = item
            .as_object()
            .expect("operations")
            .iter()
            .map(|(method, operation)| (method.to_uppercase(), operation))
            .collect();
        for (method, operation) in &operations {
            let has_body = operation.get("requestBody").is_some();
            if template.starts_with("/registry/") {
                rows.add_registry_cases((method, template), has_body);
                continue;
            }
            rows.add_common_cases((method, template));
            if has_body {
                rows.add_body_cases((method, template));
            }
        }
        for method in METHODS.into_iter().filter(|method| !operations.contains_key(*method)) {
            let detail = format!("does not support {method}");
            rows.add((method, template), fill_template(template, "t", "s"), b"", (405, &detail));
        }
    }
    let tables = [
        ("POST", "/publish", &PUBLISH[..]),
        ("POST", APPEND_PATH, &APPEND),
        ("POST", "/subscribe", &SUBSCRIBE),
        ("POST", "/subscribe", &JOIN),
        ("POST", "/consumer-groups", &CREATE_GROUP),
        ("POST", "/offsets", &COMMIT),
        ("POST", "/mirrors", &CREATE_MIRROR),
        ("PUT", "/offsets/{topic}/{group}", &RESET),
        ("POST", "/subscriptions/{id}/seek", &RESET),
        ("POST", "/subscriptions/{id}/ack", &SETTLE),
        ("POST", "/subscriptions/{id}/nack", &SETTLE),
        ("POST", "/subscriptions/{id}/release", &SETTLE),
        ("POST", "/subscriptions/{id}/extend", &SETTLE),
        ("PUT", "/topics/{topic}", &CONFIGURE),
        ("PATCH", "/topics/{topic}", &CONFIGURE),
    ];
    for (method, template, table) in tables {
        for (body, status, detail) in table {
            let path = fill_template(template, "t", "s");
            rows.add((method, template), path, body.as_bytes(), (*status, detail));
        }
    }
    let fields = [&FIELDS[..], &GROUP_FIELDS, &AUTH_FIELDS, &STREAM_FIELDS, &MIRROR_FIELDS];
    for (method, template, query, body, status, detail) in
        [&fields.concat()[..], &BACKUP_FIELDS].concat()
    {
        let path = format!("{}{query}", fill_template(template, "t", "s"));
        rows.add((method, template), path, body.as_bytes(), (status, detail));
    }
    let deep = [br#"{"topic":"t","payload":"#.as_slice(), &[b'['; 100_000]].concat();
    rows.add(("POST", "/publish"), "/publish".to_owned(), &deep, (400, "invalid JSON"));
    for (body, detail) in
        [("", "the body is empty"), ("[{]", "invalid JSON"), ("[1", "invalid JSON")]
    {
        let operation = ("POST", "/publish/batch");
        rows.add(operation, operation.1.to_owned(), body.as_bytes(), (400, detail));
    }
    rows.0
}

/// Returns the messages that `POST /publish` rejects, and that a batch rejects individually.
pub(super) fn messages() -> impl Iterator<Item = (&'static str, u16, &'static str)> {
    PUBLISH.into_iter()
}
