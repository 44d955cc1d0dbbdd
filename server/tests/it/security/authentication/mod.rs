//! Authentication: the credentials that a node accepts, and the ones that it rejects.

mod options;
mod passwords;
mod tokens;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::pki::Authority;
use super::{ADMIN_TOKEN, SecureNode, request_with};
use crate::bad_input::assert_problem;
use crate::http::{Connection, Reply, get, request};
use crate::process::{Node, SPRAWL, command, eventually, run};
use crate::sse::Stream;
use crate::websocket::python;

/// Publishes over a WebSocket to an allowed and to a forbidden topic, and prints the outcomes.
const WEBSOCKET_CLIENT: &str = r#"
import json, sys
from websockets.sync.client import connect
with connect(sys.argv[1]) as ws:
    for topic in ["t", "other"]:
        ws.send(json.dumps({"type": "publish", "topic": topic, "payload": "x"}))
        print(json.loads(ws.recv(timeout=60))["type"])
"#;

/// Returns the header line of Basic authentication.
fn basic(user: &str, password: &str) -> String {
    format!("authorization: Basic {}\r\n", STANDARD.encode(format!("{user}:{password}")))
}

#[track_caller]
fn expect(status: u16, reply: Reply) -> Value {
    assert_eq!(reply.status, status, "{}", reply.json());
    reply.json()
}

#[track_caller]
fn whoami(node: &SecureNode, token: &str) -> Reply {
    node.request(token, "GET", "/auth/whoami", "")
}

#[test]
fn only_probes_the_console_and_preflights_need_no_credentials() {
    let node = SecureNode::start_with(&["--cors-origins", "http://app.example"]);
    let at = &node.address;
    for path in ["/health/live", "/health/ready", "/health/check", "/console/console.js"] {
        assert_eq!(get(at, path).status, 200, "{path}");
    }
    assert_eq!(request_with(at, "accept: text/html\r\n", "GET", "/", "").status, 200);
    for path in ["/", "/health", "/openapi.json", "/nowhere", "/auth/login", "/health/live/x"] {
        let reply = get(at, path);
        assert_problem(&reply, 401, "requires authentication", path);
        assert!(reply.header("www-authenticate").is_some_and(|value| value.starts_with("Bearer")));
    }
    let origin = "origin: http://app.example\r\n";
    let asked = "access-control-request-method: GET\r\n\
         access-control-request-headers: authorization\r\n";
    let preflight = request_with(at, &format!("{origin}{asked}"), "OPTIONS", "/topics", "");
    assert_eq!(preflight.header("access-control-allow-headers"), Some("authorization"));
    let rejected = request_with(at, origin, "GET", "/topics", "");
    assert_eq!(rejected.status, 401);
    assert_eq!(rejected.header("access-control-allow-origin"), Some("http://app.example"));

    let head = b"POST /publish HTTP/1.1\r\nhost: h\r\ncontent-length: 1000\r\n\r\n";
    let reply = Connection::open(at).and_then(|mut open| open.send_raw(head));
    assert_eq!(reply.expect("a response without the body").status, 401);
}

#[test]
fn authorization_header_is_parsed_strictly() {
    let node = SecureNode::start();
    let send = |headers: &str| request_with(&node.address, headers, "GET", "/auth/whoami", "");
    let admin = expect(200, send(&format!("Authorization: bearer  {ADMIN_TOKEN}\r\n")));
    assert_eq!(admin["principal"], "admin:bootstrap");
    assert_eq!((&admin["authentication"], &admin["cluster"]), (&json!(true), &json!("admin")));
    let valid = format!("Bearer {ADMIN_TOKEN}");
    let (longer, twice) = (format!("{valid}x"), format!("{valid}\r\nauthorization: {valid}"));
    let shorter = &valid[..valid.len() - 1];
    for value in ["", "Bearer", "Bearer é", "Basic !", "Basic YQ==", ADMIN_TOKEN, shorter, &longer]
    {
        let reply = send(&format!("authorization: {value}\r\n"));
        assert!(!expect(401, reply).to_string().contains(shorter), "{value}");
    }
    assert_problem(&send(&format!("authorization: {twice}\r\n")), 401, "more than one", "twice");
}

#[test]
fn only_streams_take_a_token_in_the_query_and_keep_its_identity() {
    let node = SecureNode::start();
    let grant = json!({"actions": ["publish", "consume"], "topics": ["t"], "groups": ["s"]});
    let token = node.token_with(json!({"grants": [grant]}));
    expect(200, node.admin("POST", "/subscribe", r#"{"id":"s","topics":["t"]}"#));
    expect(200, node.admin("POST", "/publish", r#"{"topic":"t","payload":"x"}"#));
    let query = format!("access_token={token}");
    expect(401, get(&node.address, &format!("/subscriptions/s/messages?{query}")));
    expect(401, get(&node.address, &format!("/subscriptions/s/stream?{query}0")));
    expect(401, get(&node.address, &format!("/subscriptions/s/stream?{query}&{query}")));
    let flags = ["-G", "-d", &query, "-d", "lastEventId=none"];
    let stream = Stream::of(&node, "s", node.folder.path(), None, &flags);
    assert_eq!(stream.wait_for(1)[0].1["payload"], "x");
    let Some(python) = python() else {
        println!("SKIPPED: python3 with the package websockets is missing");
        return;
    };
    let url = format!("ws://{}/subscriptions/s/ws?{query}", node.address);
    let output = run(command(&python.to_string_lossy()).args(["-c", WEBSOCKET_CLIENT, &url]));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "published\nproblem\n", "{output:?}");
}

#[test]
fn certificate_is_an_identity_unless_another_credential_is_presented() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let authority = Authority::new(folder.path(), "ca");
    let (served, client) = (authority.issue("node"), authority.issue("billing"));
    let mut sprawl = command(SPRAWL);
    sprawl.args(["--http-port", "0", "--admin-token", ADMIN_TOKEN, "--tls-client-ca"]);
    sprawl.args([&authority.ca, "--tls-cert", &served.cert, "--tls-key", &served.key]);
    sprawl.arg("--data-dir").arg(folder.path().join("data"));
    let node = Node::launch(sprawl, folder.path().join("node.log"));
    let curl = |path: &str, arguments: &[&str]| -> Value {
        let mut curl = command("curl");
        curl.args(["-sS", "--cacert", &authority.ca, "--cert", &client.cert, "--key", &client.key]);
        let output = run(curl.args(arguments).arg(format!("https://{}{path}", node.address)));
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    };
    let alone = curl("/auth/whoami", &[]);
    assert_eq!((&alone["principal"], &alone["roles"]), (&json!("cert:billing"), &json!([])));
    assert!(alone["expires_at"].is_string(), "{alone}");
    let admin = format!("authorization: Bearer {ADMIN_TOKEN}");
    let role = ["-X", "PUT", "-H", &admin, "-d", r#"{"members":["cert:billing"]}"#];
    eventually("the role is stored", || {
        (curl("/auth/roles/r", &role)["name"] == "r").then_some(())
    });
    assert_eq!(curl("/auth/whoami", &[])["roles"], json!(["r"]));
    assert_eq!(curl("/auth/whoami", &["-H", "authorization: Bearer wrong"])["status"], 401);
}

#[test]
fn credentials_prepared_without_authentication_work_once_it_is_on() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let open = Node::start(&folder.path().join("data"));
    assert_eq!(expect(200, get(&open.address, "/auth/whoami"))["authentication"], false);
    let created = expect(201, request(&open.address, "POST", "/auth/tokens", r#"{"name":"app"}"#));
    let token = created["token"].as_str().expect("a token");
    open.kill();
    let node = SecureNode::start_in(folder, &[]);
    assert_eq!(expect(200, whoami(&node, token))["principal"], "token:app");
    assert!(node.log().contains("authentication is on"), "{}", node.log());
}
