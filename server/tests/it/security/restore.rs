//! Restoring roles, credentials and quotas from the archive of a lost cluster.

use serde_json::json;

use super::{ADMIN_TOKEN, SecureNode};
use crate::http::request;
use crate::process::{eventually, run};
use crate::sprawlctl::{ctl, lines, stderr_of};
use crate::tiering::{archive_flags, create_store_dir};

#[test]
fn credentials_of_a_lost_cluster_work_after_a_restore() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let store = create_store_dir(folder.path());
    let lost = SecureNode::start_with(&archive_flags(&store));
    let grants = json!([{"actions": ["admin"], "topics": ["orders"]}]);
    let token = lost.token_with(json!({"name": "shop", "grants": grants}));
    let revoked = lost.token_with(json!({"name": "former"}));
    assert_eq!(lost.admin("DELETE", "/auth/tokens/former", "").status, 200);
    let user = json!({"name": "ann", "password": "a long password", "roles": ["shop"]});
    assert_eq!(lost.admin("POST", "/auth/users", &user.to_string()).status, 201);
    let login = json!({"username": "ann", "password": "a long password"}).to_string();
    let session = request(&lost.address, "POST", "/auth/login", &login).json();
    assert_eq!(lost.admin("POST", "/quotas", r#"{"name":"q","max_topics":9}"#).status, 201);
    assert_eq!(lost.admin("PUT", "/topics/last", "{}").status, 200);
    eventually("the backup", || {
        let archives = lost.admin("GET", "/store/archives", "").json();
        archives["archives"][0]["topics"].as_array()?.contains(&json!("last")).then_some(())
    });
    drop(lost);

    let node = SecureNode::start_with(&archive_flags(&store));
    let restore = |flags: &[&str]| {
        run(ctl(&node.address).env("SPRAWL_TOKEN", ADMIN_TOKEN).arg("restore").args(flags))
    };
    node.admin("POST", "/auth/roles", r#"{"name":"shop","cluster":"admin"}"#);
    let refused = restore(&["--access"]);
    assert!(stderr_of(&refused).contains("a different role 'shop'"), "{refused:?}");
    assert_eq!(node.admin("GET", "/auth/roles/former", "").status, 404);
    node.admin("DELETE", "/auth/roles/shop", "");
    for _ in 0..2 {
        let expected = ["restored roles: 2, users: 1, tokens: 1, quotas: 1, acls: 0"];
        assert_eq!(lines(&restore(&["--access"])), expected);
    }
    assert_eq!(node.request(&token, "POST", "/topics/orders/messages", "hello").status, 200);
    assert_eq!(request(&node.address, "POST", "/auth/login", &login).status, 200);
    for old in [&revoked, session["token"].as_str().expect("a session")] {
        assert_eq!(node.request(old, "GET", "/auth/whoami", "").status, 401);
    }
    eventually("an audit topic", || {
        (node.admin("GET", "/topics/_audit", "").status == 200).then_some(())
    });
    let topics = restore(&[]);
    assert!(topics.status.success(), "{topics:?}");
    assert_eq!(node.admin("GET", "/topics/last", "").status, 200);
}
