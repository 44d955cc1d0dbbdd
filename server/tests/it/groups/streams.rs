//! Members that consume over Server-Sent Events. The WebSocket scenario is in `websocket.py`.

use serde_json::{Value, json};

use super::{Member, column, publish, settled_group, start};
use crate::bad_input::assert_problem;
use crate::http::expect_ok;
use crate::process::eventually;
use crate::sse::{Event, Stream};

fn messages(events: &[Event]) -> Vec<Value> {
    events.iter().map(|(_, message)| message.clone()).collect()
}

#[test]
fn stream_pipelines_a_key_and_a_resume_gets_the_missed_events_at_once() {
    let (_folder, node) = start(1);
    let member = Member::join(&node.address, &json!({"ack_wait": "1h"}));
    let first = Stream::of(&node, &member.id, None);
    for (count, payload) in (1..).zip(["a", "b", "c"]) {
        publish(&node.address, "k", &[payload]);
        first.wait_for(count);
    }
    let events = first.wait_for(3);
    // The first connection stays open, like one whose end the node has not noticed.
    let second = Stream::of(&node, &member.id, Some(&events[0].0));
    let again = messages(&second.wait_for(2));
    assert_eq!(column(&again, "payload"), ["b", "c"]);
    assert_eq!(column(&again, "attempt"), [1, 1]);
    assert_eq!(first.wait_for(3).len(), 3, "the replaced stream sends nothing more");
}

#[test]
fn open_stream_keeps_its_member_and_ends_when_the_member_leaves() {
    let (_folder, node) = start(1);
    let at = &node.address;
    let streaming = Member::join(at, &json!({"session_timeout": "2s"}));
    let mut stream = Stream::of(&node, &streaming.id, None);
    let silent = Member::join(at, &json!({"session_timeout": "4s"}));
    eventually("the silent member expires", || {
        (silent.call("GET", "").status == 404).then_some(())
    });
    settled_group(at, &[&streaming]);
    expect_ok(&streaming.call("DELETE", ""));
    stream.wait_for_end();
    assert_problem(&streaming.call("GET", "/stream"), 404, "join again", "a reconnect");
}

#[test]
fn rebalance_ends_a_stream_so_that_its_reconnect_acknowledges() {
    let (_folder, node) = start(2);
    let at = &node.address;
    (0..20).for_each(|key| publish(at, &key.to_string(), &["m"]));
    let listener = Member::join(at, &json!({"ack_wait": "1h"}));
    let mut stream = Stream::of(&node, &listener.id, None);
    let events = stream.wait_for(20);
    let newcomer = Member::join(at, &json!({"session_timeout": "5m"}));
    stream.wait_for_end();
    let _resumed = Stream::of(&node, &listener.id, Some(&events[19].0));
    settled_group(at, &[&listener, &newcomer]);
    assert!(newcomer.pull("").is_empty(), "nothing is redelivered");
}
