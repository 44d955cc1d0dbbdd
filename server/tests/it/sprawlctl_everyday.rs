//! Spellings, profiles, the last messages, temporary subscriptions and the support bundle.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::Value;

use crate::http::get;
use crate::process::{
    Node, SPRAWLCTL, Signal, command, eventually, reserve_port, run, signal, wait_for_exit,
};
use crate::sprawlctl::{ctl, lines, stderr_of};
use crate::sprawlctl_admin::{fails, json_output, start, succeeds};

#[test]
fn alternative_spellings_mean_the_same() {
    let (_folder, node) = start();
    let at = &node.address;
    succeeds(at, "publish a -p one");
    succeeds(at, "group create g a b");
    for (new, old) in [
        ("fetch a -o json", "fetch -t a --output json"),
        ("topic show a", "topics describe -t a"),
        ("offset describe a -g g", "offsets show -g g -t a"),
        ("mirrors", "mirror"),
        ("ls", "topics ls"),
        ("version", "--version"),
    ] {
        assert_eq!(succeeds(at, new), succeeds(at, old), "{new}");
    }
    assert_eq!(json_output(at, "groups show g")["topics"][1], "b");
    succeeds(at, "pub a -2");
    assert_eq!(succeeds(at, "sub a --from earliest --max 2"), ["one", "-2"]);
    fails(at, "publish a x -p y", "cannot be used with");
    fails(at, "publish a -t b -p x", "cannot be used with");
    fails(at, "groups update g stray", "unexpected argument");
}

#[test]
fn last_messages_are_the_newest_of_all_partitions() {
    let (_folder, node) = start();
    let at = &node.address;
    succeeds(at, "topics create t --partitions 3");
    for (payload, partition) in [("a", 0), ("b", 1), ("c", 0), ("d", 1), ("e", 0)] {
        succeeds(at, &format!("publish t -p {payload} --atomic --partition {partition}"));
    }
    assert_eq!(succeeds(at, "tail t --last 3 --no-follow"), ["c", "d", "e"]);
    assert_eq!(succeeds(at, "tail t --last 9 --max 2"), ["a", "b"]);
    assert_eq!(succeeds(at, "fetch t --partition 0 --last 2"), ["c", "e"]);
    succeeds(at, "topics purge t --partition 0 --before 2");
    assert_eq!(succeeds(at, "tail t --last 9 --no-follow"), ["b", "d", "e"]);
}

#[test]
fn temporary_subscription_filters_and_leaves_nothing() {
    let (_folder, node) = start();
    let at = &node.address;
    let count = |path: &str| get(at, path).json()["count"].take();
    succeeds(at, "publish orders -p one --key a");
    succeeds(at, "publish orders -p two --key b");
    let filtered = r#"subscribe orders --temporary --from earliest --max 1 --filter {"key":"b"}"#;
    assert_eq!(succeeds(at, filtered), ["two"]);
    fails(at, "subscribe ordres --temporary", "did you mean 'orders'?");
    assert_eq!(count("/topics"), 1);
    for stop in [Signal::INT, Signal::TERM, Signal::HUP] {
        let mut child = ctl(at).args(["subscribe", "orders", "--temporary"]).spawn().expect("run");
        eventually("a subscription", || (count("/subscriptions") == 1).then_some(()));
        signal(child.id(), stop);
        assert!(wait_for_exit(&mut child).success());
        assert_eq!(count("/subscriptions"), 0);
    }
    let durable = run(ctl(at).args("subscribe orders ordres --from earliest --max 1".split(' ')));
    assert!(stderr_of(&durable).contains("did you mean 'orders'?"), "{durable:?}");
    assert_eq!(count("/subscriptions"), 1);
}

#[test]
fn member_does_not_consume_under_another_filter() {
    let (_folder, node) = start();
    let at = &node.address;
    succeeds(at, "publish t -p one --key a");
    succeeds(at, "publish t -p two --key b");
    let member = "subscribe t -g g --from earliest --max 1 --filter";
    assert_eq!(succeeds(at, &format!(r#"{member} {{"key":"b"}}"#)), ["two"]);
    fails(at, &format!("{member} none"), "has another filter");
    fails(at, &format!(r#"{member} {{"key":"a"}}"#), "has another filter");
}

#[test]
fn profile_supplies_its_token_only_to_its_own_nodes() {
    const TOKEN: &str = "s3cret-0123456789abcdef0123456789abcdef";
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start_with(&folder.path().join("data"), &["--admin-token", TOKEN]);
    let at = &node.address;
    let file = folder.path().join("config/profiles.toml");
    let works = |arguments: &str, variables: &[(&str, &str)]| {
        let mut program = command(SPRAWLCTL);
        program.env("SPRAWL_PROFILES_FILE", &file).envs(variables.iter().copied());
        let output = run(program.args(arguments.split(' ')));
        assert!(!(lines(&output).concat() + &stderr_of(&output)).contains("s3cret"), "{output:?}");
        output.status.success()
    };
    assert!(works(&format!("profile save p -n {at}"), &[("SPRAWL_TOKEN", TOKEN)]));
    assert_eq!(file.metadata().expect("the file").permissions().mode() & 0o777, 0o600);
    assert!(works("profiles use p", &[]) && works("profiles", &[]) && works("topics", &[]));
    assert!(!works(&format!("topics -n {at}"), &[]));
    let wrong = [("SPRAWL_TOKEN", "wrong")];
    assert!(!works("topics", &wrong) && works("topics --profile p", &wrong));
    assert!(!works("topics --profile p --token wrong", &[]));
    assert!(works("profiles delete p", &[]) && !works("topics --profile p", &[]));
    fs::write(&file, format!("[profiles.p]\nnodes = '{TOKEN}'")).expect("write the file");
    assert!(!works("profiles", &[]) && works("version", &[]));
}

#[test]
fn support_bundle_has_the_options_without_secrets() {
    const TOKEN: &str = "s3cret-0123456789abcdef0123456789abcdef";
    let folder = tempfile::tempdir().expect("create temp dir");
    let flags = ["--admin-token", TOKEN, "--zone", "east"];
    let node = Node::start_with(&folder.path().join("data"), &flags);
    let output = run(ctl(&node.address).args(["support-bundle", "-", "--token", TOKEN]));
    let bundle: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert!(!bundle.to_string().contains("s3cret"), "{bundle}");
    let config = &bundle["nodes"][format!("http://{}", node.address)]["/status/config"];
    let options = config["options"].as_array().expect("the options");
    let value = |name: &str| &options.iter().find(|it| it["name"] == name).expect(name)["value"];
    assert_eq!((value("zone").as_str(), value("admin_token")), (Some("east"), &Value::Null));
}

#[test]
fn support_bundle_has_no_secret_and_names_what_is_missing() {
    let (folder, node) = start();
    let at = &node.address;
    succeeds(at, "publish t -p s3cret --key s3cret");
    succeeds(at, r#"groups create g t --metadata a=s3cret --filter {"key":"s3cret"}"#);
    let job = "CREATE STREAM copied AS SELECT 's3cret' AS word FROM t";
    assert!(run(ctl(at).args(["sql", job])).status.success());
    let file = folder.path().join("bundle.json");
    let down = reserve_port();
    let arguments = format!("support-bundle {}", file.display());
    fails(&format!("user:s3cret@127.0.0.1:{down},{at}"), &arguments, "cannot reach");
    let text = fs::read_to_string(&file).expect("the bundle");
    assert!(!text.contains("s3cret"), "{text}");
    let bundle: Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(bundle["missing"].as_array().map(Vec::len), Some(1), "{}", bundle["missing"]);
    assert_eq!(bundle["cluster"]["/jobs"]["jobs"][0]["name"], "copied");
    assert_eq!(bundle["nodes"][format!("http://{at}")]["/status"]["boot"], 1);
    fails(at, &arguments, "already exists");
}
