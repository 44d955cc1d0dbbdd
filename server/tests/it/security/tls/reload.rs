//! Certificate rotation and expiry on a running node.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConfig, ClientConnection, HandshakeKind, StreamOwned};
use sprawl_io::tls::CertificateInfo;
use time::OffsetDateTime;

use super::TlsNode;
use crate::process::eventually;
use crate::security::https;
use crate::security::pki::{Authority, Issued};

/// A keep-alive connection over TLS.
struct Publisher(BufReader<StreamOwned<ClientConnection, TcpStream>>);

impl Publisher {
    fn connect(address: &str, ca: &str) -> Self {
        Self::connect_with(address, https::client_config(ca, None))
    }

    fn connect_with(address: &str, config: Arc<ClientConfig>) -> Self {
        let socket = TcpStream::connect(address).expect("the node listens");
        socket.set_read_timeout(Some(Duration::from_secs(60))).expect("set the timeout");
        Self(BufReader::new(https::secure(socket, config)))
    }

    /// Publishes a message, and returns the name in the certificate of this connection.
    fn publish(&mut self) -> String {
        let request = b"POST /topics/t/messages HTTP/1.1\r\nhost: n\r\ncontent-length: 1\r\n\r\nx";
        self.0.get_mut().write_all(request).expect("send the request");
        let lines = (&mut self.0).lines().map(|line| line.expect("the connection stays open"));
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head.first().map(String::as_str), Some("HTTP/1.1 200 OK"));
        let length =
            head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        self.0.read_exact(&mut vec![0; length.expect("a length")]).expect("read the body");
        let chain = self.0.get_ref().conn.peer_certificates().expect("a certificate");
        CertificateInfo::of(&chain[0]).and_then(|info| info.name).expect("a name")
    }
}

fn install(tls: &TlsNode, new: &Issued) {
    fs::copy(&new.cert, &tls.served.cert).expect("replace the certificate");
    fs::copy(&new.key, &tls.served.key).expect("replace the key");
}

#[test]
fn rotation_under_load_fails_no_request_and_drops_no_connection() {
    let tls = TlsNode::start(&[]);
    let connect = || Publisher::connect(&tls.node.address, &tls.authority.ca);
    let mut oldest = connect();
    assert_eq!(oldest.publish(), "node");
    std::thread::scope(|scope| {
        let rotation = scope.spawn(|| {
            fs::write(&tls.served.key, "half a key").expect("break the key");
            let finding = eventually("health reports the key", || tls.findings().pop());
            assert_eq!(finding["code"], "tls_reload_failed", "{finding}");
            assert_eq!(finding["status"], "warning", "{finding}");
            for name in ["second", "third"] {
                install(&tls, &tls.authority.issue(name));
                eventually("the certificate is served", || {
                    (connect().publish() == name).then_some(())
                });
            }
        });
        while !rotation.is_finished() {
            assert_eq!(oldest.publish(), "node");
            connect().publish();
        }
    });
    assert_eq!(oldest.publish(), "node");
    assert!(tls.findings().is_empty());
    let metrics = tls.get("/metrics");
    assert!(metrics.contains("sprawl_tls_reloads_total{listener=\"client\"} 2\n"), "{metrics}");
    assert!(tls.node.log().contains("keeping the previous TLS certificate"));
}

#[test]
fn client_of_a_removed_ca_is_refused() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let [old, new] = ["old", "new"].map(|name| Authority::new(folder.path(), name));
    let tls = TlsNode::start(&["--tls-client-ca", &old.ca]);
    let [before, after] = [&old, &new].map(|authority| authority.issue("client"));
    let is_served = |client| tls.get_as(Some(client), "/status").is_ok();
    assert!(is_served(&before) && !is_served(&after));
    fs::copy(&new.ca, &old.ca).expect("replace the CA");
    eventually("the new CA is trusted", || is_served(&after).then_some(()));
    assert!(!is_served(&before));
}

#[test]
fn resumed_session_does_not_outlive_the_client_certificate() {
    let tls = TlsNode::start(&["--tls-client-ca", "CA"]);
    // Returns the kind of the handshake, if a request succeeds.
    let probe = |config: &Arc<ClientConfig>| {
        let mut stream = Publisher::connect_with(&tls.node.address, config.clone()).0;
        stream.get_mut().write_all(b"GET /health/live HTTP/1.1\r\nhost: n\r\n\r\n").ok()?;
        stream.read_exact(&mut [0; 12]).ok()?;
        stream.get_ref().conn.handshake_kind()
    };
    let config = eventually("a session is resumed before the certificate expires", || {
        let until = OffsetDateTime::now_utc() + Duration::from_secs(2);
        let brief = tls.authority.issue_with("brief", |params| params.not_after = until);
        let config = https::client_config(&tls.authority.ca, Some(&brief));
        probe(&config)?;
        (probe(&config)? == HandshakeKind::Resumed).then_some(config)
    });
    eventually("the session is refused", || probe(&config).is_none().then_some(()));
}

#[test]
fn expiry_shows_in_metrics_and_health() {
    let tls = TlsNode::start(&[]);
    let until = OffsetDateTime::now_utc() + Duration::from_secs(86_400);
    install(&tls, &tls.authority.issue_with("soon", |params| params.not_after = until));
    let is_expiry = |finding: &serde_json::Value| finding.to_string().contains("expires at");
    let finding = eventually("health warns", || tls.findings().into_iter().find(is_expiry));
    assert_eq!(finding["code"], "certificate_expiring", "{finding}");
    assert_eq!(finding["status"], "warning", "{finding}");
    let seconds = until.unix_timestamp();
    let sample =
        format!("sprawl_tls_certificate_expiry_seconds{{listener=\"client\"}} {seconds}\n");
    assert!(tls.get("/metrics").contains(&sample));

    let past = rcgen::date_time_ymd(2020, 1, 1);
    let old = tls.authority.issue_with("old", |params| params.not_after = past);
    let folder = tempfile::tempdir().expect("create temp dir");
    let mut sprawl = super::node_command(folder.path());
    sprawl.args(["--tls-cert", &old.cert, "--tls-key", &old.key]);
    let node = crate::process::Node::launch(sprawl, folder.path().join("node.log"));
    let health = crate::http::get(&super::wait_until_ready(&node), "/health");
    assert_eq!(health.status, 503);
    assert!(health.json().to_string().contains("expired at 2020-01-01"), "{}", health.json());
}
