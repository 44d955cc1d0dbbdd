//! TLS with independent clients: curl, OpenSSL, and Python's `websockets`.

mod certificates;

use std::process::Output;

use serde_json::{Value, json};

use super::{TlsNode, stdout};
use crate::process::{command, run};
use crate::security::pki::Authority;

/// Publishes a large message over a secure WebSocket, and receives it.
///
/// The library's threaded client reads and writes one TLS socket from two threads, which OpenSSL
/// does not support: its handshake sometimes hangs.
const WEBSOCKET_CLIENT: &str = r#"
import asyncio, json, ssl, sys
from websockets.asyncio.client import connect
async def main():
    context = ssl.create_default_context(cafile=sys.argv[2])
    url = f"wss://{sys.argv[1]}/subscriptions/s/ws"
    async with connect(url, ssl=context, max_size=None) as ws:
        await ws.send(json.dumps({"type": "publish", "topic": "w", "payload": "x" * 2000000}))
        assert json.loads(await asyncio.wait_for(ws.recv(), 60))["type"] == "published"
        await ws.send(json.dumps({"type": "credit", "messages": 1}))
        print(len(json.loads(await asyncio.wait_for(ws.recv(), 60))["payload"]))
asyncio.run(main())
"#;

fn curl(tls: &TlsNode, path: &str, arguments: &[&str]) -> Output {
    run(command("curl")
        .args(["-sS", "--cacert", &tls.authority.ca])
        .args(arguments)
        .arg(tls.url(path)))
}

#[test]
fn http1_http2_and_websocket_are_served_over_tls() {
    let tls = TlsNode::start(&[]);
    let body = tls.folder.path().join("body");
    std::fs::write(&body, json!({"topic": "t", "payload": "x".repeat(1 << 20)}).to_string())
        .expect("write the body");
    let data = format!("@{}", body.display());
    for (flag, wanted) in [("--http1.1", "1.1 200"), ("--http2", "2 200")] {
        let status = [flag, "-o", "/dev/null", "-w", "%{http_version} %{http_code}"];
        let publish = [&status[..], &["--data-binary", &data]].concat();
        assert_eq!(stdout(curl(&tls, "/publish", &publish)), wanted);
        let read = stdout(curl(&tls, "/topics/t/messages", &[flag]));
        let read: Value = serde_json::from_str(&read).expect("JSON");
        assert_eq!(read["messages"][0]["payload"].as_str().map(str::len), Some(1 << 20));
    }

    stdout(curl(&tls, "/subscribe", &["-d", r#"{"id":"s","topics":["w"]}"#]));
    let arguments = ["-c", WEBSOCKET_CLIENT, &tls.node.address, &tls.authority.ca];
    let mut client = command("python3");
    assert_eq!(stdout(run(client.args(arguments))), "2000000\n");
}

#[test]
fn curl_is_served_only_with_its_client_certificate() {
    let tls = TlsNode::start(&["--tls-client-ca", "CA"]);
    let client = tls.authority.issue("client");
    let identity = ["--cert", &client.cert, "--key", &client.key];
    assert!(stdout(curl(&tls, "/status", &identity)).contains("node_id"));
    assert!(!curl(&tls, "/status", &[]).status.success());
}

#[test]
fn openssl_negotiates_current_versions_only() {
    let tls = TlsNode::start(&[]);
    let connect = |ca: &str, version: &str| {
        let mut openssl = command("openssl");
        openssl.args(["s_client", "-connect", &tls.node.address, "-CAfile", ca, version]);
        // Level 0 lets OpenSSL offer the old versions.
        openssl.args(["-verify_return_error", "-cipher", "DEFAULT@SECLEVEL=0"]);
        run(openssl.args(["-alpn", "http/1.1,h2"]))
    };
    for (flag, version) in [("-tls1_2", "TLSv1.2"), ("-tls1_3", "TLSv1.3")] {
        let text = stdout(connect(&tls.authority.ca, flag));
        assert!(text.contains(version) && text.contains("ALPN protocol: h2"), "{text}");
    }
    assert!(!connect(&tls.authority.ca, "-tls1_1").status.success());
    assert!(!connect(&Authority::new(tls.folder.path(), "other").ca, "-tls1_3").status.success());
}
