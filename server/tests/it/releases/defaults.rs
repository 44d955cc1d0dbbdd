//! Opens and restores the fixture whose resources have the defaults of release 0.3.0. The defaults
//! that delete data must be lifted, and everything else must stay.

use serde_json::{Value, json};

use super::catalog::replay_all;
use super::stored::{Fixture, get};
use super::{binary, fixtures, lock_fixture_ports};
use crate::process::{eventually, run};

const DAY_MILLIS: u64 = 86_400_000;
/// The topics that keep their messages however old the recording is.
const LASTING_TOPICS: [&str; 8] = [
    "accounts",
    "accounts-stated",
    "balances",
    "daily",
    "daily_stated",
    "profiles",
    "profiles-stated",
    "sales",
];
/// A field of the input rows that no table selects.
const HIDDEN_VALUE: &str = "4111-1111";

#[test]
fn upgrade_lifts_the_defaults_that_delete_data() {
    let _ports = lock_fixture_ports();
    let fixture = fixture();
    let node = fixture.launch("node-1", "7101");
    node.wait_until_ready();
    check_topics_and_consumers(&node.address, &fixture);
    check_tables_and_sinks(&node.address, &fixture);
}

#[test]
fn restore_of_a_backup_lifts_the_defaults_that_delete_data() {
    let fixture = fixture();
    let node = fixture.start_single_node();
    let mut restore = binary("sprawlctl");
    restore.args(["-n", &node.address, "restore", "--backup", "fixture"]);
    let output = run(&mut restore);
    assert!(output.status.success(), "{output:?}");
    check_topics_and_consumers(&node.address, &fixture);
    check_tables_and_sinks(&node.address, &fixture);
}

#[test]
fn restore_of_an_archive_lifts_the_defaults_that_delete_data() {
    let fixture = fixture();
    let node = fixture.restore_on_empty_node();
    check_topics_and_consumers(&node.address, &fixture);
}

fn fixture() -> Fixture {
    Fixture::unpack(fixtures("defaults-84faef40").first().expect("a fixture"))
}

/// Returns the response that the release gave for a path.
fn released<'a>(fixture: &'a Fixture, path: &str) -> &'a Value {
    fixture.recording["released"].get(path).unwrap_or_else(|| panic!("{path} is not recorded"))
}

/// Waits until the response for a path has these fields.
fn expect(address: &str, path: &str, fields: Value) {
    let exchange = json!({"method": "GET", "path": path, "status": 200, "response": fields});
    replay_all(address, &json!([exchange]));
}

/// Publishes a message. The response must have these fields.
fn publish(address: &str, message: Value, fields: Value) {
    let exchange = json!({
        "method": "POST", "path": "/publish", "body": message, "status": 200, "response": fields,
    });
    replay_all(address, &json!([exchange]));
}

fn check_topics_and_consumers(address: &str, fixture: &Fixture) {
    let week = json!(604_800.0);
    for topic in LASTING_TOPICS.into_iter().chain(["clicks"]) {
        let path = format!("/topics/{topic}");
        let mut config = released(fixture, &path)["config"].clone();
        if topic == "profiles" {
            assert_eq!(config["retention"].take(), week);
        }
        expect(address, &path, json!({"config": config}));
    }
    for topic in LASTING_TOPICS {
        for (path, messages) in released_messages(fixture, topic) {
            expect(address, &path, json!({"messages": messages}));
        }
    }

    for (path, count) in
        [("/subscriptions/billing", "pending"), ("/consumer-groups/shipping", "lag")]
    {
        assert_eq!(released(fixture, path)["expires"], week);
        expect(address, path, json!({"expires": null, count: 8}));
        let twin = format!("{path}-stated");
        expect(address, &twin, json!({"expires": released(fixture, &twin)["expires"], count: 8}));
    }

    // Each key stays in its partition, whatever the default routing of new topics is.
    for topic in ["accounts", "accounts-stated"] {
        for (_, messages) in released_messages(fixture, topic) {
            for old in messages.as_array().expect("a list of messages") {
                let message = json!({"topic": topic, "key": old["key"], "payload": "new"});
                publish(address, message, json!({"partition": old["partition"]}));
            }
        }
    }
}

/// Returns the path that reads each partition of a topic, with its recorded messages.
fn released_messages(fixture: &Fixture, topic: &str) -> Vec<(String, Value)> {
    let partitions = &released(fixture, &format!("/topics/{topic}"))["config"]["partitions"];
    let mut all = Vec::new();
    for number in 0..partitions.as_u64().expect("a number") {
        let path = format!("/topics/{topic}/messages?partition={number}&offset=0");
        let messages = released(fixture, &path)["messages"].clone();
        all.push((path, messages));
    }
    all
}

fn check_tables_and_sinks(address: &str, fixture: &Fixture) {
    // The first row closes the second day, and the second row is late.
    let tenth_day = 10 * DAY_MILLIS + 60_000;
    for (amount, time) in [(4_000, tenth_day), (50_000, 3_000)] {
        let row = json!({"shop": "north", "amount": amount, "ts": time, "card": HIDDEN_VALUE});
        publish(address, json!({"topic": "sales", "payload": row}), json!({}));
    }
    expect(address, "/tables/balances/rows", json!({"rows": [{"total": 54_321}]}));

    // Both jobs keep their grace. Only the one with a stated retention forgets its windows.
    expect(address, "/jobs/daily", json!({"rows_late": 2, "watermark": tenth_day}));
    expect(address, "/jobs/daily_stated", json!({"rows_late": 2, "watermark": tenth_day - 5_000}));
    let days = json!([{"window_start": 0, "total": 1}, {"window_start": DAY_MILLIS, "total": 20}]);
    expect(address, "/tables/daily/rows", json!({"rows": days}));
    expect(address, "/tables/daily_stated/rows", json!({"rows": []}));

    for errors in ["daily.errors", "late"] {
        let path = format!("/topics/{errors}/messages?offset=1");
        let message = eventually(&path, || get(address, &path)["messages"].get(0).cloned());
        assert_eq!(message["headers"]["sprawl-error-reason"], "late");
        assert!(!message.to_string().contains(HIDDEN_VALUE), "{message}");
    }

    // A sink without a stored `column_prefix` keeps the column names that it has written so far.
    for path in ["/connectors/lake", "/connectors/lake-stated"] {
        assert_eq!(get(address, path)["config"], released(fixture, path)["config"]);
    }
}
