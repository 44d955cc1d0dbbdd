//! Certificates from OpenSSL: the curve P-521, and X.509 version 1.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use sprawl_io::tls::{TlsFiles, TlsMaterial, provider, read_certificates, trusted_roots};
use tempfile::TempDir;

use crate::http::get;
use crate::process::{Node, SPRAWLCTL, Signal, command, eventually, run, signal};
use crate::security::https;
use crate::security::tls::{node_command, stdout, wait_until_ready};

/// Creates the certificates. `other` has the name of `ca`, but another key. OpenSSL 3.2 and later
/// create version 1 only on request.
const CERTIFICATES: &str = r#"
key() { openssl ecparam -name secp521r1 -genkey -noout -out $1.key; }
ca() { key $1; openssl req -x509 -key $1.key -subj /CN=$2 -out $1.crt $3; }
csr() { openssl req -new -key $1.key -subj /CN=$1; }
issue() { csr $1 | openssl x509 -req -CA $2.crt -CAkey $2.key -out $3.crt $4; }
v1() {
  openssl req -x509v1 -config /dev/null -key client.key -subj /CN=client \
    -CA $1.crt -CAkey $1.key -out $2.crt || issue client $1 $2
}
ca ca ca; ca other ca; ca limited limited '-addext nameConstraints=permitted;DNS:a.test'
cat ca.crt limited.crt >clients.crt
echo subjectAltName=IP:127.0.0.1 >names
openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521 -out node.key
issue node ca node '-extfile names -sha512'
key client; issue client ca v3 '-extfile names -sha384'
v1 ca v1; v1 other foreign; v1 limited constrained
openssl x509 -in v1.crt -text | grep 'Version: 1'
"#;

fn with_flags(mut command: Command, folder: &Path, flags: &str) -> Command {
    command.current_dir(folder).args(flags.split_whitespace());
    command
}

/// Starts a node that has only P-521 keys, and a folder with the certificates.
fn start(flags: &str) -> (Node, TempDir) {
    let folder = tempfile::tempdir().expect("create temp dir");
    stdout(run(command("sh").current_dir(&folder).args(["-ec", CERTIFICATES])));
    let flags = format!(
        "--tls-cert node.crt --tls-key node.key --peer-tls-cert node.crt --peer-tls-key node.key \
         --peer-tls-ca ca.crt --cluster-key a-long-cluster-key-for-these-tests {flags}"
    );
    let node = with_flags(node_command(folder.path()), folder.path(), &flags);
    let node = Node::launch(node, folder.path().join("log"));
    wait_until_ready(&node);
    (node, folder)
}

#[test]
fn p521_and_version_1_clients_need_a_trusted_signature_and_their_key() {
    let (node, folder) = start("--tls-client-ca clients.crt");
    let url = format!("https://{}", node.address);
    let path = |name| folder.path().join(name);
    let client = |program, flags: String| -> Output {
        run(&mut with_flags(command(program), folder.path(), &flags))
    };
    for (name, is_valid) in [("v3", true), ("v1", true), ("foreign", false), ("constrained", false)]
    {
        let identity = format!("--cert {name}.crt --key client.key");
        for options in ["--tls-max 1.2", "--tlsv1.3 --curves P-521"] {
            let output =
                client("curl", format!("-fsS --cacert ca.crt {identity} {options} {url}/status"));
            assert_eq!(output.status.success(), is_valid, "{name} {options}: {output:?}");
        }
        let output = client(SPRAWLCTL, format!("-n {url} --ca-cert ca.crt {identity} status"));
        assert_eq!(output.status.success(), is_valid, "{name}: {output:?}");
    }
    eventually("the reason", || node.log().contains("must be signed directly").then_some(()));

    let roots = Arc::new(trusted_roots(Some(&path("ca.crt"))).expect("a CA"));
    let chain = read_certificates(&path("v1.crt")).expect("a certificate");
    let verifier = sprawl_io::tls::client_verifier(roots.clone(), true).expect("a verifier");
    for seconds in [0, 1 << 40] {
        let now =
            rustls::pki_types::UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds));
        verifier.verify_client_cert(&chain[0], &[], now).expect_err("outside its validity");
    }
    for (cert, key) in [("v1.crt", "client.key"), ("node.crt", "node.key")] {
        let files = TlsFiles { cert: path(cert), key: path(key), ca: None };
        let signer = TlsMaterial::load_client(&files).expect("a key").certified.key.clone();
        let identity = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain.clone(), signer)));
        for version in [&TLS12, &TLS13] {
            let config = ClientConfig::builder_with_provider(provider())
                .with_protocol_versions(&[version])
                .expect("a supported version")
                .with_root_certificates(roots.clone())
                .with_client_cert_resolver(identity.clone());
            let reply = https::connect(&node.address, Arc::new(config)).send("GET", "/status", b"");
            assert_eq!(reply.is_ok(), key == "client.key", "{key} {version:?}");
        }
    }
}

#[test]
fn s3_client_trusts_a_p521_ca_after_sighup_and_keeps_it() {
    // Another node stands in for the store: any HTTP status shows that the handshake succeeded.
    let (store, folder) = start("");
    let bundle = folder.path().join("bundle");
    let install = |name| fs::copy(folder.path().join(name), &bundle).expect("copy a file");
    install("limited.crt");
    let flags = "--http-port 0 --storage-type s3 --s3-bucket b --s3-access-key a --s3-secret-key s";
    let mut node = with_flags(command(crate::process::SPRAWL), folder.path(), flags);
    node.args(["--data-dir=second", "--s3-endpoint", &format!("https://{}", store.address)]);
    node.env("AWS_CA_BUNDLE", &bundle);
    let node = Node::spawn(node, folder.path().join("second.log"));
    let reports =
        |text| get(&node.address, "/health").json().to_string().contains(text).then_some(());
    eventually("an untrusted store", || reports("UnknownIssuer"));
    install("ca.crt");
    signal(node.pid(), Signal::HUP);
    eventually("a response", || reports("status 40"));
    install("names");
    signal(node.pid(), Signal::HUP);
    eventually("a warning", || node.log().contains("keeping the previous content").then_some(()));
}
