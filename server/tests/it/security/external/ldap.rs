//! Passwords and groups in an LDAP directory.

use std::fmt::Write as _;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use serde_json::json;
use sprawl_server::providers::ldap::LdapVerifier;
use sprawl_server_service::auth::external::PasswordVerifier as _;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::{
    Verified, assert_metric, assert_rejected, assert_unavailable, create_writer_role, finding,
    publish_to_both, settings,
};
use crate::http::request;
use crate::process::{Process, command, eventually, reserve_port, run, spawn};
use crate::security::pki::Authority;
use crate::security::secure_node::{SecureNode, request_with};

const BY_TEMPLATE: &str = "--ldap-user-dn=uid={user},ou=people,o=test";
const BY_SEARCH: [&str; 3] = [
    "--ldap-user-base=o=test",
    "--ldap-bind-dn=uid=reader,o=test",
    "--ldap-bind-password=pw-reader",
];
const GROUP_BASE: &str = "--ldap-group-base=ou=groups,o=test";
const WRONG: &str = "user name or password is wrong";

/// The DN, the password and further attributes of each user.
const USERS: [(&str, &str, &str); 7] = [
    ("uid=reader,o=test", "pw-reader", "uid: reader"),
    (
        "uid=Alice,ou=people,o=test",
        "pw-alice",
        "uid: Alice\ndescription: a@example.org\nmemberOf: cn=Writers,ou=groups,o=test",
    ),
    ("uid=bob,ou=people,o=test", "pw-bob", "uid: robert\nuid: bob"),
    ("uid=o(*)\\2C {dn},ou=people,o=test", "pw-odd", "uid: o(*), {dn}"),
    ("uid=twin,ou=people,o=test", "pw-twin", "uid: twin"),
    ("uid=twin,ou=guests,ou=people,o=test", "pw-twin", "uid: twin"),
    ("uid=guest,ou=guests,ou=people,o=test", "pw-guest", "uid: guest"),
];
/// The DN of each group, and of its member.
const GROUPS: [(&str, &str); 3] = [
    ("cn=Writers,ou=groups,o=test", USERS[1].0),
    ("cn=admins,ou=people,o=test", USERS[1].0),
    ("cn=odd,ou=groups,o=test", USERS[3].0),
];

/// A running `slapd`.
struct Directory {
    process: Option<Process>,
    url: String,
    tls_url: String,
    ca: String,
    folder: TempDir,
}

/// A verifier with its runtime.
struct Verifier(LdapVerifier, Runtime);

impl Directory {
    fn start() -> Self {
        let folder = tempfile::tempdir().expect("create temp dir");
        let authority = Authority::new(folder.path(), "ours");
        let [config, entries] = ["slapd.conf", "entries.ldif"].map(|name| folder.path().join(name));
        fs::write(&config, configuration(folder.path(), &authority)).expect("write a file");
        fs::write(&entries, ldif()).expect("write a file");
        let added =
            run(command("slapd").args(["-T", "add", "-f"]).arg(&config).arg("-l").arg(entries));
        assert!(added.status.success(), "{added:?}");
        let addresses = [reserve_port(), reserve_port()].map(|port| format!("127.0.0.1:{port}"));
        let url = format!("ldap://{}", addresses[0]);
        let tls_url = format!("ldaps://{}", addresses[1]);
        let mut server = command("slapd");
        server.args(["-d", "0", "-h", &format!("{url} {tls_url}"), "-f"]).arg(config);
        let process = Some(spawn(server.stdout(Stdio::null())));
        for address in addresses {
            eventually("slapd listens", || TcpStream::connect(&address).ok());
        }
        Self { process, url, tls_url, ca: authority.ca, folder }
    }
}

/// Returns the server's settings. `bind_anon_dn` makes a bind with an empty password succeed, as
/// Active Directory does.
fn configuration(folder: &Path, authority: &Authority) -> String {
    let schemas = schema_folder();
    let schemas = schemas.display();
    let folder = folder.display();
    let issued = authority.issue("slapd");
    format!(
        "include {schemas}/core.schema\ninclude {schemas}/cosine.schema\n\
         moduleload back_mdb\nmoduleload memberof\nallow bind_anon_dn\n\
         TLSCertificateFile {}\nTLSCertificateKeyFile {}\n\
         database mdb\nsuffix o=test\ndirectory {folder}\ndbnosync\n\
         access to attrs=userPassword by * auth\naccess to * by users read by * auth\n",
        issued.cert, issued.key
    )
}

/// Returns the folder with the standard schemas of the `slapd` on the `PATH`.
fn schema_folder() -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let slapd = std::env::split_paths(&path).find_map(|one| one.join("slapd").canonicalize().ok());
    let beside = slapd.expect("slapd is on the PATH").with_file_name("../etc/openldap/schema");
    let folders = [beside, "/etc/ldap/schema".into(), "/etc/openldap/schema".into()];
    folders.into_iter().find(|folder| folder.exists()).expect("slapd has a schema folder")
}

fn ldif() -> String {
    let mut text = "dn: o=test\nobjectClass: organization\n\n".to_owned();
    let mut add = |dn: &str, attributes: &str| write!(text, "dn: {dn}\n{attributes}\n\n");
    for unit in ["ou=people,o=test", "ou=guests,ou=people,o=test", "ou=groups,o=test"] {
        add(unit, "objectClass: organizationalUnit").expect("write to a string");
    }
    for (dn, password, attributes) in USERS {
        let classes = "objectClass: account\nobjectClass: simpleSecurityObject";
        let attributes = format!("{classes}\nuserPassword: {password}\n{attributes}");
        add(dn, &attributes).expect("write to a string");
    }
    for (dn, member) in GROUPS {
        add(dn, &format!("objectClass: groupOfNames\nmember: {member}"))
            .expect("write to a string");
    }
    text
}

impl Verifier {
    fn start(url: &str, flags: &[&str]) -> Self {
        let settings = settings(&[&["--ldap-url", url], flags].concat()).ldap.expect("a directory");
        let runtime = Runtime::new().expect("a runtime");
        Self(runtime.block_on(async { LdapVerifier::start(settings) }).expect("settings"), runtime)
    }

    fn verify(&self, user: &str, password: &str) -> Verified {
        self.1.block_on(self.0.verify(user, password))
    }

    /// Returns the principal and the groups of a valid login.
    #[track_caller]
    fn memberships(&self, user: &str, password: &str) -> Vec<String> {
        let identity = self.verify(user, password);
        let identity = identity.unwrap_or_else(|error| panic!("{error}: {:?}", self.0.status()));
        identity.memberships().map(str::to_owned).collect()
    }

    #[track_caller]
    fn assert_down(&self, wanted: &str) {
        assert_unavailable(&self.verify("alice", "pw-alice"));
        let problem = self.0.status().problem.unwrap_or_default();
        assert!(problem.contains(wanted) && !problem.contains("pw-"), "{problem}");
    }
}

/// Starts a server that sends `response` to the first request of each connection, or stays silent.
fn mock_directory(response: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("ldap://{}", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        let mut open = Vec::new();
        for mut stream in listener.incoming().flatten() {
            // An error means that the client has gone.
            let _ = stream.read(&mut [0; 1024]).and_then(|_| stream.write_all(response));
            open.push(stream);
        }
    });
    url
}

#[test]
fn empty_password_is_rejected_without_asking_the_directory() {
    let verifier = Verifier::start(&mock_directory(b""), &[BY_TEMPLATE]);
    let long = "x".repeat(2_000);
    for (user, password) in [("a", ""), ("a", "\0"), ("", "p"), ("a\0", "p"), ("a", &long)] {
        assert_rejected(&verifier.verify(user, password), WRONG);
    }
    verifier.assert_down("did not respond within 5 s");
}

#[test]
fn malformed_response_makes_the_directory_unavailable() {
    Verifier::start(&mock_directory(&[0x30, 0]), &[BY_TEMPLATE]).assert_down("malformed");
}

/// Needs OpenLDAP's `slapd`.
mod interop {
    use super::*;

    #[test]
    fn every_spelling_of_a_name_gives_one_principal() {
        let directory = Directory::start();
        for lookup in [&[BY_TEMPLATE][..], &BY_SEARCH] {
            let verifier = Verifier::start(&directory.url, lookup);
            for name in ["alice", "ALICE", " alice ", "\u{ff41}lice"] {
                let wanted = ["ldap:alice", "ldap-group:cn=writers,ou=groups,o=test"];
                assert_eq!(verifier.memberships(name, "pw-alice"), wanted, "{name}");
            }
            assert_eq!(verifier.memberships("Bob", "pw-bob"), ["ldap:bob"]);
        }
        let filter = "--ldap-user-filter=(|(uid={user})(description={user}))";
        let verifier = Verifier::start(&directory.url, &[&BY_SEARCH[..], &[filter]].concat());
        assert_eq!(verifier.memberships("a@example.org", "pw-alice")[0], "ldap:alice");
        assert_eq!(verifier.memberships("robert", "pw-bob"), ["ldap:bob"]);
    }

    #[test]
    fn wrong_passwords_and_names_with_syntax_are_rejected() {
        let directory = Directory::start();
        let [by_template, by_search] =
            [&[BY_TEMPLATE][..], &BY_SEARCH].map(|lookup| Verifier::start(&directory.url, lookup));
        for (user, password) in [
            ("alice", "pw-bob"),
            ("alice", ""),
            ("nobody", "pw-alice"),
            (" ", "pw-alice"),
            ("ali*", "pw-alice"),
            ("alice)(uid=*", "pw-alice"),
            ("\\61lice", "pw-alice"),
            ("guest,ou=guests", "pw-guest"),
        ] {
            assert_rejected(&by_template.verify(user, password), WRONG);
            assert_rejected(&by_search.verify(user, password), WRONG);
        }
        assert_rejected(&by_search.verify("twin", "pw-twin"), WRONG);
        assert_eq!(by_search.memberships("guest", "pw-guest"), ["ldap:guest"]);
        assert_eq!((by_search.0.status().failures, by_template.0.status().failures), (0, 0));
    }

    #[test]
    fn only_groups_in_the_group_base_have_short_names() {
        let directory = Directory::start();
        for lookup in [&[BY_TEMPLATE][..], &BY_SEARCH] {
            let verifier = Verifier::start(&directory.url, &[lookup, &[GROUP_BASE]].concat());
            let wanted =
                ["ldap:alice", "ldap-group:writers", "ldap-group:cn=writers,ou=groups,o=test"];
            assert_eq!(verifier.memberships("alice", "pw-alice"), wanted);
            let odd = verifier.memberships("o(*), {dn}", "pw-odd");
            assert_eq!(odd[..2], ["ldap:o(*), {dn}", "ldap-group:odd"]);
            let logins = join_all((0..50).map(|_| verifier.0.verify("bob", "pw-bob")));
            for login in verifier.1.block_on(logins) {
                assert!(login.expect("logins beyond the connection limit wait").groups.is_empty());
            }
        }
    }

    #[test]
    fn untrusted_certificates_and_wrong_settings_make_the_directory_unavailable() {
        let directory = Directory::start();
        let other = Authority::new(directory.folder.path(), "other");
        for (url, starttls) in
            [(&directory.tls_url, "--ldap-starttls=false"), (&directory.url, "--ldap-starttls")]
        {
            let trusting =
                |ca: &str| Verifier::start(url, &[BY_TEMPLATE, starttls, "--ldap-ca", ca]);
            assert_eq!(trusting(&directory.ca).memberships("bob", "pw-bob"), ["ldap:bob"]);
            trusting(&other.ca).assert_down("UnknownIssuer");
        }
        let flags = [BY_SEARCH[0], BY_SEARCH[1], "--ldap-bind-password=pw-wrong"];
        Verifier::start(&directory.url, &flags)
            .assert_down("binding as the service account failed");
    }

    #[test]
    fn node_logs_in_directory_users_and_reports_an_outage() {
        let mut directory = Directory::start();
        let server = ["--ldap-url", &directory.tls_url, "--ldap-ca", &directory.ca];
        let flags = [&server[..], &BY_SEARCH, &[GROUP_BASE, "--log-level=trace"]].concat();
        let node = SecureNode::start_with(&flags);
        create_writer_role(&node, "ldap-group:writers");
        let log_in = |username: &str, password: &str| {
            let body = json!({"username": username, "password": password}).to_string();
            request(&node.address, "POST", "/auth/login", &body)
        };
        let session = |username: &str, password: &str| {
            log_in(username, password).json()["token"].as_str().expect("a session").to_owned()
        };
        let alice = session("ALICE", "pw-alice");
        assert_eq!(publish_to_both(&node, &alice), [200, 403]);
        assert_eq!(publish_to_both(&node, &session("bob", "pw-bob")), [403, 403]);
        let basic = format!("authorization: Basic {}\r\n", STANDARD.encode("Bob:pw-bob"));
        let whoami = request_with(&node.address, &basic, "GET", "/auth/whoami", "");
        assert_eq!(whoami.json()["principal"], "ldap:bob");
        assert_eq!([log_in("alice", "pw-bob").status, log_in("alice", "").status], [401, 401]);
        assert_eq!(finding(&node, "ldap"), None);
        assert_metric(&node, "sprawl_identity_provider_up{provider=\"ldap\"} 1");

        directory.process = None;
        assert_eq!(log_in("guest", "pw-guest").status, 503);
        assert_eq!(finding(&node, "ldap").expect("a finding")["status"], "warning");
        assert_eq!(publish_to_both(&node, &alice), [200, 403], "a session needs no directory");
        assert!(!node.log().contains("pw-"), "the log has a password");
    }

    /// Starts a node that verifies passwords in `directory`.
    fn node_for(directory: &Directory) -> SecureNode {
        SecureNode::start_with(&["--ldap-url", &directory.url, BY_TEMPLATE])
    }

    fn basic_status(node: &SecureNode, user_and_password: &str) -> u16 {
        let header = format!("authorization: Basic {}\r\n", STANDARD.encode(user_and_password));
        request_with(&node.address, &header, "GET", "/auth/whoami", "").status
    }

    #[test]
    fn password_in_the_name_field_is_not_audited() {
        let directory = Directory::start();
        let node = node_for(&directory);
        let statuses =
            ["pw-bob:bob", "bob:pw-bob", "bob:wrong"].map(|one| basic_status(&node, one));
        assert_eq!(statuses, [401, 200, 401]);
        let log = eventually("the failure of the known user is audited", || {
            let log = node.admin("GET", "/audit?action=authenticate", "").json().to_string();
            log.contains("ldap:bob").then_some(log)
        });
        assert!(!log.contains("pw-"), "{log}");
    }

    #[test]
    fn guesses_of_a_cached_password_are_limited_during_an_outage() {
        let mut directory = Directory::start();
        let node = node_for(&directory);
        assert_eq!(basic_status(&node, "bob:pw-bob"), 200);
        directory.process = None;
        assert!((0..20).any(|guess| basic_status(&node, &format!("bob:guess-{guess}")) == 429));
    }

    #[test]
    fn flood_of_logins_is_limited_for_its_user_only() {
        let directory = Directory::start();
        let node = node_for(&directory);
        let log_in = |user: &str| {
            let body = json!({"username": user, "password": format!("pw-{user}")}).to_string();
            request(&node.address, "POST", "/auth/login", &body).status
        };
        assert!((0..32).all(|_| log_in("bob") == 200));
        assert!((0..500).any(|_| log_in("bob") == 429));
        assert_eq!(log_in("alice"), 200);
    }
}
