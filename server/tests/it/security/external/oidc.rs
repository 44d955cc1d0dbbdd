//! Tokens of an OpenID Connect provider.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Instant;

use futures_util::future::join_all;
use serde_json::{Value, json};
use sprawl_server::providers::oidc::OidcVerifier;
use sprawl_server_service::auth::external::TokenVerifier as _;
use tokio::runtime::Runtime;

use super::{
    Verified, assert_metric, assert_rejected, assert_unavailable, create_writer_role, finding,
    publish_to_both, settings,
};
use crate::http::request;
use crate::process::{Process, command, eventually, spawn};
use crate::security::pki::{Authority, Issued};
use crate::security::secure_node::{SecureNode, request_with};

const SCRIPT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/security/external/provider.mjs");

/// A running `oidc-provider`.
struct Provider {
    issuer: String,
    control: String,
    _process: Process,
}

/// A verifier with its runtime.
struct Verifier(OidcVerifier, Runtime);

impl Provider {
    /// Starts a provider, with TLS if there is a certificate.
    fn start(certificate: Option<&Issued>) -> Self {
        let mut node = command("node");
        node.arg(SCRIPT).stdout(Stdio::piped());
        node.args(certificate.into_iter().flat_map(|issued| [&issued.cert, &issued.key]));
        let mut child = spawn(&mut node);
        let mut output = BufReader::new(child.stdout.as_mut().expect("a pipe")).lines();
        let line = output.find_map(|line| Some(line.ok()?.strip_prefix("listening ")?.to_owned()));
        let line = line.expect("oidc-provider is on the NODE_PATH and starts");
        let (issuer, control) = line.split_once(' ').expect("ports");
        Self { issuer: issuer.to_owned(), control: control.to_owned(), _process: child }
    }

    /// Changes the provider's state, and returns all of it.
    fn set(&self, changes: &Value) -> Value {
        request(&self.control, "POST", "/state", &changes.to_string()).json()
    }

    fn fetches(&self) -> u64 {
        self.set(&json!({}))["fetches"].as_u64().expect("a count")
    }

    /// Gets an access token as an application does, with client credentials.
    fn issue(&self) -> String {
        let headers = "authorization: Basic YmlsbGluZzpzZWNyZXQ=\r\n\
                       content-type: application/x-www-form-urlencoded\r\n";
        let reply =
            request_with(&self.control, headers, "POST", "/token", "grant_type=client_credentials");
        reply.json()["access_token"].as_str().expect("a token").to_owned()
    }

    /// Returns a valid token with the given changes, signed with the key `signer`.
    fn sign(&self, signer: &str, header: &Value, claims: &Value) -> String {
        let wanted = json!({"signer": signer, "header": header, "claims": claims}).to_string();
        let reply = request(&self.control, "POST", "/sign", &wanted);
        reply.json().as_str().expect("a token").to_owned()
    }

    fn with_claims(&self, claims: &Value) -> String {
        self.sign("rsa", &json!({}), claims)
    }

    fn with_algorithm(&self, signer: &str, algorithm: &str) -> String {
        self.sign(signer, &json!({"alg": algorithm}), &json!({}))
    }

    fn flags<'a>(&'a self, extra: &[&'a str]) -> Vec<&'a str> {
        [&["--oidc-issuer", &self.issuer, "--oidc-audience", "sprawl"], extra].concat()
    }

    fn verifier(&self, extra: &[&str]) -> Verifier {
        let providers = settings(&self.flags(extra)).oidc_providers;
        let runtime = Runtime::new().expect("a runtime");
        let verifier = runtime.block_on(async { OidcVerifier::start(providers) });
        Verifier(verifier.expect("valid settings"), runtime)
    }
}

impl Verifier {
    fn verify(&self, token: &str) -> Verified {
        self.1.block_on(self.0.verify(token))
    }

    /// Waits for a failed fetch, and checks its reason.
    #[track_caller]
    fn assert_problem(&self, wanted: &str) {
        eventually("a fetch fails", || (self.0.status().failures > 0).then_some(()));
        let problem = self.0.status().problem.unwrap_or_default();
        assert!(problem.contains(wanted), "{problem}");
    }
}

/// Needs Node.js, with `oidc-provider` on its `NODE_PATH`.
mod interop {
    use super::*;

    #[test]
    fn invalid_tokens_are_rejected() {
        let provider = Provider::start(None);
        let verifier = provider.verifier(&[]);
        let valid = provider.issue();
        let identity = verifier.verify(&valid).expect("a valid token");
        assert_eq!(identity.principal.as_str(), "oidc:billing");
        assert_eq!(identity.groups, ["oidc-group:Writers"]);
        for (claims, reason) in [
            (json!({"exp": -61}), "expired"),
            (json!({"exp": -1e300}), "expired"),
            (json!({"exp": null}), "no expiry"),
            (json!({"exp": "never"}), "no expiry"),
            (json!({"nbf": 500}), "not valid yet"),
            (json!({"nbf": "now"}), "not valid yet"),
            (json!({"aud": "sprawl2"}), "another audience"),
            (json!({"aud": []}), "another audience"),
            (json!({"aud": null}), "another audience"),
            (json!({"iss": format!("{}/", provider.issuer)}), "another issuer"),
            (json!({"iss": null}), "another issuer"),
            (json!({"sub": null}), "lacks the claim"),
            (json!({"sub": ""}), "user name is invalid"),
            (json!({"sub": "a\nb"}), "user name is invalid"),
            (json!({"cnf": {"jkt": "x"}}), "not a bearer token"),
            (json!({"groups": vec!["g"; 501]}), "too many groups"),
            (json!({"padding": "x".repeat(32 << 10)}), "too long"),
        ] {
            assert_rejected(&verifier.verify(&provider.with_claims(&claims)), reason);
        }
        for (signer, header, reason) in [
            ("rsa", json!({"alg": "none"}), "algorithm is not supported"),
            // The secret of this one is the provider's public key.
            ("rsa", json!({"alg": "HS256"}), "algorithm is not supported"),
            ("rsa", json!({"crit": ["b64"]}), "critical"),
            ("rsa", json!({"typ": "logout+jwt"}), "neither"),
            ("rsa-foreign", json!({"kid": "rsa"}), "signature is invalid"),
            ("p256", json!({"alg": "ES256", "kid": "rsa"}), "signature is invalid"),
        ] {
            assert_rejected(&verifier.verify(&provider.sign(signer, &header, &json!({}))), reason);
        }
        let (message, signature) = valid.rsplit_once('.').expect("a signature");
        let other = provider.with_claims(&json!({"sub": "root"}));
        let altered = format!("{}.{signature}", other.rsplit_once('.').expect("a signature").0);
        for token in [altered, format!("{message}.")] {
            assert_rejected(&verifier.verify(&token), "signature is invalid");
        }
        for token in ["", ".", "..", "é.é.é", message, &format!("{valid}.{signature}")] {
            assert_rejected(&verifier.verify(token), "not a signed JSON Web Token");
        }
    }

    #[test]
    fn each_key_verifies_only_its_own_algorithms() {
        let provider = Provider::start(None);
        provider.set(
            &json!({"published": ["rsa", "rsa-pinned", "p256", "p256-enc", "p384", "ed25519"]}),
        );
        let verifier = provider.verifier(&[]);
        let rsa = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"].map(|name| ("rsa", name));
        let others = [("p256", "ES256"), ("p384", "ES384"), ("ed25519", "EdDSA")];
        for (key, algorithm) in rsa.into_iter().chain(others).chain([("rsa-pinned", "RS256")]) {
            let result = verifier.verify(&provider.with_algorithm(key, algorithm));
            assert!(result.is_ok(), "{algorithm}: {result:?}");
        }
        let unnamed = provider.sign("rsa-pinned", &json!({"kid": null}), &json!({}));
        verifier.verify(&unnamed).expect("every key is tried");
        for (key, algorithm) in [("rsa-pinned", "PS256"), ("p256", "ES384")] {
            assert_rejected(
                &verifier.verify(&provider.with_algorithm(key, algorithm)),
                "algorithm",
            );
        }
        assert_rejected(
            &verifier.verify(&provider.with_algorithm("p256-enc", "ES256")),
            "with a key",
        );
    }

    #[test]
    fn claims_give_the_principal_groups_and_roles() {
        let provider = Provider::start(None);
        let roles = |verifier: &Verifier, claims: &Value| -> Vec<String> {
            let identity = verifier.verify(&provider.with_claims(claims)).expect("a valid token");
            identity.roles.iter().map(ToString::to_string).collect()
        };
        let lenient = json!({"roles": ["admin"], "aud": ["a", "sprawl"], "nbf": 50, "exp": 1e300});
        assert!(roles(&provider.verifier(&[]), &lenient).is_empty(), "roles need the option");
        let by_scope = provider.verifier(&["--oidc-roles-claim=scope"]);
        assert_eq!(roles(&by_scope, &json!({"scope": "openid writer"})), ["openid", "writer"]);
        let verifier = provider.verifier(&[
            "--oidc-username-claim=email",
            "--oidc-groups-claim=urn:example.org:teams",
            "--oidc-roles-claim=access.example.org.roles",
        ]);
        let mut claims = json!({
            "email": "ann@example.org",
            "urn:example.org:teams": "Sales EU",
            "access": {"example.org": {"roles": ["monitor", "billing admin", 7]}},
        });
        assert_eq!(roles(&verifier, &claims), ["monitor"]);
        let identity = verifier.verify(&provider.with_claims(&claims)).expect("a valid token");
        let memberships: Vec<_> = identity.memberships().collect();
        assert_eq!(memberships, ["oidc:ann@example.org", "oidc-group:Sales EU"]);
        claims["email_verified"] = json!(false);
        assert_rejected(&verifier.verify(&provider.with_claims(&claims)), "not verified");
    }

    #[test]
    fn cached_token_expires_after_the_leeway() {
        let provider = Provider::start(None);
        let verifier = provider.verifier(&[]);
        let token = eventually("a token is accepted within the leeway", || {
            let token = provider.with_claims(&json!({"exp": -59}));
            verifier.verify(&token).is_ok().then_some(token)
        });
        let refusal = eventually("the token expires", || verifier.verify(&token).err());
        assert_rejected(&Err(refusal), "expired");
    }

    #[test]
    fn new_keys_are_fetched_once_and_removed_keys_stop_working() {
        let provider = Provider::start(None);
        let verifier = provider.verifier(&[]);
        let old = provider.issue();
        verifier.verify(&old).expect("a valid token");
        provider.set(&json!({"published": ["rsa-new"]}));
        let mut tokens = vec![provider.issue()];
        let unknown = |n| provider.sign("rsa", &json!({"kid": format!("unknown-{n}")}), &json!({}));
        tokens.extend((0..50).map(unknown));
        let began = Instant::now();
        let fetches = provider.fetches();
        let results =
            verifier.1.block_on(join_all(tokens.iter().map(|one| verifier.0.verify(one))));
        assert!(results[0].is_ok(), "the first use of a new key succeeds: {:?}", results[0]);
        results[1..].iter().for_each(|result| assert_rejected(result, "with a key"));
        assert_rejected(&verifier.verify(&old), "with a key");
        let fetches = provider.fetches() - fetches;
        assert!(fetches <= 2 + began.elapsed().as_secs() / 2, "{fetches} fetches");
    }

    #[test]
    fn keys_come_only_from_the_configured_issuer_over_trusted_tls() {
        let folder = tempfile::tempdir().expect("create temp dir");
        let [ours, other] = ["ours", "other"].map(|name| Authority::new(folder.path(), name));
        let provider = Provider::start(Some(&ours.issue("provider")));
        let token = provider.issue();
        let trusting = ["--oidc-ca", &ours.ca];
        provider.verifier(&trusting).verify(&token).expect("a valid token");
        let distrusting = provider.verifier(&["--oidc-ca", &other.ca]);
        assert_unavailable(&distrusting.verify(&token));
        distrusting.assert_problem("UnknownIssuer");
        let plain = format!("http://{}/jwks", provider.control);
        let tenant = format!("{}/tenant", provider.issuer);
        for (changes, problem) in [
            (json!({"discovery": {"issuer": tenant}}), "names another issuer"),
            (json!({"discovery": {"jwks_uri": plain}}), "does not use https"),
            (json!({"discovery": {}, "outage": "redirect"}), "302"),
            (json!({"outage": "huge"}), "larger than"),
        ] {
            provider.set(&changes);
            provider.verifier(&trusting).assert_problem(problem);
        }
    }

    #[test]
    fn node_authorizes_by_group_and_survives_provider_outages() {
        let provider = Provider::start(None);
        provider.set(&json!({"outage": "closed"}));
        let flags = provider.flags(&["--oidc-roles-claim=roles", "--log-level=trace"]);
        let node = SecureNode::start_with(&flags);
        create_writer_role(&node, "oidc-group:Writers");
        let token = provider.issue();
        let whoami = |token: &str| node.request(token, "GET", "/auth/whoami", "");
        assert_eq!(whoami(&token).status, 503);
        assert_eq!(finding(&node, "oidc").expect("a finding")["status"], "warning");
        assert_metric(&node, "sprawl_identity_provider_up{provider=\"oidc\"} 0");

        provider.set(&json!({"outage": null}));
        assert_eq!(whoami(&token).json()["principal"], "oidc:billing");
        assert_eq!(finding(&node, "oidc"), None);
        assert_eq!(publish_to_both(&node, &token), [200, 403]);
        assert_eq!(publish_to_both(&node, &provider.with_claims(&json!({}))), [403, 403]);
        assert_eq!(whoami(&provider.with_claims(&json!({"exp": -61}))).status, 401);
        assert_metric(&node, "sprawl_identity_provider_rejected_total{provider=\"oidc\"} 1");

        provider.set(&json!({"outage": "closed"}));
        assert_eq!(whoami(&provider.with_algorithm("p256", "ES256")).status, 503);
        let by_role = provider.with_claims(&json!({"roles": ["writer", "unknown"]}));
        assert_eq!(publish_to_both(&node, &by_role), [200, 403], "the known keys still work");
        let signature = token.rsplit('.').next().expect("a signature");
        assert!(!node.log().contains(signature), "the log has a token");
    }

    #[test]
    fn sign_in_is_refused_while_its_groups_are_unknown() {
        let provider = Provider::start(None);
        let endpoint = |path: &str| format!("http://{}/{path}", provider.control);
        let discovery = json!({
            "token_endpoint": endpoint("exchange"),
            "userinfo_endpoint": endpoint("user-info"),
        });
        provider.set(&json!({"discovery": discovery}));
        let grant = json!({
            "issuer": provider.issuer,
            "code": "code",
            "code_verifier": "v".repeat(43),
            "redirect_uri": "https://sprawl.example/",
            "nonce": "once",
        });
        let sign_in =
            |node: &SecureNode| request(&node.address, "POST", "/auth/sso", &grant.to_string());
        let strict = SecureNode::start_with(&provider.flags(&["--oidc-client-id=console"]));
        let flags = provider.flags(&["--oidc-client-id=console", "--oidc-allow-group-overage"]);
        let lenient = SecureNode::start_with(&flags);
        assert_eq!(sign_in(&strict).status, 503);
        assert!(strict.log().contains("cannot read its UserInfo"), "{}", strict.log());
        assert_eq!(sign_in(&lenient).status, 200);

        provider.set(&json!({"userInfo": {"sub": "alice", "groups": ["contractors"]}}));
        let session = sign_in(&strict).json();
        let token = session["token"].as_str().expect("a token");
        let identity = strict.request(token, "GET", "/auth/whoami", "").json();
        assert_eq!(identity["groups"], json!(["oidc-group:contractors"]));
    }
}
