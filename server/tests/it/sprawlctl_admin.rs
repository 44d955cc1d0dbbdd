//! `sprawlctl` administers topics, subscriptions and dead letters, and never prints credentials.

use serde_json::{Value, json};

use crate::http::{get, read_all, request};
use crate::process::{Node, SPRAWLCTL, command, eventually, reserve_port, run};
use crate::sprawlctl::{ctl, lines, stderr_of};

pub(crate) fn start() -> (tempfile::TempDir, Node) {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    (folder, node)
}

/// Runs a command whose arguments have no spaces; returns its output lines.
#[track_caller]
pub(crate) fn succeeds(at: &str, arguments: &str) -> Vec<String> {
    let output = run(ctl(at).args(arguments.split(' ')));
    assert!(output.status.success(), "{arguments}: {}", stderr_of(&output));
    lines(&output)
}

/// Runs a command that succeeds, and returns its standard error.
#[track_caller]
pub(crate) fn notices(at: &str, arguments: &str) -> String {
    let output = run(ctl(at).args(arguments.split(' ')));
    assert!(output.status.success(), "{arguments}: {output:?}");
    stderr_of(&output)
}

#[track_caller]
pub(crate) fn fails(at: &str, arguments: &str, cause: &str) {
    let output = run(ctl(at).args(arguments.split(' ')));
    assert!(
        !output.status.success() && stderr_of(&output).contains(cause),
        "{arguments}: {output:?}"
    );
}

#[track_caller]
pub(crate) fn json_output(at: &str, arguments: &str) -> Value {
    serde_json::from_str(&succeeds(at, &format!("{arguments} --output json"))[0]).expect("JSON")
}

#[test]
fn topics_are_created_changed_followed_purged_and_deleted() {
    let (_folder, node) = start();
    let at = &node.address;
    succeeds(at, "topics create t --partitions 3 --retention 2h --retention-bytes 4MiB");
    fails(at, "topics create t", "exists");
    fails(at, "topics update t", "no setting");
    let assumed = notices(at, "topics update t --retention 7 --retention-bytes 4194304 --ttl 30");
    assert!(assumed.contains("7 seconds") && assumed.contains("30 seconds"), "{assumed}");
    assert!(!assumed.contains("--retention-bytes"), "{assumed}");
    succeeds(at, "topics update -t t --retention none --ttl 1h");
    let config = &json_output(at, "topics describe t")["config"];
    let settings = ["partitions", "retention", "retention_bytes", "ttl"].map(|name| &config[name]);
    assert_eq!(json!(settings), json!([3, null, 4 << 20, 3_600.0]));
    assert!(succeeds(at, "topics describe t").iter().any(|line| line.starts_with("PARTITION")));

    succeeds(at, "publish -t t -p x -c 30 --id m");
    assert_eq!(succeeds(at, "tail t --from earliest --max 30"), ["x"; 30]);
    assert_eq!(succeeds(at, "fetch -t t"), ["x"; 30]);
    assert_eq!(succeeds(at, "fetch -t t --max 29"), ["x"; 29]);
    fails(at, "fetch -t t --offset 1", "has 3 partitions");
    fails(at, "tail absent", "topic 'absent' does not exist");
    assert_eq!(get(at, "/subscriptions").json()["count"], 0);

    assert_eq!(
        notices(at, "topics update t --retention 5400"),
        "sprawlctl: the lower limit shortens the life of 30 messages in topic t\n\
         sprawlctl: retention is 90m\n"
    );
    assert_eq!(notices(at, "topics update t --retention 7200"), "sprawlctl: retention is 2h\n");
    assert!(succeeds(at, "topics describe t").iter().any(|line| line.ends_with("  4MiB")));
    assert!(notices(at, "topics purge t").contains("deletes 30 of 30 messages"));
    assert_eq!(json_output(at, "topics describe t")["message_count"], 0);
    succeeds(at, "topics delete t");
    assert_eq!(json_output(at, "topics")["count"], 0);
}

#[test]
fn deletions_are_counted_first() {
    let (_folder, node) = start();
    let at = &node.address;
    // The node refuses the first two limits, but only after the count. Valid ones need a wait.
    for (topic, change, expected) in [
        ("a", "update a --retention 1ms", "about 4 of 4"),
        ("b", "update b --retention-bytes 1", "about 4 of 4"),
        ("c", "purge c --partition 0 --before 3", "about 3 of 4"),
        ("d", "update d --compaction true", "of the 4 messages"),
        ("e", "delete e --yes", "deletes 4 of 4"),
    ] {
        succeeds(at, &format!("publish {topic} x --key k -c 4"));
        let said = stderr_of(&run(ctl(at).arg("topics").args(change.split(' '))));
        assert!(said.contains(expected), "{change}: {said}");
    }
}

#[test]
fn subscriptions_are_described_changed_and_deleted() {
    let (_folder, node) = start();
    let at = &node.address;
    request(at, "POST", "/subscribe", r#"{"id":"s","topics":["t"],"filter":{"key":"k"}}"#);
    assert_eq!(json_output(at, "subscriptions describe s")["filter"], json!({"key": "k"}));
    succeeds(at, "subscriptions delete s");
    fails(at, "subscriptions describe s", "subscription 's' does not exist");
}

#[test]
fn dead_letters_of_a_shared_topic_are_not_removed_by_accident() {
    let (_folder, node) = start();
    let at = &node.address;
    for topic in ["a", "b"] {
        succeeds(at, &format!("topics create {topic} --dead-letter-topic failed"));
        assert_eq!(json_output(at, &format!("dead-letters purge {topic}"))["topic"], "failed");
    }
    request(at, "POST", "/subscribe", r#"{"id":"s","topics":["a","b"]}"#);
    for (count, topic) in [(1, "a"), (2, "b")] {
        succeeds(at, &format!("publish -t {topic} -p of-{topic}"));
        let pulled = get(at, "/subscriptions/s/messages?wait=30s").json();
        let body = json!({"tokens": [pulled["messages"][0]["ack_token"]], "dead_letter": true});
        assert_eq!(request(at, "POST", "/subscriptions/s/nack", &body.to_string()).status, 200);
        let stored = || get(at, "/topics/failed").json()["message_count"] == count;
        eventually("a dead letter", || stored().then_some(()));
    }
    let listed = succeeds(at, "dead-letters list b");
    assert!(listed.len() == 2 && listed[1].ends_with("of-b"), "{listed:?}");
    assert_eq!(succeeds(at, "dead-letters list failed").len(), 3);
    fails(at, "dead-letters purge a", "--all");
    fails(at, "dead-letters redrive a", "--all");
    fails(at, "dead-letters redrive a --offsets 1", "--all");
    assert_eq!(json_output(at, "dead-letters redrive a --all --max 1")["left"], 1);
    assert_eq!(read_all(at, "a").len(), 2);
    assert_eq!(json_output(at, "dead-letters purge b")["purged"], 1);
    assert_eq!(read_all(at, "failed").len(), 0);
}

#[test]
fn publish_sends_attributes_and_the_lines_of_a_file() {
    let (folder, node) = start();
    let at = &node.address;
    succeeds(at, "publish -t t -p \u{1b}[2J --id i --ttl 2h --delay 1h --priority 7 -H a=b:c");
    let message = &read_all(at, "t")[0];
    let fields = ["id", "priority", "headers"].map(|name| &message[name]);
    assert_eq!(json!(fields), json!(["i", 7, {"a": "b:c"}]));
    assert!(message["deliver_at"].is_string() && message["expires_at"].is_string());
    assert_eq!(succeeds(at, "fetch -t t"), ["\u{1b}[2J"], "a pipe gets the bytes unaltered");

    let file = folder.path().join("lines");
    let publish = format!("publish -t l --lines --id f --file {}", file.display());
    std::fs::write(&file, b"fine\ncaf\xe9\n").expect("write the file");
    fails(at, &publish, "line 2 is not UTF-8");
    std::fs::write(&file, b"\xef\xbb\xbfone\r\n\r\ntwo\r\n").expect("write the file");
    succeeds(at, &publish);
    assert!(succeeds(at, &publish).iter().all(|line| line.ends_with("duplicate")));
    assert_eq!(succeeds(at, "fetch -t l"), ["one", "two"]);

    std::fs::write(&file, "[\n  {\n    \"a\": 1\n  },\n  {}\n]\n").expect("write the file");
    fails(at, &publish, "--records");
    succeeds(at, &format!("publish -t l --records --id r --file {}", file.display()));
    assert_eq!(succeeds(at, "fetch -t l --offset 2"), [r#"{"a":1}"#, "{}"]);
    assert!(notices(at, "publish -t l --lines -p [{},{}]").contains("--records"));

    std::fs::write(&file, "\u{feff}who;sum\r\nann;1.5\r\nbo;2\r\n").expect("write the file");
    let csv = format!("publish c --csv --numbers sum --id c --file {}", file.display());
    fails(at, &format!("{csv} --key-column name"), "line 2: it has no field 'name'");
    succeeds(at, &format!("{csv} --key-column who"));
    let stored = read_all(at, "c");
    let fields = ["id", "key", "payload"].map(|name| &stored[1][name]);
    assert_eq!(json!(fields), json!(["c-3", "bo", r#"{"who":"bo","sum":2}"#]));

    std::fs::write(&file, b"who;sum\r\nZo\xeb;1,5\r\n").expect("write the file");
    let csv = format!("publish w --csv --file {}", file.display());
    fails(at, &csv, "line 2 is not UTF-8");
    succeeds(at, &format!("{csv} --encoding windows-1252"));
    assert_eq!(succeeds(at, "fetch -t w"), [r#"{"who":"Zoë","sum":1.5}"#]);

    for (command, text) in [
        ("publish u --lines --file", "one\ntwo\n"),
        ("publish u --records --file", r#"[{"a":1}]"#),
        ("publish u --csv --file", "a,b\n1,2\n"),
        ("publish u --csv --file", "a\tb\n1\t2\n"),
        ("schemas register u-value --type avro", r#""int""#),
        ("sql --file", "SHOW JOBS;\n"),
    ] {
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&file, utf16).expect("write the file");
        let command = format!("{command} {}", file.display());
        fails(
            at,
            &command,
            "UTF-16 without a byte order mark; name the encoding, as in --encoding",
        );
        succeeds(at, &format!("{command} --encoding utf-16le"));
    }
    assert_eq!(read_all(at, "u").len(), 5);

    std::fs::write(&file, "").expect("write the file");
    let publish = format!("publish u --lines --file {}", file.display());
    assert!(notices(at, &publish).contains("the input has no lines"));
}

#[test]
fn without_a_node_commands_fail_with_one_line_and_no_secret() {
    let port = reserve_port();
    let url = format!("http://user:s3cret@127.0.0.1:{port}");
    let commands =
        ["publish -t t -p x -c 50", "subscribe -t t", "tail t", "topics delete t", "test"];
    for arguments in commands {
        let output = run(command(SPRAWLCTL).args(["-n", &url]).args(arguments.split(' ')));
        let stderr = stderr_of(&output);
        assert_eq!((output.status.code(), stderr.lines().count()), (Some(1), 1), "{stderr}");
        assert!(stderr.contains(&format!("cannot reach http://127.0.0.1:{port}:")), "{stderr}");
    }
    let split = url.replace('@', ",x@");
    let https = url.replace("http", "https");
    let header = ["publish", "-t", "t", "-p", "x", "-H", "s3cret"];
    let cases: [&[&str]; 6] = [
        &["-n", &split, "topics"],
        &["-n", &https, "topics"],
        &[&url],
        &header,
        &["-h"],
        &["diagnose"],
    ];
    for arguments in cases {
        let output = run(command(SPRAWLCTL).env("SPRAWL_NODES", &url).args(arguments));
        let all = lines(&output).concat() + &stderr_of(&output);
        assert!(!all.is_empty() && !all.contains("s3cret"), "{all}");
    }
}

#[test]
fn role_update_removes_only_what_it_names() {
    let (_folder, node) = start();
    let at = &node.address;
    let role = || json_output(at, "roles show r");
    let topics = || -> Vec<Value> {
        let grants = role()["grants"].as_array().expect("a list").clone();
        grants.iter().map(|grant| grant["topics"][0].clone()).collect()
    };
    succeeds(at, "roles create r --grant publish:a --member cert:a");
    fails(at, "roles update r --grant publish:b", "would remove the grant 'publish:a'");
    fails(at, "roles update r --mqtt-grant publish:b/#", "would remove the grant 'publish:a'");
    fails(at, "roles update r --member cert:b", "would remove the member");
    succeeds(at, "roles update r --add-grant publish:b --add-member cert:b");
    assert_eq!(topics(), ["a", "b"]);
    fails(at, "roles update r --remove-grant consume:a", "has no grant 'consume:a'");
    succeeds(at, "roles update r --remove-grant publish:a --remove-member cert:a");
    assert_eq!(topics(), ["b"]);
    succeeds(at, "roles update r --grant publish:c --replace");
    assert_eq!(topics(), ["c"]);
    assert_eq!(role()["members"], json!(["cert:b"]));
    fails(at, "roles update absent --add-member cert:a", "does not exist");

    succeeds(at, "tokens create app --role admin --role monitor");
    succeeds(at, "tokens update app --add-role r --remove-role admin");
    fails(at, "tokens update app --remove-role admin", "is not one of the roles");
    assert_eq!(json_output(at, "tokens show app")["roles"], json!(["monitor", "r"]));
}

#[test]
fn partial_answer_is_an_error() {
    let (_folder, node) = start();
    let at = &node.address;
    succeeds(at, "publish -t t -p x -c 3");
    let query = |flags: &[&str]| run(ctl(at).args(["sql", "SELECT id FROM t"]).args(flags));
    let skipping = query(&[]);
    assert_eq!(skipping.status.code(), Some(1), "{skipping:?}");
    assert!(stderr_of(&skipping).contains("rows skipped because of an error: 3"), "{skipping:?}");
    assert!(query(&["--allow-partial"]).status.success());

    succeeds(at, "topics purge t");
    fails(at, "fetch -t t --offset 1", "the offsets 1 to 2 of t/0 have been deleted");
    assert!(succeeds(at, "fetch -t t").is_empty());
}

#[test]
fn empty_token_key_or_keyring_is_an_error() {
    let (_folder, node) = start();
    let at = &node.address;
    let variables =
        ["SPRAWL_TOKEN", "SPRAWL_CA_CERT", "SPRAWL_CERT", "SPRAWL_KEY", "SPRAWL_KEYRING"];
    for variable in variables {
        let output = run(ctl(at).env(variable, "").args(["publish", "-t", "t", "-p", "secret"]));
        let is_named = stderr_of(&output).contains(&format!("({variable}) is empty"));
        assert!(!output.status.success() && is_named, "{output:?}");
    }
    fails(at, "topics --token=", "is empty");
    fails(at, "publish -t t -p secret --keyring=", "is empty");
    assert_eq!(get(at, "/topics/t").status, 404);
}
