//! The actors that the cluster stores and runs: dead-letter targets, jobs, connectors and mirrors.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::tenant::{Restriction, Tenant};
use super::{Actor, Outcome, start_nodes};
use crate::http::request;
use crate::process::eventually;
use crate::security::ADMIN_TOKEN;

/// A dead-letter target, and a consumer of another principal that rejects every message.
pub(super) fn dead_letters(tenant: &mut Tenant) -> Outcome<Actor> {
    if listing(tenant).is_null() {
        tenant.send("PATCH /topics/NAME.in", json!({"dead_letter_topic": "NAME.out"}));
    }
    Ok(Box::new(|tenant| {
        let pulled = tenant.admin("GET /subscriptions/NAME/messages?wait=100ms", Value::Null);
        for message in pulled["messages"].as_array().expect("messages") {
            let rejection = json!({"tokens": [message["ack_token"]], "dead_letter": true});
            tenant.admin("POST /subscriptions/NAME/nack", rejection);
        }
        check_running(tenant)
    }))
}

pub(super) fn job(tenant: &mut Tenant) -> Outcome<Actor> {
    if listing(tenant).is_null() {
        let sql = r#"CREATE STREAM "NAME.out" AS SELECT label FROM "NAME.in""#;
        tenant.send("POST /sql", json!({"sql": sql}));
    }
    Ok(Box::new(|tenant| check_running(tenant)))
}

pub(super) fn connector(tenant: &mut Tenant) -> Outcome<Actor> {
    if listing(tenant).is_null() {
        tenant.become_cluster_admin();
        let url = format!("http://{}/", tenant.fixture.webhook.address);
        let config = json!({"url": url, "signing_secret": "key"});
        let new =
            json!({"name": "NAME", "type": "webhook_sink", "topic": "NAME.in", "config": config});
        tenant.send("POST /connectors", new);
    }
    Ok(Box::new(|tenant| {
        let mut bodies = tenant.fixture.webhook.bodies.lock().expect("no panic").clone();
        bodies.retain(|body| body.contains(&tenant.name));
        tenant.receive(bodies.concat().as_bytes());
        check_running(tenant)
    }))
}

pub(super) fn mirror(tenant: &mut Tenant) -> Outcome<Actor> {
    let source = tenant.fixture.source.0.address.clone();
    if listing(tenant).is_null() {
        tenant.become_cluster_admin();
        assert_eq!(request(&source, "PUT", &tenant.expand("/topics/NAME.out"), "{}").status, 200);
        let url = format!("http://{source}");
        let new = json!({"name": "NAME", "source": [url], "topics": ["NAME.out"]});
        tenant.send("POST /mirrors", new);
    }
    Ok(Box::new(move |tenant| {
        tenant.send_each(|tenant, payload| {
            let path = tenant.expand("/topics/NAME.out/messages");
            assert_eq!(request(&source, "POST", &path, payload).status, 200);
            Ok(())
        })?;
        check_running(tenant)
    }))
}

#[test]
fn dead_letter_target_keeps_its_owner_until_another_client_chooses_it() {
    let name = "team".to_owned();
    let fixture = start_nodes([&name].into_iter());
    let tenant = &mut Tenant::new(&fixture, &name);
    let target = json!({"dead_letter_topic": "NAME.out"});
    let field = |by: &Tenant, topic: &str, name: &str| {
        by.admin(&format!("GET /topics/NAME.{topic}"), Value::Null)[name].to_string()
    };
    let mut reject = dead_letters(tenant).expect("the target is set");
    tenant.admin("POST /quotas", json!({"name": "q", "principal": "token:NAME", "max_topics": 1}));
    tenant.offer();
    assert!(reject(tenant).is_err_and(|reason| reason.contains("max_topics")));
    assert_eq!(tenant.try_send(ADMIN_TOKEN, "GET /topics/NAME.out", Value::Null).0, 404);

    tenant.restrict(Restriction::Revocation);
    tenant.admin("DELETE /quotas/q", Value::Null);
    tenant.admin("PUT /topics/NAME.in", target.clone());
    assert!(field(tenant, "in", "dead_letter_paused").contains("token:team lacks the permission"));
    assert!(tenant.admin("GET /health", Value::Null).to_string().contains("actors_suspended"));
    tenant.admin("PATCH /topics/NAME.in", target.clone());
    assert!(field(tenant, "in", "dead_letter_owner").contains("admin"));
    eventually("the letter", || (reject(tenant).is_ok() && tenant.has_passed_all()).then_some(()));

    tenant.lift(Restriction::Revocation);
    tenant.send("PUT /topics/NAME.new", target);
    assert!(field(tenant, "new", "dead_letter_owner").contains("token:team"));
}

/// An HTTP endpoint that accepts and records every request.
pub(super) struct Webhook {
    pub(super) address: SocketAddr,
    bodies: Arc<Mutex<Vec<String>>>,
}

impl Webhook {
    pub(super) fn serve(listener: TcpListener) -> Self {
        let address = listener.local_addr().expect("the listener is bound");
        let webhook = Self { address, bodies: Arc::default() };
        let bodies = webhook.bodies.clone();
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let mut socket = BufReader::new(socket);
                let bodies = bodies.clone();
                std::thread::spawn(move || while accept(&mut socket, &bodies).is_some() {});
            }
        });
        webhook
    }
}

/// Records and answers one request, unless the connection has ended.
fn accept(socket: &mut BufReader<TcpStream>, bodies: &Mutex<Vec<String>>) -> Option<()> {
    let head = socket.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let length = head.filter_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.last()?];
    socket.read_exact(&mut body).ok()?;
    bodies.lock().ok()?.push(String::from_utf8(body).ok()?);
    socket.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n").ok()
}

/// Returns the entry of the tenant's actor in `/owners`, or null if it has none.
fn listing(tenant: &Tenant) -> Value {
    let all = tenant.admin("GET /owners", Value::Null);
    let owner = tenant.expand("token:NAME");
    let mut actors = all["actors"].as_array().expect("actors").iter();
    actors.find(|actor| actor["owner"] == owner).cloned().unwrap_or_default()
}

fn check_running(tenant: &Tenant) -> Outcome {
    let actor = listing(tenant);
    match (actor["suspension"]["detail"].as_str(), actor["rate_quotas"][0].as_str()) {
        (Some(detail), _) => Err(detail.to_owned()),
        (None, Some(quota)) => Err(format!("rate quota {quota}")),
        (None, None) => Ok(()),
    }
}
