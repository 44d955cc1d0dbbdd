//! `sprawlctl` as scripts use it: its output and its exit codes.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

use crate::fault_proxy::{self, ProxyResponse};
use crate::http::{get, read_all, request};
use crate::process::{Node, SPRAWLCTL, Signal, command, reserve_port, run, signal, wait_for_exit};

pub(crate) fn ctl(address: &str) -> Command {
    let mut ctl = command(SPRAWLCTL);
    ctl.args(["-n", &format!("http://{address}")]);
    ctl
}

#[track_caller]
pub(crate) fn lines(output: &Output) -> Vec<String> {
    let text = String::from_utf8(output.stdout.clone()).expect("valid text");
    text.lines().map(str::to_owned).collect()
}

#[track_caller]
pub(crate) fn stderr_of(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).expect("valid text")
}

#[test]
fn publish_takes_payloads_from_flags_files_and_stdin() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    let output = run(ctl(at).args(["publish", "-t", "t", "-p", "--text, unaltered", "--key", "k"]));
    assert!(output.status.success(), "{}", stderr_of(&output));
    let id = lines(&output)[0].split(' ').next().unwrap_or_default().to_owned();
    let message = &read_all(at, "t")[0];
    assert_eq!((&message["id"], &message["key"]), (&json!(id), &json!("k")));
    assert_eq!(message["payload"], "--text, unaltered");

    let file = folder.path().join("bytes");
    std::fs::write(&file, [0xff, 0, 10]).expect("write the file");
    assert!(run(ctl(at).args(["publish", "-t", "f", "--file"]).arg(&file)).status.success());
    assert_eq!(read_all(at, "f")[0]["payload_base64"], "/wAK");

    let mut child = ctl(at)
        .args(["publish", "-t", "in"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("start the process");
    child.stdin.take().expect("piped").write_all(b"from\nstdin\n").expect("write the input");
    assert!(wait_for_exit(&mut child).success());
    assert_eq!(read_all(at, "in")[0]["payload"], "from\nstdin\n");

    let many = ["publish", "-t", "many", "-p", "x", "-c", "150", "-P", "20", "--output", "json"];
    let output = run(ctl(at).args(many));
    assert!(output.status.success(), "{}", stderr_of(&output));
    let printed = lines(&output);
    let mut ids: Vec<String> = printed
        .iter()
        .map(|line| serde_json::from_str::<Value>(line).expect("JSON")["id"].to_string())
        .collect();
    ids.sort();
    ids.dedup();
    assert_eq!((printed.len(), ids.len(), read_all(at, "many").len()), (150, 150, 150));
}

#[test]
fn lines_keep_their_order_in_batches_that_the_node_finds_too_large() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start_with(&folder.path().join("data"), &["--body-max-size", "2KiB"]);
    let mut sent: Vec<String> = (0..200).map(|number| number.to_string()).collect();
    sent[120] = "x".repeat(3_000);
    let output = run(ctl(&node.address).args(["publish", "t", "--lines", "-p", &sent.join("\n")]));
    assert_eq!((output.status.code(), lines(&output).len()), (Some(1), 199));
    assert!(stderr_of(&output).contains("line 121: message"), "{output:?}");
    sent.remove(120);
    let stored = crate::http::read_all(&node.address, "t");
    assert_eq!(
        stored.iter().map(|message| &message["payload"]).collect::<Vec<_>>(),
        sent.iter().collect::<Vec<_>>()
    );
}

#[test]
fn lines_that_a_node_cannot_store_go_to_the_next_node_in_order() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let address = node.address.clone();
    // This node stores the first line, and then loses its connection to the cluster.
    let cut_off = fault_proxy::start(move |request| {
        let problem = json!({"status": 503, "stored": "no"});
        match request.json().as_array() {
            Some(batch) => ProxyResponse::json(207, &vec![problem; batch.len()].into()),
            None if request.publishes(1) => request.forward(&address),
            None => ProxyResponse::json(503, &problem),
        }
    });
    let sent: Vec<String> = (0..20).map(|number| number.to_string()).collect();
    let mut publish = ctl(&format!("{cut_off},http://{}", node.address));
    let output = run(publish.args(["publish", "t", "--records", "--id=a", "-p", &sent.join("\n")]));
    assert!(output.status.success(), "{output:?}");
    let stored = read_all(&node.address, "t");
    assert_eq!(
        stored.iter().map(|message| &message["payload"]).collect::<Vec<_>>(),
        sent.iter().collect::<Vec<_>>()
    );
}

#[test]
fn failures_print_one_line_and_exit_nonzero() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let unreachable = format!("127.0.0.1:{}", reserve_port());
    let at = &node.address;
    let cases: [(&str, &[&str], i32, &str); 12] = [
        (&unreachable, &["publish", "-t", "t", "-p", "x", "--patience", "1s"], 1, "cannot reach"),
        (&unreachable, &["topics"], 1, "is a node running there?"),
        (&unreachable, &["status", "--output", "json"], 1, "cannot reach"),
        (at, &["publish", "-t", "a b", "-p", "x"], 1, "was not stored: topic: a name"),
        (at, &["publish", "-t", "t", "--file", "/nowhere"], 1, "the file /nowhere"),
        (at, &["subscribe", "-t", "t", "--from", "never"], 1, "a time is written as RFC 3339"),
        (at, &["fetch", "-t", "absent"], 1, "topic 'absent' does not exist"),
        (at, &["fetch", "-t", "a b"], 2, "a b"),
        (&unreachable, &["test", "--patience", "1s"], 1, "cannot reach"),
        (&unreachable, &["bench", "--patience", "1s"], 1, "is a node running there?"),
        (at, &["publish", "-p", "x"], 2, "--topic"),
        (at, &["dance"], 2, "dance"),
    ];
    for (node, arguments, code, expected) in cases {
        let output = run(ctl(node).args(arguments));
        let actual = stderr_of(&output);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {actual}");
        assert!(actual.contains(expected), "{arguments:?}: {actual}");
        assert_eq!(actual.trim_end().lines().count(), 1, "{arguments:?}: {actual}");
    }
}

#[test]
fn publish_waits_for_a_node_to_start() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let port = reserve_port();
    let mut child = ctl(&format!("127.0.0.1:{port}"))
        .args(["publish", "-t", "t", "-p", "x", "--patience", "60s"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .expect("start the process");
    let node = Node::start_with(&data, &["--http-port", &port]);
    assert!(wait_for_exit(&mut child).success());
    assert_eq!(read_all(&node.address, "t").len(), 1);
}

#[test]
fn subscribe_runs_until_interrupted() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    for payload in ["one", "two", "three"] {
        let body = json!({"topic": "t", "payload": payload}).to_string();
        request(at, "POST", "/publish", &body);
    }
    let first = ["subscribe", "-t", "t", "--id", "s", "--from", "earliest", "--max", "2"];
    let output = run(ctl(at).args(first));
    assert!(output.status.success(), "{}", stderr_of(&output));
    assert_eq!(lines(&output), ["one", "two"]);

    let mut child = ctl(at)
        .args(["subscribe", "-t", "t", "--id", "s", "-f", "json"])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .expect("start the process");
    let mut out = BufReader::new(child.stdout.take().expect("piped"));
    let mut line = String::new();
    out.read_line(&mut line).expect("valid text");
    let message: Value = serde_json::from_str(&line).expect("JSON");
    assert_eq!((&message["payload"], &message["attempt"]), (&json!("three"), &json!(1)));
    signal(child.id(), Signal::INT);
    assert_eq!(wait_for_exit(&mut child).code(), Some(0));
}

#[test]
fn topics_status_and_diagnose_report_the_node() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    request(at, "POST", "/publish", r#"{"topic":"orders","payload":"x"}"#);
    let output = run(ctl(at).arg("topics"));
    let printed = lines(&output);
    assert!(printed[0].starts_with("TOPIC") && printed[1].starts_with("orders  1 "), "{printed:?}");
    for (arguments, path) in [("topics", "/topics"), ("status", "/status")] {
        let output = run(ctl(at).args([arguments, "--output", "json"]));
        let parsed: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let actual = get(at, path).json();
        let fields =
            |value: &Value| value.as_object().map(|o| o.keys().cloned().collect::<Vec<_>>());
        assert_eq!(fields(&parsed), fields(&actual));
    }
    let output = run(ctl(at).arg("status"));
    let printed = lines(&output);
    assert!(printed.iter().any(|line| line.starts_with("node_id  ")), "{printed:?}");
    assert!(printed.iter().any(|line| line.starts_with("NODE  ")), "{printed:?}");
    assert!(printed.iter().all(|line| line.chars().count() <= 120), "{printed:?}");

    let output = run(ctl(at).arg("diagnose"));
    assert!(output.status.success(), "{:?}", lines(&output));
    assert_eq!(lines(&output).last().map(String::as_str), Some("no problems found"));
    let unreachable = format!("127.0.0.1:{}", reserve_port());
    let output = run(ctl(&unreachable).args(["diagnose", "--output", "json"]));
    assert_eq!(output.status.code(), Some(1));
    let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(report["ok"], false);
    let advice = report["checks"][0]["advice"].as_str().unwrap_or_default();
    assert!(advice.contains("start a node"), "{report}");
}

#[test]
fn fetch_reads_without_a_subscription() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    let output = run(ctl(at).args(["publish", "-t", "t", "-p", "x", "-c", "1100", "-P", "50"]));
    assert!(output.status.success(), "{}", stderr_of(&output));
    for (arguments, count) in [(&[][..], 1_100), (&["--offset", "1098"], 2), (&["--max", "3"], 3)] {
        let output = run(ctl(at).args(["fetch", "-t", "t"]).args(arguments));
        assert!(output.status.success(), "{}", stderr_of(&output));
        let printed = lines(&output);
        assert_eq!(printed.len(), count, "{arguments:?}");
        assert!(printed.iter().all(|line| line == "x"), "{arguments:?}");
    }
    let one = ["fetch", "-t", "t", "--partition", "0", "--offset", "7", "--max", "1"];
    let output = run(ctl(at).args(one).args(["--output", "json"]));
    let message: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!((&message["offset"], &message["topic"]), (&json!(7), &json!("t")));

    let mut child = ctl(at)
        .args(["fetch", "-t", "t", "--offset", "1100", "--wait", "30s"])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .expect("start the process");
    request(at, "POST", "/publish", r#"{"topic":"t","payload":"awaited"}"#);
    assert!(wait_for_exit(&mut child).success());
    let printed = child.wait_with_output().expect("the process has exited");
    assert_eq!(lines(&printed), ["awaited"]);
}

#[test]
fn subscriptions_are_listed() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    let body = r#"{"id":"billing","topics":["orders"],"from":"earliest","ack_wait":"5s"}"#;
    assert_eq!(request(at, "POST", "/subscribe", body).status, 200);
    let printed = lines(&run(ctl(at).arg("subscriptions")));
    assert!(printed[0].starts_with("SUBSCRIPTION  TOPICS"), "{printed:?}");
    assert_eq!(printed[1], "billing       orders  earliest  5.0          0        0");
    let output = run(ctl(at).args(["subscriptions", "--output", "json"]));
    let parsed: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(parsed, get(at, "/subscriptions").json());
}

#[test]
fn completions_are_generated_for_every_shell() {
    for shell in ["bash", "zsh", "fish", "powershell", "elvish"] {
        let output = run(ctl("unused:1").args(["completions", shell]));
        assert!(output.status.success(), "{shell}: {}", stderr_of(&output));
        let script = lines(&output);
        assert!(script.iter().any(|line| line.contains("diagnose")), "{shell}");
        if shell == "bash" {
            let file = tempfile::NamedTempFile::new().expect("a file");
            std::fs::write(&file, &output.stdout).expect("write the file");
            let parsed = run(Command::new("bash").arg("-n").arg(file.path()));
            assert!(parsed.status.success(), "{}", stderr_of(&parsed));
        }
    }
}
