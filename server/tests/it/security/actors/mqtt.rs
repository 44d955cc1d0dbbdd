//! MQTT sessions, shares, wills and retained messages.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::tenant::{Restriction, Tenant, is_readable};
use super::{Actor, DENIED, Outcome, start_nodes};
use crate::process::eventually;

pub(super) const NOT_AUTHORIZED: &str = "reason code 0x87";
pub(super) const OVER_QUOTA: &str = "reason code 0x97";

const CONNACK: u8 = 2;
const PUBLISH: u8 = 3;
const PUBACK: u8 = 4;
const SUBACK: u8 = 9;
const DISCONNECT: u8 = 14;

pub(super) fn session(tenant: &mut Tenant) -> Outcome<Actor> {
    subscriber(tenant, "NAME/in")
}

pub(super) fn share(tenant: &mut Tenant) -> Outcome<Actor> {
    subscriber(tenant, "$share/workers/NAME/in")
}

pub(super) fn publisher(tenant: &mut Tenant) -> Outcome<Actor> {
    let mut device = Device::connect(tenant, None)?;
    Ok(Box::new(move |tenant| {
        tenant.send_each(|tenant, payload| {
            device.send(0x32, &[&text(&tenant.expand("NAME/out")), &[0, 1, 0], payload.as_bytes()]);
            device.next().map(drop)
        })
    }))
}

/// Publishes each message as the will of a connection that breaks.
pub(super) fn will(_: &mut Tenant) -> Outcome<Actor> {
    Ok(Box::new(|tenant| {
        tenant.send_each(|tenant, payload| Device::connect(tenant, Some((payload, 0))).map(drop))
    }))
}

#[test]
fn delayed_will_waits_for_its_grant_and_retained_messages_use_the_quota() {
    let name = "device".to_owned();
    let fixture = start_nodes([&name].into_iter());
    let tenant = &mut Tenant::new(&fixture, &name);
    let await_session = |tenant: &Tenant, is_ready: fn(&Value) -> bool| {
        let describe = || tenant.admin("GET /mqtt/sessions/NAME", Value::Null);
        eventually("the session's state", || Some(describe()).filter(is_ready))
    };
    let (held, reason) = eventually("a revocation within the will's delay", || {
        tenant.lift(Restriction::Revocation);
        let number = tenant.offer();
        let connect = |by: &Tenant, will: &str| Device::connect(by, Some((will, 1))).map(drop);
        tenant.send_each(connect).expect("the will is accepted");
        await_session(tenant, |session| session["connected"] == false);
        tenant.restrict(Restriction::Revocation);
        let is_due = |one: &Value| one["has_will"] == false || one["will_paused"].is_string();
        Some((number, await_session(tenant, is_due)["will_paused"].as_str()?.to_owned()))
    });
    assert!(reason.contains(DENIED) && !tenant.passed().contains(&held), "{reason}");
    tenant.lift(Restriction::Revocation);
    eventually("the will", || tenant.has_passed_all().then_some(()));

    let payload = "x".repeat(20_000);
    let headers = json!({"mqtt-retain": "1"});
    let value =
        json!({"topic": "NAME.in", "key": "NAME/in", "payload": payload, "headers": headers});
    tenant.send("POST /publish", value);
    let quota = json!({"name": "NAME", "principal": "token:NAME", "consume_bytes_per_second": 1});
    tenant.admin("POST /quotas", quota);
    let mut device = Device::connect(tenant, None).expect("the device connects");
    device.subscribe("device/in");
    while device.next().expect("a packet").0 != PUBLISH {}
    assert_eq!(tenant.try_send(&tenant.token, "GET /topics/NAME.in/messages", Value::Null).0, 429);
}

/// Subscribes in a persistent session, and acknowledges nothing.
fn subscriber(tenant: &mut Tenant, filter: &str) -> Outcome<Actor> {
    let mut device = Device::connect(tenant, None)?;
    device.subscribe(&tenant.expand(filter));
    while let (PUBLISH, body) = device.next()? {
        tenant.receive(&body);
    }
    Ok(Box::new(move |tenant| {
        while is_readable(&device.0) {
            tenant.receive(&device.next()?.1);
        }
        Ok(())
    }))
}

/// An MQTT 5 client whose session lasts for an hour.
struct Device(TcpStream);

impl Device {
    /// Connects. A will has a payload, and a delay in seconds.
    fn connect(tenant: &Tenant, will: Option<(&str, u8)>) -> Outcome<Self> {
        let mut device = Self(tenant.connect(Some("MQTT")));
        let flags = if will.is_some() { 0xcc } else { 0xc0 };
        let will = will.map_or(Vec::new(), |(payload, delay)| {
            let topic = text(&tenant.expand("NAME/out"));
            [vec![5, 0x18, 0, 0, 0, delay], topic, text(payload)].concat()
        });
        let head = [5, flags, 2, 0, 5, 0x11, 0, 0, 0x0e, 0x10];
        let login = [text("token"), text(&tenant.token)].concat();
        device.send(0x10, &[&text("MQTT"), &head, &text(&tenant.name), &will, &login]);
        device.next().map(|_| device)
    }

    fn subscribe(&mut self, filter: &str) {
        self.send(0x82, &[&[0, 1, 0], &text(filter), &[1]]);
    }

    fn send(&mut self, first: u8, parts: &[&[u8]]) {
        let mut packet = vec![first];
        let body = parts.concat();
        // MQTT encodes lengths as Protocol Buffers does.
        prost::encode_length_delimiter(body.len(), &mut packet).expect("a vector grows");
        self.0.write_all(&[packet, body].concat()).expect("the packet is sent");
    }

    /// Returns the type and the body of the next packet, unless it reports a failure.
    fn next(&mut self) -> Outcome<(u8, Vec<u8>)> {
        let mut head = self.read(2);
        while head.last() >= Some(&0x80) {
            head.extend(self.read(1));
        }
        let body = self.read(prost::decode_length_delimiter(&head[1..]).expect("a length"));
        let code = match head[0] >> 4 {
            CONNACK => body.get(1),
            PUBACK => body.get(2),
            SUBACK => body.last(),
            DISCONNECT => body.first(),
            _ => None,
        };
        match code {
            Some(code @ 0x80..) => Err(format!("reason code {code:#x}")),
            _ => Ok((head[0] >> 4, body)),
        }
    }

    fn read(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).expect("the node gives a reason before it closes");
        bytes
    }
}

fn text(value: &str) -> Vec<u8> {
    [&(value.len() as u16).to_be_bytes(), value.as_bytes()].concat()
}
