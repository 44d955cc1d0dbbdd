//! Encryption at rest: no plaintext on disks or in the bucket, rotation, wrong keys, and restore.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};
use sprawl_io::encryption::{generate_root_key, is_encrypted_object};

use crate::archive_verification::files;
use crate::http::{Connection, get, read_all, request};
use crate::nodes::{Nodes, all_healthy, has_voters};
use crate::process::{Node, SPRAWL, SPRAWLCTL, command, eventually, run};
use crate::tiering::{
    TOPIC, archive_flags, assert_all_readable, create_store_dir, publish, restorable, tier_count,
};

const KEY_FILE: &str = "--encryption-key-file";

pub(crate) fn new_key() -> String {
    generate_root_key().expect("a random key")
}

/// Replaces a key file atomically, and returns its path.
pub(crate) fn write_keys(folder: &Path, keys: &[&str]) -> String {
    let next = folder.join("root.next");
    let path = folder.join("root.key");
    fs::write(&next, keys.join("\n")).expect("write the keys");
    fs::rename(next, &path).expect("replace the keys");
    path.into_os_string().into_string().expect("UTF-8")
}

fn content(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    files(folder)
        .into_iter()
        .filter_map(|path| Some((path.clone(), fs::read(path).ok()?)))
        .collect()
}

/// Whether a file, or a Zstandard frame anywhere in it, contains `text`.
fn is_stored_in(folder: &Path, text: &str) -> bool {
    let holds = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains(text);
    let frame_holds = |rest: &[u8]| {
        let mut plain = vec![0; 1 << 20];
        let size = zstd_safe::find_frame_compressed_size(rest);
        let size = size.and_then(|size| zstd_safe::decompress(&mut plain[..], &rest[..size]));
        size.is_ok_and(|size| holds(&plain[..size]))
    };
    content(folder).values().any(|bytes| {
        let rests = (0..bytes.len()).map(|at| &bytes[at..]);
        let mut frames = rests.filter(|rest| rest.starts_with(&[0x28, 0xb5, 0x2f, 0xfd]));
        holds(bytes) || frames.any(frame_holds)
    })
}

fn status(node: &Node) -> Value {
    get(&node.address, "/store/encryption").json()
}

fn sprawlctl(node: &Node, words: &[&str]) -> Output {
    run(command(SPRAWLCTL).args(["-n", &node.address]).args(words))
}

/// Starts a node that encrypts its directory and its archive, and waits until it has all its keys.
pub(crate) fn start_encrypted(folder: &Path) -> Node {
    let store = create_store_dir(folder);
    let keys = write_keys(folder, &[&new_key()]);
    let flags = [&archive_flags(&store)[..], &[KEY_FILE, &keys]].concat();
    let node = Node::start_with(&folder.join("data"), &flags);
    eventually("an archive key", || (status(&node)["archive"]["current"] == true).then_some(()));
    node
}

fn wait_until_restorable(node: &Node, count: usize) {
    eventually("all messages are archived", || {
        (restorable(&node.address) == Some(count as u64)).then_some(())
    });
}

#[test]
fn canary_is_stored_only_without_encryption() {
    let canary = || new_key().replace(['+', '/', '='], "");
    let [payload, key, header, subscription] = [(); 4].map(|()| canary());
    let run_node = |is_encrypted: bool| {
        let folder = tempfile::tempdir().expect("create temp dir");
        let data = folder.path().join("data");
        let store = create_store_dir(folder.path());
        let root = new_key();
        let keys = write_keys(folder.path(), &[&root]);
        let mut flags = vec!["--storage-type", "folder", "--archive-folder", &store];
        flags.extend(["--segment-age", "1s", "--log-level", "debug"]);
        flags.extend(if is_encrypted { vec![KEY_FILE, &keys] } else { Vec::new() });
        let node = Node::start_with(&data, &flags);
        let body = json!({"topics": [TOPIC], "id": subscription}).to_string();
        assert_eq!(request(&node.address, "POST", "/subscribe", &body).status, 200);
        let body =
            json!({"topic": TOPIC, "payload": payload, "key": key, "headers": {"h": header}});
        assert_eq!(request(&node.address, "POST", "/publish", &body.to_string()).status, 200);
        wait_until_restorable(&node, 1);
        assert_eq!(status(&node)["enabled"], is_encrypted);
        // The history is saved only once it has a sample.
        let metrics = || request(&node.address, "GET", "/health/metrics", "").json();
        eventually("a sample", || metrics()["nodes"].get(0).map(drop));
        assert!(node.stop().success());
        for text in [&payload, &key, &header, &subscription] {
            for place in [&data, Path::new(&store)] {
                assert_eq!(is_stored_in(place, text), !is_encrypted, "{text} in {place:?}");
            }
        }
        let history = fs::read(data.join("metrics-history")).expect("the history is saved");
        assert_eq!(history.starts_with(b"sprawlh"), !is_encrypted);
        let node = Node::start_with(&data, &flags);
        assert_eq!(read_all(&node.address, TOPIC)[0]["payload"], payload);
        let log = node.log();
        assert!(!log.contains("ignoring the saved metrics history"), "{log}");
        assert!([&payload, &key, &header, &root].iter().all(|text| !log.contains(*text)), "{log}");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| run_node(false));
        run_node(true);
    });
}

#[test]
fn wrong_or_missing_key_stops_the_start_and_changes_nothing() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let root = new_key();
    let right = format!("echo {root}");
    let wrong = write_keys(folder.path(), &[&new_key()]);
    let right = ["--encryption-key-command", &right];
    let node = Node::start_with(&data, &right);
    publish(&node.address, 0..100);
    node.kill();
    let assert_refused = |flags: &[&str], reason: &str| {
        let before = content(&data);
        let mut start = command(SPRAWL);
        let output = run(start.args(["--http-port", "0", "--data-dir"]).arg(&data).args(flags));
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && text.lines().count() == 1, "{text}");
        assert!(text.contains(reason) && !text.contains(&root), "{text}");
        assert!(before == content(&data), "the directory changed: {text}");
    };
    assert_refused(&[], "is encrypted; give its root key");
    assert_refused(&[KEY_FILE, &wrong], "wrong root key");
    assert_refused(&[KEY_FILE, &format!("{wrong}.missing")], "cannot get the root key");
    assert_refused(&[right[0], &format!("{}; false", right[1])], "the key command");
    assert_refused(&[right[0], right[1], KEY_FILE, &wrong], "cannot be combined");
    let keys = data.join("keys");
    let moved = folder.path().join("keys");
    fs::rename(&keys, &moved).expect("move the keys file");
    assert_refused(&right, "'keys' is missing");
    assert_refused(&[], "is encrypted; give its root key");
    fs::rename(&moved, &keys).expect("move the keys file back");
    assert_all_readable(&Node::start_with(&data, &right).address, 100);
}

/// Rotates the root key in `folder` and the data keys, by the documented steps.
fn rotate_all_keys(node: &Node, folder: &Path, [old, new]: [&str; 2], progress: impl Fn()) {
    let wait = |what: &str, condition: &dyn Fn(&Value) -> bool| {
        progress();
        eventually(what, || Some(status(node)).filter(|status| condition(status)))
    };
    let before = wait("an archive key", &|status| status["archive"]["current"] == true);
    write_keys(folder, &[new]);
    let refused = wait("a refused key file", &|status| status["problem"].is_string());
    assert_eq!(refused["root_key_id"], before["root_key_id"]);
    assert_eq!(request(&node.address, "POST", "/store/encryption/rotate", "").status, 409);
    write_keys(folder, &[new, old]);
    wait("rewrapped keys", &|status| {
        status["root_key_id"] != before["root_key_id"] && status["archive"]["current"] == true
    });
    write_keys(folder, &[new]);
    for _ in 0..3 {
        progress();
        let output = sprawlctl(node, &["encryption", "rotate"]);
        assert!(output.status.success(), "{output:?}");
    }
    let after = wait("no problem", &|status| status["problem"].is_null());
    assert_eq!((&after["data_keys"], &after["archive"]["data_keys"]), (&json!(4), &json!(4)));
    assert_eq!(after["archive"]["root_key_ids"], json!([after["root_key_id"]]));
    assert_ne!(after["data_key_id"], before["data_key_id"]);
    let metrics = String::from_utf8(get(&node.address, "/metrics").body).expect("valid text");
    for line in ["data_keys 4", "reload_failures_total 1", "archive_current 1"] {
        assert!(metrics.contains(&format!("sprawl_encryption_{line}\n")), "{line}");
    }
}

#[test]
fn keys_rotate_under_load_and_the_new_root_key_restores_the_bucket() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let store = create_store_dir(folder.path());
    let old = new_key();
    let new = new_key();
    let keys = write_keys(folder.path(), &[&old]);
    let flags = [&archive_flags(&store)[..], &[KEY_FILE, &keys]].concat();
    let node = Node::start_with(&data, &flags);
    let count = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let rotation = scope.spawn(|| {
            rotate_all_keys(&node, folder.path(), [&old, &new], || {
                let target = count.load(Ordering::Relaxed) + 10;
                eventually("load", || (count.load(Ordering::Relaxed) > target).then_some(()));
            });
        });
        let mut connection = Connection::open(&node.address).expect("connect to the node");
        while !rotation.is_finished() {
            let body =
                json!({"topic": TOPIC, "payload": count.load(Ordering::Relaxed).to_string()});
            let reply = connection.send("POST", "/publish", body.to_string().as_bytes());
            assert_eq!(reply.expect("get a response").status, 200);
            count.fetch_add(1, Ordering::Relaxed);
        }
    });
    let expected: Vec<Value> = (0..count.into_inner()).map(|at| at.to_string().into()).collect();
    let has_all = |node: &Node| {
        read_all(&node.address, TOPIC).iter().map(|one| &one["payload"]).eq(&expected)
    };
    node.kill();
    let node = Node::start_with(&data, &flags);
    assert!(has_all(&node), "messages were lost in the crash");
    wait_until_restorable(&node, expected.len());
    node.kill();

    let old_command = format!("echo {old}");
    let old_flags = [&archive_flags(&store)[..], &["--encryption-key-command", &old_command]];
    for (name, flags, reason) in
        [("plain", archive_flags(&store), "no root key"), ("old", old_flags.concat(), "wrong root")]
    {
        let node = Node::start_with(&folder.path().join(name), &flags);
        let output = sprawlctl(&node, &["restore", TOPIC, "--from", &source_cluster(&store)]);
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && text.contains(reason), "{output:?}");
        assert!(!text.contains("corrupt"), "{text}");
    }
    let node = Node::start_with(&folder.path().join("new"), &flags);
    let output = sprawlctl(&node, &["restore", TOPIC, "--from", &source_cluster(&store)]);
    assert!(output.status.success(), "{output:?}");
    eventually("a topic that serves", || {
        let topic = get(&node.address, &format!("/topics/{TOPIC}")).json();
        (topic["message_count"] == expected.len()).then_some(())
    });
    assert!(has_all(&node), "messages were lost in the restore");
}

/// Returns the id of the only cluster that has segments in the store.
fn source_cluster(store: &str) -> String {
    let mut clusters = fs::read_dir(store).expect("list the store").flatten();
    let cluster = clusters.find(|one| one.path().join("log").exists()).expect("a cluster");
    cluster.file_name().into_string().expect("UTF-8")
}

#[test]
fn plain_directory_and_archive_stay_readable_when_encryption_is_turned_on() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let store = create_store_dir(folder.path());
    let node = Node::start_with(&data, &archive_flags(&store));
    assert_eq!(request(&node.address, "POST", "/store/encryption/rotate", "").status, 409);
    publish(&node.address, 0..200);
    wait_until_restorable(&node, 200);
    publish(&node.address, 200..300);
    node.kill();
    let plain = content(Path::new(&store));
    let keys = write_keys(folder.path(), &[&new_key()]);
    let node = Node::start_with(&data, &[&archive_flags(&store)[..], &[KEY_FILE, &keys]].concat());
    publish(&node.address, 300..600);
    assert_all_readable(&node.address, 600);
    eventually("all messages are evicted", || {
        (tier_count(&get(&node.address, "/store").json(), "disk") == 0).then_some(())
    });
    assert_all_readable(&node.address, 600);
    let mut added = content(Path::new(&store));
    added.retain(|path, _| is_data_object(path) && !plain.contains_key(path));
    assert!(!added.is_empty() && added.values().all(|object| is_encrypted_object(object)));
}

/// Whether a file is a completely written segment, state or metadata backup.
fn is_data_object(path: &Path) -> bool {
    let path = path.to_string_lossy();
    ["/log/", "/state/", "/metadata/"].iter().any(|part| path.contains(part))
        && !path.contains(".part-")
}

fn seeds_of_two(seeds: &str) -> String {
    seeds.split(',').take(2).collect::<Vec<_>>().join(",")
}

mod multi_node {
    use super::*;

    #[test]
    fn node_without_the_key_uploads_nothing_and_recovery_needs_the_key() {
        let mut nodes = Nodes::new(3);
        let store = create_store_dir(nodes.folder.path());
        let keys = write_keys(nodes.folder.path(), &[&new_key()]);
        let encrypted = [&archive_flags(&store)[..], &[KEY_FILE, &keys]].concat();
        let seeds = nodes.seeds.clone();
        nodes.start_together(
            &[0, 1],
            &[&encrypted[..], &["--seeds", &seeds_of_two(&seeds)]].concat(),
        );
        eventually("an encrypted archive", || {
            let archives = get(&nodes.node(0).address, "/store/archives").json();
            (archives["archives"][0]["is_own"] == true).then_some(())
        });
        nodes.start_with(2, &archive_flags(&store));
        nodes.wait_for("three voters", |view| all_healthy(view, 3) && has_voters(view, 3));
        let address = nodes.node(2).address.clone();
        let created = request(&address, "PUT", &format!("/topics/{TOPIC}"), r#"{"partitions":6}"#);
        assert_eq!(created.status, 200, "{}", created.json());
        publish(&address, 0..100);
        eventually("uploads that wait for the key", || {
            let problems = get(&address, "/store").json()["archive"]["problems"].to_string();
            problems.contains("no root key").then_some(())
        });
        let adopted = sprawlctl(nodes.node(2), &["archive", "adopt"]);
        assert!(String::from_utf8_lossy(&adopted.stderr).contains("no root key"), "{adopted:?}");
        let mut objects = content(Path::new(&store));
        objects.retain(|path, _| is_data_object(path));
        assert!(!objects.is_empty() && objects.values().all(|object| is_encrypted_object(object)));

        nodes.wait_for_voter_change(3);
        nodes.kill_together(&[0, 1, 2]);
        let recover = |flags: &[&str]| {
            let mut recover = command(SPRAWLCTL);
            recover.args(["cluster", "recover", "--unsafe", "--data-dir"]).arg(nodes.data(0));
            run(recover.args(flags))
        };
        let refused = recover(&[]);
        assert!(String::from_utf8_lossy(&refused.stderr).contains("is encrypted"), "{refused:?}");
        let recovered = recover(&[KEY_FILE, &keys]);
        assert!(recovered.status.success(), "{recovered:?}");
        nodes.start_with(0, &encrypted);
        nodes.wait_for("a cluster of one", |view| all_healthy(view, 1));
    }
}
