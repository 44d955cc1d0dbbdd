//! Logon names and failover, against a mock of Active Directory. OpenLDAP binds only by DN.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use serde_json::json;

use super::finding;
use crate::http::{Reply, request};
use crate::process::eventually;
use crate::security::secure_node::SecureNode;

const DN: &str = "cn=Ann,o=test";
/// The names and passwords with which a bind succeeds.
const BINDS: [(&str, &str); 4] = [
    ("ann@corp.test", "pw-ann"),
    ("CORP\\ann", "pw-ann"),
    (DN, "pw-ann"),
    ("bob@corp.test", "pw-bob"),
];

/// Encodes a short BER element.
fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    [&[tag, content.len() as u8], &content[..]].concat()
}

/// Answers binds and searches. A search needs a bind, and always finds Ann.
fn serve(mut stream: TcpStream) -> io::Result<()> {
    let text = |value: &str| element(4, &[value.as_bytes()]);
    let result = |tag, code: u8| element(tag, &[&[0x0a, 1, code, 4, 0, 4, 0]]);
    let mut is_bound = false;
    loop {
        let mut head = [0; 2];
        stream.read_exact(&mut head)?;
        if head[1] > 0x80 {
            // No request has more than 255 bytes, so only the last byte of its length counts.
            (0x80..head[1]).try_for_each(|_| stream.read_exact(&mut head[1..]))?;
        }
        let mut message = vec![0; head[1].into()];
        stream.read_exact(&mut message)?;
        let responses = match message[3] {
            0x60 => {
                is_bound = BINDS.iter().any(|(name, password)| {
                    message.ends_with(&[text(name), element(0x80, &[password.as_bytes()])].concat())
                });
                vec![result(0x61, if is_bound { 0 } else { 49 })]
            }
            0x63 if is_bound => {
                let name =
                    element(0x30, &[&text("sAMAccountName"), &element(0x31, &[&text("Ann")])]);
                vec![element(0x64, &[&text(DN), &element(0x30, &[&name])]), result(0x65, 0)]
            }
            0x63 => vec![result(0x65, 1)],
            _ => return Ok(()),
        };
        for response in responses {
            stream.write_all(&element(0x30, &[&message[..3], &response]))?;
        }
    }
}

fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("ldap://{}", listener.local_addr().expect("an address"));
    (listener, url)
}

/// Starts a mock, and a node that has it as its last server.
fn start(flags: &[&str]) -> SecureNode {
    let (listener, url) = listen();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(|| serve(stream));
        }
    });
    SecureNode::start_with(&[flags, &["--ldap-url", &url, "--ldap-user-base=o=test"]].concat())
}

fn log_in(node: &SecureNode, username: &str, password: &str) -> Reply {
    let body = json!({"username": username, "password": password}).to_string();
    request(&node.address, "POST", "/auth/login", &body)
}

#[test]
fn logon_name_gives_only_the_entry_that_has_the_password() {
    for template in ["{user}@corp.test", "CORP\\{user}"] {
        let node = start(&["--ldap-user-dn", template]);
        assert_eq!(log_in(&node, "ann", "pw-ann").json()["principal"], "ldap:ann");
        assert_eq!(["ann", "bob"].map(|user| log_in(&node, user, "pw-bob").status), [401; 2]);
    }
}

#[test]
fn silent_server_is_skipped_and_reported() {
    let (_silent, url) = listen();
    let node = start(&["--ldap-url", &url, "--ldap-timeout=1s", "--ldap-user-dn={user}@corp.test"]);
    eventually("a login succeeds", || (log_in(&node, "ann", "pw-ann").status == 200).then_some(()));
    let wanted = format!("logins use the others: {url}: it did not respond within 1 s");
    eventually(&wanted, || finding(&node, "ldap").filter(|one| one.to_string().contains(&wanted)));
}
