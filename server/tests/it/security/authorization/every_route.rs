//! Calls every operation of `/openapi.json` with each kind of insufficient credential, and with
//! exactly the permission that it declares.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::revocation::{open_events, open_socket};
use super::{Client, grant, message, text};
use crate::http::Reply;
use crate::process::eventually;
use crate::security::{SecureNode, request_with};

/// The only operations that need no credential.
const PUBLIC: [&str; 7] = [
    "GET /auth/sso",
    "GET /console/{file}",
    "GET /health/check",
    "GET /health/live",
    "GET /health/ready",
    "POST /auth/login",
    "POST /auth/sso",
];
/// The topics and the groups that the requests name.
const TOPICS: &str = "orders";
const GROUPS: &str = "workers team fresh";
/// A module that exports the function `sample`.
const FUNCTION: &str = r#"(module (func (export "sample") (result i64) (i64.const 1)))"#;
/// The prefixes of the GET operations that show the effects of the others.
const STATE: [&str; 14] = [
    "/cluster/defaults",
    "/topics/orders",
    "/subscriptions",
    "/consumer-groups",
    "/offsets",
    "/store/tiers",
    "/store/encryption",
    "/ai/thresholds",
    "/auth/",
    "/quotas",
    "/jobs",
    "/functions",
    "/connectors",
    "/mirrors",
];
/// The prefixes among those whose objects do not exist at first.
const NAMED_STATE: [&str; 4] = ["/jobs/", "/functions/", "/connectors/", "/mirrors/"];
/// The fields of their responses that change by themselves.
const VOLATILE: [&str; 5] = ["idle", "lag_seconds", "bytes", "usage", "effective"];

/// A valid request for an operation.
struct Call {
    /// The method and the path template.
    operation: String,
    permission: String,
    method: String,
    path: String,
    body: String,
}

/// The names that a request can only learn from the node.
struct Fixture {
    member: String,
    ack_token: Value,
    guid: String,
    /// The node's own URL, so that a mirror contacts no other address.
    source: String,
}

impl Fixture {
    fn create(admin: &Client) -> Self {
        admin.expect(200, "PUT /topics/orders", json!({"partitions": 1}));
        admin.publish("orders");
        admin.subscribe(json!({"id": "workers", "topics": ["orders"], "ack_wait": "1h"}));
        let ack_token = admin.pull("workers")[0]["ack_token"].clone();
        admin.publish("orders");
        let join = json!({"group": "team", "topics": ["orders"], "session_timeout": "1h"});
        let member = admin.subscribe(join);
        eventually("a stable group", || {
            (admin.get("/consumer-groups/team")["state"] == "stable").then_some(())
        });
        let schema = json!({"schema": "\"long\""});
        admin.expect(200, "POST /registry/subjects/orders-key/versions", schema);
        let guid = admin.get("/registry/schemas/ids/1")["guid"].as_str().expect("text").to_owned();
        admin.node.token_with(json!({"name": "sample"}));
        let user = json!({"name": "sample", "password": "a long password", "roles": []});
        admin.expect(201, "POST /auth/users", user);
        admin.expect(201, "POST /quotas", json!({"name": "sample", "max_topics": 1_000}));
        Self { member, ack_token, guid, source: format!("http://{}", admin.node.address) }
    }

    fn path(&self, method: &str, template: &str) -> String {
        let id = match template.split('/').nth(1) {
            _ if template.ends_with("/heartbeat") => &self.member,
            Some("subscriptions") => "workers",
            Some("consumer-groups") => "team",
            Some("registry") => "1",
            _ => "sample",
        };
        // A missing job or connector needs the permissions on the topic of its name.
        let is_job =
            ["/jobs/", "/tables/", "/connectors/"].iter().any(|one| template.starts_with(one));
        let values = [
            ("{id}", id),
            ("{topic}", "orders"),
            ("{group}", "team"),
            ("{partition}", "0"),
            ("{name}", if is_job { "orders" } else { "sample" }),
            ("{subject}", "orders-value"),
            ("{version}", "1"),
            ("{guid}", self.guid.as_str()),
            ("{client_id}", "sample"),
            ("{file}", "licenses.txt"),
        ];
        let fill = |path: String, (name, value): &(&str, &str)| path.replace(name, value);
        let path = values.iter().fold(template.to_owned(), fill);
        assert!(!path.contains('{'), "add a value for the parameter of {template}");
        match (method, template) {
            (_, "/ai/predictions") => path + "?resource=message_rate",
            ("DELETE", "/mqtt/retained") => path + "?name=sample",
            (_, "/mqtt/retained/message") => path + "?name=sample&topic=orders",
            _ => path,
        }
    }

    /// Returns a body with which the operation would have an effect.
    fn body(&self, operation: &str) -> Option<Value> {
        let path = operation.split_once(' ')?.1;
        let archived = json!({"cluster_id": "0".repeat(32), "topic": "orders"});
        Some(match path {
            "/publish" | "/topics/{topic}/messages" => message("orders"),
            "/publish/batch" => json!([message("orders")]),
            _ if path.ends_with("/append") => json!({"messages": [{"payload": "text"}]}),
            "/topics/{topic}" => json!({"retention": "1h"}),
            "/subscribe" => json!({"id": "fresh", "topics": ["orders"]}),
            "/subscriptions/{id}" => json!({"max_deliver": 9}),
            "/subscriptions/{id}/ack"
            | "/subscriptions/{id}/nack"
            | "/subscriptions/{id}/release"
            | "/subscriptions/{id}/extend" => {
                json!({"tokens": [self.ack_token]})
            }
            "/subscriptions/{id}/seek" | "/offsets/{topic}/{group}" => json!({"to": "latest"}),
            "/consumer-groups" => json!({"id": "fresh", "topics": ["orders"]}),
            "/consumer-groups/{id}" => json!({"topics": ["orders"], "max_deliver": 9}),
            "/offsets" => {
                json!({"topic": "orders", "group_id": "team", "partition": 0, "offset": 1})
            }
            "/store/salvage" => json!({"topic": "orders", "entries": "2"}),
            "/store/tiers" => json!({"topic": "orders", "tier": "memory"}),
            "/store/archives/copy-status" => json!({"topic": "orders"}),
            "/store/archives/restore" | "/store/archives/check" => archived,
            "/store/archives/restore-access" | "/store/archives/restore-catalog" => {
                json!({"cluster_id": archived["cluster_id"]})
            }
            "/backups" | "/backups/{name}/restore" | "/store/archives/plan-restore" => json!({}),
            "/backup-schedules/{name}" => json!({"every": "1h"}),
            "/cluster/defaults" => json!({"retention": "30d"}),
            "/cluster/placement" => json!({"copysets_per_node": 3}),
            "/ai/thresholds" => json!({"cpu_scale_up_threshold": 71}),
            "/auth/login" => json!({"username": "sample", "password": "a long password"}),
            "/auth/sso" => json!({
                "issuer": "none", "code": "c", "code_verifier": "v".repeat(43),
                "redirect_uri": self.source, "nonce": "n"
            }),
            "/auth/tokens" => json!({"name": "fresh", "roles": ["monitor"]}),
            "/auth/users" => json!({"name": "fresh", "password": "a long password", "roles": []}),
            "/auth/tokens/{id}" | "/auth/users/{name}" => json!({"roles": ["monitor"]}),
            "/auth/roles" => json!({"name": "fresh"}),
            "/auth/roles/{name}" => json!({"cluster": "monitor"}),
            "/quotas" => json!({"name": "fresh", "max_topics": 2_000}),
            "/quotas/{name}" => json!({"max_topics": 2_000}),
            "/sql" => json!({"sql": "SHOW JOBS"}),
            "/functions/{name}" => json!({"wat": FUNCTION, "parameters": [], "returns": "int"}),
            "/connectors" => {
                let config = json!({"url": "http://127.0.0.1:1/", "signing_secret": "key"});
                json!({"name": "new", "type": "webhook_sink", "topic": "orders", "config": config})
            }
            "/connectors/{name}" => json!({"config": {"timeout_ms": 1_000}}),
            "/mirrors" => json!({"name": "new", "source": [self.source], "topics": ["other"]}),
            "/mirrors/{name}" => json!({"topics": ["other"]}),
            "/mirrors/{name}/promote" => json!({"force": true}),
            "/mirrors/{name}/failback" => json!({"source": [self.source]}),
            "/mirror-source" => json!({"action": "list", "names": ["orders"]}),
            "/mirror-source/seal" => json!({"topics": ["orders"], "read_only": false}),
            "/registry/schemas/ids/{id}/encode" => json!({"payload": 1}),
            _ if path.starts_with("/registry/config") => json!({"compatibility": "FULL"}),
            _ if path.starts_with("/registry/mode") => json!({"mode": "READWRITE"}),
            _ if path.starts_with("/registry/") => json!({"schema": "\"int\""}),
            _ => return None,
        })
    }

    /// Returns a call of every operation, with the deletions last.
    fn calls(&self, admin: &Client) -> Vec<Call> {
        let document = admin.get("/openapi.json");
        let mut calls = Vec::new();
        for (template, item) in document["paths"].as_object().expect("paths") {
            for (method, described) in item.as_object().expect("operations") {
                let method = method.to_ascii_uppercase();
                let operation = format!("{method} {template}");
                let permission = described["x-permission"].as_str();
                let permission = permission.unwrap_or_else(|| panic!("{operation} declares none"));
                assert_eq!(permission == "public", PUBLIC.contains(&&*operation), "{operation}");
                let body = (described["requestBody"]["required"] == true).then(|| {
                    self.body(&operation).unwrap_or_else(|| panic!("add a body for {operation}"))
                });
                let body = body.map(|body| body.to_string()).unwrap_or_default();
                let path = self.path(&method, template);
                let permission = permission.to_owned();
                calls.push(Call { operation, permission, method, path, body });
            }
        }
        assert!(calls.len() > 80, "{} operations", calls.len());
        calls.sort_by_key(|call| {
            (call.method == "DELETE", call.operation == "DELETE /topics/{topic}")
        });
        calls
    }
}

impl Call {
    fn send(&self, node: &SecureNode, token: Option<&str>) -> Reply {
        let header = token.map(|token| format!("authorization: Bearer {token}\r\n"));
        let header = header.unwrap_or_default();
        request_with(&node.address, &header, &self.method, &self.path, &self.body)
    }

    /// Returns the status of the response, or of the only message of a batch.
    fn status(&self, node: &SecureNode, token: &str) -> u16 {
        let reply = self.send(node, Some(token));
        let in_batch = reply.json()[0]["status"].as_u64().filter(|_| reply.status == 207);
        in_batch.map_or(reply.status, |status| status as u16)
    }
}

/// Returns the smallest role that has a permission.
fn sufficient_role(permission: &str) -> Value {
    let grant = match permission.split_once(':') {
        None => return json!({}),
        Some(("cluster", access)) => return json!({"cluster": access}),
        Some(("audit", action)) => grant(action, "_audit", ""),
        Some(("topic", "describe")) => grant("publish", TOPICS, ""),
        Some(("group", "describe")) => grant("consume", TOPICS, GROUPS),
        Some(("topic", "publish|manage")) => grant("publish", TOPICS, ""),
        Some(("topic", action)) => grant(action, TOPICS, ""),
        Some(("group", action)) => grant(action, TOPICS, GROUPS),
        Some(_) => panic!("unknown permission {permission}"),
    };
    json!({"grants": [grant]})
}

/// Returns the empty role, and the largest roles that lack a permission.
fn insufficient_roles(permission: &str) -> Vec<Value> {
    let role = |cluster: &str, grant: Value| json!({"cluster": cluster, "grants": [grant]});
    let Some((scope, action)) = permission.split_once(':') else { return Vec::new() };
    let mut roles = vec![json!({})];
    match (scope, action) {
        ("cluster", "monitor") => roles.push(role("none", grant("admin", "> _audit", ">"))),
        ("cluster", _) => roles.push(role("monitor", grant("admin", "> _audit", ">"))),
        ("audit", _) => roles.push(role("monitor", grant("admin", "> _dead.>", ">"))),
        ("topic", _) => roles.push(role("none", grant("admin", "other orders.>", ">"))),
        (_, _) => roles.push(role("none", grant("admin", ">", "other workers.>"))),
    }
    if ["topic", "group"].contains(&scope) && action != "describe" {
        let all = "publish consume manage".to_owned();
        let others = action.split('|').fold(all, |others, one| others.replace(one, ""));
        roles.push(role("monitor", grant(&others, ">", ">")));
    }
    if (scope, action) == ("group", "consume") {
        roles.push(role("monitor", grant("admin", "other", ">")));
    }
    roles
}

/// Creates one token for each different role.
fn tokens(node: &SecureNode, roles: impl Iterator<Item = Value>) -> BTreeMap<String, String> {
    let roles: BTreeMap<_, _> = roles.map(|role| (role.to_string(), role)).collect();
    roles.into_iter().map(|(key, role)| (key, node.token_with(role))).collect()
}

fn remove_volatile(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !VOLATILE.contains(&name.as_str()));
            fields.values_mut().for_each(remove_volatile);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_volatile),
        _ => {}
    }
}

fn state(admin: &Client, calls: &[Call]) -> Value {
    let reads = calls.iter().filter(|call| {
        call.method == "GET"
            && STATE.iter().any(|prefix| call.path.starts_with(prefix))
            // These lease messages.
            && !call.path.starts_with("/subscriptions/workers/")
            && !NAMED_STATE.iter().any(|prefix| call.path.starts_with(prefix))
    });
    let mut state: Vec<Value> = reads.map(|call| admin.get(&call.path)).collect();
    state.push(admin.get("/store")["compaction"].clone());
    let mut state = Value::from(state);
    remove_volatile(&mut state);
    state
}

#[test]
fn every_route_rejects_missing_wrong_and_insufficient_credentials_without_effect() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    let mut calls = Fixture::create(&admin).calls(&admin);
    calls.retain(|call| call.permission != "public");
    let tokens = tokens(&node, calls.iter().flat_map(|call| insufficient_roles(&call.permission)));
    let mut wrong = node.token_with(json!({"cluster": "admin"}));
    let last = wrong.pop();
    wrong.push(if last == Some('0') { '1' } else { '0' });
    let before = state(&admin, &calls);
    let mut denials = 0;
    for call in &calls {
        for token in [None, Some(wrong.as_str())] {
            let reply = call.send(&node, token);
            assert_eq!(reply.status, 401, "{}: {}", call.operation, reply.json());
            assert!(reply.header("www-authenticate").is_some(), "{}", call.operation);
        }
        for role in insufficient_roles(&call.permission) {
            let token = &tokens[&role.to_string()];
            // The topics of a WebSocket's subscription are checked after its handshake.
            let status = match call.path.ends_with("/ws") {
                true => open_socket(&node, token, "workers").err().unwrap_or(101),
                false => call.status(&node, token),
            };
            assert_eq!(status, 403, "{} with the role {role}", call.operation);
            denials += 1;
        }
    }
    assert_eq!(state(&admin, &calls), before);
    assert_eq!(admin.counter("sprawl_permission_denials"), denials);
}

#[test]
fn declared_permission_suffices_for_every_route() {
    let node = SecureNode::start();
    let admin = Client::admin(&node);
    let calls = Fixture::create(&admin).calls(&admin);
    let tokens = tokens(&node, calls.iter().map(|call| sufficient_role(&call.permission)));
    let before = state(&admin, &calls);
    for call in &calls {
        let token = &tokens[&sufficient_role(&call.permission).to_string()];
        if call.path.ends_with("/stream") {
            open_events(&node, token, "workers", "").expect("the stream opens");
        } else if call.path.ends_with("/ws") {
            open_socket(&node, token, "workers").expect("the socket opens");
        } else {
            if call.operation == "PUT /topics/{topic}" {
                assert_ne!(state(&admin, &calls), before, "the state shows effects");
            }
            let reply = call.send(&node, (call.permission != "public").then_some(token));
            // The node has no object store, no dead letters, no other node, and no allow-list.
            let is_inapplicable = [404, 409].contains(&reply.status)
                || call.path.ends_with("/redrive")
                    && text(&reply.json()["detail"]).contains("not a dead letter")
                || call.operation == "POST /connectors"
                    && text(&reply.json()["detail"]).contains("is not allowed")
                || call.path.starts_with("/ai") && reply.status == 503;
            let is_success = (200..207).contains(&reply.status);
            assert!(is_success || is_inapplicable, "{}: {}", call.operation, reply.json());
        }
    }
}
