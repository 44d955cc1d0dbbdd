//! `sprawlctl` with consumer groups, offsets, atomic batches, and topics that change size.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};

use serde_json::{Value, json};

use crate::http::{get, read_all};
use crate::process::{Signal, eventually, run, signal, wait_for_exit};
use crate::sprawlctl::ctl;
use crate::sprawlctl_admin::{fails, json_output, start, succeeds};

/// A command that runs until it is stopped, or until the test ends.
struct Running(Child);

impl Running {
    fn start(at: &str, arguments: &str) -> Self {
        let mut command = ctl(at);
        command.args(arguments.split(' ')).stdout(Stdio::piped()).stderr(Stdio::null());
        Self(command.spawn().expect("start the process"))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Both fail only if the process has already been reaped.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn members(at: &str) -> Value {
    get(at, "/consumer-groups/g").json()["members"].take()
}

/// Waits until group `g` has one member, other than `old`.
#[track_caller]
fn only_member(at: &str, old: &str) -> String {
    eventually("a new member", || match members(at).as_array()?.as_slice() {
        [Value::String(id)] if id != old => Some(id.clone()),
        _ => None,
    })
}

#[test]
fn groups_are_created_changed_and_deleted() {
    let (_folder, node) = start();
    let at = &node.address;
    succeeds(at, "groups create g -t a --ack-wait 5s --metadata team=x --metadata tier=1");
    fails(at, "groups create g -t a", "exists");
    fails(at, "groups update g", "no setting");
    succeeds(at, "groups update g -t a -t b --session-timeout 10s --metadata tier=");
    let group = json_output(at, "groups show g");
    let settings = ["topics", "ack_wait", "session_timeout", "metadata"].map(|name| &group[name]);
    assert_eq!(json!(settings), json!([["a", "b"], 5.0, 10.0, {"team": "x"}]));
    let listed = succeeds(at, "groups");
    assert!(
        listed.len() == 2 && listed[1].split_whitespace().take(2).eq(["g", "a,b"]),
        "{listed:?}"
    );
    assert!(succeeds(at, "groups show g").iter().any(|line| line.starts_with("MEMBER ")));
    fails(at, "groups remove-member g nobody", "no member 'nobody'");
    succeeds(at, "groups delete g");
    fails(at, "groups show g", "does not exist");
}

#[test]
fn offsets_are_shown_committed_and_reset() {
    let (_folder, node) = start();
    let at = &node.address;
    succeeds(at, "publish -t t --lines -p a\nb\nc");
    assert_eq!(succeeds(at, "subscribe -g g -t t --from earliest --max 2"), ["a", "b"]);
    assert_eq!(members(at), json!([]), "a member that is done leaves");
    let position = || {
        let shown = json_output(at, "offsets show -g g -t t");
        json!([shown["partitions"][0]["offset"], shown["lag"]])
    };
    assert_eq!(position(), json!([2, 1]));
    let listed = succeeds(at, "offsets -g g");
    assert!(listed[1].split_whitespace().take(6).eq(["g", "t", "0", "2", "3", "1"]), "{listed:?}");

    let commit = "offsets commit -g g -t t --partition 0 --offset";
    fails(at, &format!("{commit} 0 --generation 0"), "generation");
    fails(at, &format!("{commit} 4"), "beyond the end");
    fails(at, "offsets --partition 0 reset -g g -t t --to earliest", "must follow");
    fails(at, "offsets reset -g g -t t --to soon", "earliest");
    assert_eq!(position(), json!([2, 1]));
    succeeds(at, &format!("{commit} 1"));
    assert_eq!(succeeds(at, "subscribe -g g --max 1"), ["b"]);
    for (to, offset) in [("latest", 3), ("earliest", 0), ("2", 2), ("2020-01-01T00:00:00Z", 0)] {
        succeeds(at, &format!("offsets reset -g g -t t --to {to}"));
        assert_eq!(position(), json!([offset, 3 - offset]), "{to}");
    }

    assert_eq!(succeeds(at, "subscribe -t t --id s --from earliest --max 3"), ["a", "b", "c"]);
    succeeds(at, "subscriptions seek s -t t --partition 0 --to 1");
    assert_eq!(succeeds(at, "subscribe -t t --id s --max 2"), ["b", "c"]);
}

#[test]
fn member_joins_again_when_removed_and_leaves_on_a_signal() {
    let (_folder, node) = start();
    let at = &node.address;
    for (name, kind) in [("INT", Signal::INT), ("TERM", Signal::TERM)] {
        let mut member = Running::start(at, "subscribe -g g -t t --session-timeout 10m");
        let first = only_member(at, "");
        succeeds(at, &format!("groups remove-member g {first}"));
        only_member(at, &first);
        succeeds(at, &format!("publish -t t -p {name}"));
        eventually("the acknowledgement", || {
            (get(at, "/offsets/t/g").json()["lag"] == 0).then_some(())
        });
        signal(member.0.id(), kind);
        assert!(wait_for_exit(&mut member.0).success());
        let printed = BufReader::new(member.0.stdout.take().expect("piped")).lines();
        assert_eq!(printed.map_while(Result::ok).collect::<Vec<_>>(), [name]);
        assert_eq!(members(at), json!([]));
    }
}

#[test]
fn member_stops_when_it_is_replaced_or_its_group_is_deleted() {
    let (_folder, node) = start();
    let at = &node.address;
    let mut old = Running::start(at, "subscribe -g g -t t --instance-id w");
    let first = only_member(at, "");
    let mut new = Running::start(at, "subscribe -g g --instance-id w");
    let second = only_member(at, &first);
    assert_eq!(wait_for_exit(&mut old.0).code(), Some(1));
    assert_eq!(members(at), json!([second]));
    succeeds(at, "groups delete g");
    assert_eq!(wait_for_exit(&mut new.0).code(), Some(1));
    assert_eq!(get(at, "/consumer-groups/g").status, 404);
}

#[test]
fn atomic_batch_is_stored_once_or_not_at_all() {
    let (_folder, node) = start();
    let at = &node.address;
    succeeds(at, "topics create t --partitions 2");
    let publish = "publish -t t --atomic --partition 1 --id b --key k --lines -p a\nb\nc";
    assert_eq!(succeeds(at, publish), ["partition 1 offsets 0 to 2"]);
    assert_eq!(succeeds(at, publish), ["partition 1 offsets 0 to 2 duplicate"]);
    fails(at, "publish -t t --atomic --partition 1 --expected-offset 0 -p x", "was not stored");
    fails(at, "publish -t t --atomic -p x -c 10001", "at most 10000 messages");
    assert_eq!(succeeds(at, "fetch -t t --partition 1"), ["a", "b", "c"]);
    assert_eq!(read_all(at, "t").len(), 0);
    for usage in ["publish -t t -p x --partition 1", "publish -t t -p x --atomic --ttl 1h"] {
        assert_eq!(run(ctl(at).args(usage.split(' '))).status.code(), Some(2), "{usage}");
    }
}

#[test]
fn topics_split_merge_and_grow_and_tail_follows() {
    let (_folder, node) = start();
    let at = &node.address;
    succeeds(at, r#"topics create t --auto-split {"max_partitions":4}"#);
    succeeds(at, "publish -t t --key bob -p before");
    let mut tail = Running::start(at, "tail t --from earliest --max 2");
    let mut printed = BufReader::new(tail.0.stdout.take().expect("piped")).lines();
    assert_eq!(printed.next().and_then(Result::ok).as_deref(), Some("before"));
    let upper = "keys 8000000000000000-ffffffffffffffff";
    let split = succeeds(at, "topics split t --partition 0");
    assert_eq!(split, [format!("moved {upper} from partition 0 to 1")]);
    assert_eq!(json_output(at, "publish -t t --key bob -p after")["partition"], 1);
    assert!(wait_for_exit(&mut tail.0).success());
    assert_eq!(printed.next().and_then(Result::ok).as_deref(), Some("after"));

    let merge = succeeds(at, "topics merge t --partition 1 --into 0");
    assert_eq!(merge, [format!("moved {upper} from partition 1 to 0")]);
    fails(at, "topics split t --partition 1", "no key range");
    let described = succeeds(at, "topics describe t");
    assert!(described.iter().any(|line| line.ends_with("0000000000000000-ffffffffffffffff")));
    let config = json_output(at, "topics update t --partitions 3 --auto-split false");
    assert_eq!(json!([config["partitions"], config["auto_split"]]), json!([3, false]));
    fails(at, "topics update t --partitions 2", "cannot be lowered");
    assert_eq!(json_output(at, "topics create k --routing modulo")["routing"], "modulo");
}
