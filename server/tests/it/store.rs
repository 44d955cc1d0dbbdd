//! `/store` reports storage use by tier, and compaction reclaims the space of deleted data.

use serde_json::{Value, json};

use crate::disk_full::random_payload;
use crate::http::{get, request};
use crate::process::{Node, SPRAWLCTL, command, run};

/// The number of 1 MiB messages per topic.
const MESSAGES: usize = 10;

fn numbers(tier: &Value) -> (u64, u64) {
    let number = |field: &str| tier[field].as_u64().expect("a number");
    (number("message_count"), number("topics"))
}

#[test]
fn store_reports_usage_and_compaction_reclaims_space() {
    let folder = tempfile::tempdir().expect("create temp dir");
    // A small disk limit gives small segment files.
    let node = Node::start_with(&folder.path().join("data"), &["--disk-max-size", "64MiB"]);
    let address = &node.address;
    let empty = get(address, "/store").json();
    assert_eq!((numbers(&empty["disk"]), numbers(&empty["memory"])), ((0, 0), (0, 0)), "{empty}");
    assert_eq!(empty["disk"]["oldest_message"], Value::Null);
    for topic in ["a", "b"] {
        for number in 0..MESSAGES {
            let payload = random_payload(number as u64);
            let body = json!({"topic": topic, "id": format!("m{number}"), "payload": payload});
            let reply = request(address, "POST", "/publish", &body.to_string());
            assert_eq!(reply.status, 200);
        }
    }
    let both = get(address, "/store").json();
    let all = 2 * MESSAGES as u64;
    assert_eq!((numbers(&both["disk"]), numbers(&both["memory"])), ((all, 2), (all, 2)), "{both}");
    let held = both["memory"]["used_bytes"].as_u64().expect("a number");
    assert!(held >= all << 20, "{both}");
    let time = |tier: &str, field: &str| both[tier][field].as_str().expect("a time").to_owned();
    assert!(time("disk", "oldest_message") <= time("disk", "newest_message"), "{both}");
    assert_eq!((&both["cloud"]["enabled"], &both["storage_type"]), (&json!(false), &json!("disk")));
    assert_eq!(get(address, "/metrics?format=json").json()["storage"]["storage_type"], "disk");

    assert_eq!(request(address, "DELETE", "/topics/a", "").status, 200);
    let url = format!("http://{address}");
    let compacted =
        run(command(SPRAWLCTL).args(["-n", &url, "--output", "json", "store", "compact"]));
    assert!(compacted.status.success(), "{compacted:?}");
    let after: Value = serde_json::from_slice(&compacted.stdout).expect("JSON");
    assert_eq!((numbers(&after["disk"]), numbers(&after["memory"])), ((all / 2, 1), (all / 2, 1)));
    assert_eq!(after["compaction"]["completed"], 1, "{after}");
    let used_bytes = |report: &Value| report["disk"]["used_bytes"].as_u64().expect("a number");
    let before = used_bytes(&both);
    let after = used_bytes(&after);
    println!("{before} bytes before, {after} after half of them were deleted");
    assert!(after + (all << 19) / 2 < before, "the space of {MESSAGES} MiB was not reclaimed");
    let report = run(command(SPRAWLCTL).args(["-n", &url, "store"]));
    let report = String::from_utf8_lossy(&report.stdout).into_owned();
    assert!(report.lines().count() == 6 && report.contains("memory"), "{report}");
}
