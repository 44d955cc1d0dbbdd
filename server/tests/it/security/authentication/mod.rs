//! Authentication: the credentials that a node accepts, and the ones that it rejects.

mod options;
mod passwords;
mod remembered;
mod rotation;
mod tokens;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::pki::Authority;
use super::{ADMIN_TOKEN, SecureNode, https, request_with};
use crate::bad_input::assert_problem;
use crate::http::{Connection, Reply, get, request};
use crate::process::{Node, SPRAWL, command, eventually};
use crate::sse::Stream;
use crate::websocket;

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
    let longer = format!("{valid}x");
    let twice = format!("{valid}\r\nauthorization: {valid}");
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
    let path = format!("/subscriptions/s/stream?{query}&lastEventId=none");
    let stream = Stream::open(&node, hyper::Request::get(path));
    assert_eq!(stream.wait_for(1)[0].1["payload"], "x");
    let path = format!("/subscriptions/s/ws?{query}");
    for (topic, outcome) in [("t", "published"), ("other", "problem")] {
        assert_eq!(websocket::publish(&node.address, &path, topic)["type"], outcome);
    }
}

#[test]
fn certificate_is_an_identity_unless_another_credential_is_presented() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let authority = Authority::new(folder.path(), "ca");
    let served = authority.issue("node");
    let client = authority.issue("billing");
    let mut sprawl = command(SPRAWL);
    sprawl.args(["--http-port", "0", "--admin-token", ADMIN_TOKEN, "--tls-client-ca"]);
    sprawl.args([&authority.ca, "--tls-cert", &served.cert, "--tls-key", &served.key]);
    sprawl.arg("--data-dir").arg(folder.path().join("data"));
    let node = Node::launch(sprawl, folder.path().join("node.log"));
    let send = |headers: &str, method: &str, path: &str, body: &[u8]| {
        let config = https::client_config(&authority.ca, Some(&client));
        let reply = https::connect(&node.address, config).send_with(headers, method, path, body);
        reply.expect("get a response").json()
    };
    let identity = |headers: &str| send(headers, "GET", "/auth/whoami", b"");
    let alone = identity("");
    assert_eq!((&alone["principal"], &alone["roles"]), (&json!("cert:billing"), &json!([])));
    assert!(alone["expires_at"].is_string(), "{alone}");
    let admin = format!("authorization: Bearer {ADMIN_TOKEN}\r\n");
    let role = br#"{"members":["cert:billing"]}"#;
    eventually("the role is stored", || {
        (send(&admin, "PUT", "/auth/roles/r", role)["name"] == "r").then_some(())
    });
    assert_eq!(identity("")["roles"], json!(["r"]));
    assert_eq!(identity("authorization: Bearer wrong\r\n")["status"], 401);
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

#[test]
fn token_works_as_a_basic_password_beside_a_user_named_token() {
    let node = SecureNode::start();
    let token = node.token_with(json!({"name": "app"}));
    expect(201, node.admin("POST", "/auth/users", r#"{"name":"token","password":"long enough"}"#));
    let get = |path, password: &str| {
        request_with(&node.address, &basic("token", password), "GET", path, "")
    };
    for (password, principal) in
        [(&*token, "token:app"), (ADMIN_TOKEN, "admin:bootstrap"), ("long enough", "user:token")]
    {
        assert_eq!(expect(200, get("/auth/whoami", password))["principal"], principal);
        expect(200, get("/registry/subjects", password));
        expect(401, get("/registry/subjects", &format!("{password}0")));
    }
}
