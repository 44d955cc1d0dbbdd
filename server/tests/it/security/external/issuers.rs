//! Several OpenID Connect providers, with keys in files and on mock servers.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::{create_writer_role, finding, publish_to_both};
use crate::bad_input::assert_problem;
use crate::process::eventually;
use crate::security::secure_node::SecureNode;

/// A provider's key. All have the same key id.
struct Signer {
    key: Ed25519KeyPair,
    jwks: String,
    file: NamedTempFile,
}

impl Signer {
    fn new(seed: u8) -> Self {
        let key = Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("a key");
        let x = URL_SAFE_NO_PAD.encode(key.public_key());
        let jwks = json!({"keys": [{"kid": "k", "kty": "OKP", "crv": "Ed25519", "x": x}]});
        Self { key, file: file_with(&jwks.to_string()), jwks: jwks.to_string() }
    }

    fn option(&self) -> String {
        format!("jwks-file={}", self.file.path().display())
    }

    /// Returns a valid token of `ann`, with the given changes.
    fn sign(&self, issuer: &str, changes: Value) -> String {
        let mut claims = json!({"iss": issuer, "aud": "a", "sub": "ann", "exp": 1e12});
        for (name, value) in changes.as_object().expect("claims") {
            claims[name] = value.clone();
        }
        let parts = [json!({"alg": "EdDSA", "kid": "k"}), claims];
        let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(self.key.sign(message.as_bytes())))
    }

    /// Starts a server whose discovery and keys need the token `right`, and returns its URL. The
    /// document names the keys of the server `keys_at`, or else its own.
    fn serve(&self, keys_at: Option<&str>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let jwks_uri = format!("{}/keys", keys_at.unwrap_or(&url));
        let document = json!({"issuer": url, "jwks_uri": jwks_uri}).to_string();
        let jwks = self.jwks.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: String = lines.take_while(|line| !line.is_empty()).collect();
                let status = if head.contains("Bearer right") { 200 } else { 403 };
                let body = if head.starts_with("GET /keys") { &jwks } else { &document };
                // An error means that the client has gone.
                let _ = write!(stream, "HTTP/1.0 {status} \r\n\r\n{body}");
            }
        });
        url
    }
}

fn file_with(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().expect("a file");
    fs::write(&file, text).expect("write a file");
    file
}

fn node_with(providers: &[String]) -> SecureNode {
    SecureNode::start_with(&["--oidc-provider", &providers.join(",")])
}

fn principal(node: &SecureNode, token: &str) -> Value {
    let identity = node.request(token, "GET", "/auth/whoami", "").json();
    identity.get("principal").unwrap_or(&identity).clone()
}

#[track_caller]
fn assert_refused(node: &SecureNode, token: &str, reason: &str) {
    assert_problem(&node.request(token, "GET", "/auth/whoami", ""), 401, reason, reason);
}

#[test]
fn providers_share_no_keys_names_or_audiences() {
    let main = "https://main.test";
    let ci = "https://ci.test";
    let [main_key, ci_key] = [1, 2].map(Signer::new);
    let node = SecureNode::start_with(&[
        &format!("--oidc-issuer={main}"),
        "--oidc-audience=a,api://a",
        "--oidc-roles-claim=roles",
        &format!("--oidc-{}", main_key.option()),
        &format!("--oidc-provider=ci issuer={ci} audience=b audience=a {}", ci_key.option()),
    ]);
    create_writer_role(&node, "oidc-group:dev");
    let ours = main_key.sign(main, json!({"groups": ["dev"], "aud": "api://a"}));
    let theirs = ci_key.sign(ci, json!({"groups": ["dev"], "roles": ["admin"]}));
    assert_eq!([principal(&node, &ours), principal(&node, &theirs)], ["oidc:ann", "oidc:@ci/ann"]);
    assert_eq!(publish_to_both(&node, &ours), [200, 403]);
    assert_eq!(publish_to_both(&node, &theirs), [403, 403]);
    let identity = node.request(&theirs, "GET", "/auth/whoami", "").json();
    assert_eq!(identity["groups"], json!(["oidc-group:@ci/dev"]));
    for (token, reason) in [
        (ci_key.sign(main, json!({})), "signature is invalid"),
        (main_key.sign(ci, json!({})), "signature is invalid"),
        (main_key.sign(main, json!({"aud": "b"})), "another audience"),
        (main_key.sign("main.test", json!({})), "another issuer"),
        (main_key.sign(main, json!({"sub": "@ci/ann"})), "of another provider"),
        (main_key.sign(main, json!({"groups": ["@ci/dev"]})), "of another provider"),
        (ci_key.sign(ci, json!({"sub": ""})), "user name is invalid"),
    ] {
        assert_refused(&node, &token, reason);
    }
}

/// The keys come from a file, so the node contacts none of these issuers.
#[test]
fn tokens_in_the_forms_of_google_cognito_and_entra_are_understood() {
    let key = Signer::new(1);
    let providers = [
        "google issuer=https://accounts.google.com",
        "cognito issuer=https://cognito.test audience-claim=client_id",
        "entra issuer=https://entra.test",
        "lenient issuer=https://lenient.test allow-group-overage=true",
    ];
    let node = node_with(&providers.map(|one| format!("{one} audience=a {}", key.option())));
    for issuer in ["https://accounts.google.com", "accounts.google.com"] {
        assert_eq!(principal(&node, &key.sign(issuer, json!({}))), "oidc:@google/ann");
    }
    let access = key.sign("https://cognito.test", json!({"aud": null, "client_id": "a"}));
    assert_eq!(principal(&node, &access), "oidc:@cognito/ann");
    assert_refused(&node, &key.sign("https://cognito.test", json!({})), "another audience");
    for claims in [json!({"_claim_names": {"groups": "src1"}}), json!({"hasgroups": true})] {
        assert_refused(&node, &key.sign("https://entra.test", claims.clone()), "group overage");
        assert_eq!(
            principal(&node, &key.sign("https://lenient.test", claims)),
            "oidc:@lenient/ann"
        );
    }
}

#[test]
fn token_file_is_read_again_and_goes_only_to_the_configured_server() {
    let key = Signer::new(1);
    let file = file_with("expired");
    let own = key.serve(None);
    let split = key.serve(Some(&own));
    let providers = [
        format!("own issuer={own}"),
        format!("fixed issuer=https://fixed.test jwks-url={own}/keys?v=1"),
        format!("split issuer={split}"),
    ];
    let path = file.path().display();
    let node = node_with(&providers.map(|one| format!("{one} audience=a token-file={path}")));
    let await_problem = |text: String| {
        eventually(&text, || finding(&node, "oidc").filter(|one| one.to_string().contains(&text)))
    };
    await_problem(format!("GET {own}/.well-known/openid-configuration: the status is 403"));
    fs::write(&file, "right\n").expect("write a file");
    let tokens = [&own, "https://fixed.test", &split].map(|issuer| key.sign(issuer, json!({})));
    assert_eq!(principal(&node, &tokens[0]), "oidc:@own/ann");
    assert_eq!(principal(&node, &tokens[1]), "oidc:@fixed/ann");
    assert_eq!(node.request(&tokens[2], "GET", "/auth/whoami", "").status, 503);
    await_problem(format!("{split}: GET {own}/keys: the status is 403"));
}
