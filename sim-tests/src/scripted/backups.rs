//! Backups of a log whose entries an unclean election replaces, and the expiry of scheduled ones.

use serde_json::{Value, json};

use super::harness::{Client, Nodes, with_object_store};

/// The messages that the election loses. Together they exceed the 256 KiB below which a backup
/// never reuses its last chunk, and stay below the 1 MiB at which a segment is archived.
const LOST_MESSAGES: usize = 16;
const LOST_PAYLOAD_BYTES: usize = 20 << 10;
/// The messages after the election. The log must grow past the end of the first backup's chunk.
const NEW_MESSAGES: usize = 2 * LOST_MESSAGES;

/// Publishes a message, and returns its offset.
fn publish(nodes: &Nodes, client: &Client, id: &str, payload: &str) -> u64 {
    let message = json!({"topic": "t", "id": id, "payload": payload});
    nodes.eventually_some(id, || {
        let reply = client.post("/publish", &message);
        (reply.status == 200).then(|| reply.json()["offset"].as_u64().expect("an offset"))
    })
}

/// Waits until the topic has exactly two replicas, both complete. Returns the leader and the
/// follower.
fn wait_for_replicas(nodes: &Nodes) -> (usize, usize) {
    nodes.eventually_some("two complete replicas", || {
        let topic = nodes.client(0).get("/topics/t").json();
        let partition = &topic["partitions"][0];
        let in_sync = partition["in_sync"].as_array()?;
        let is_complete = in_sync.len() == 2
            && partition["replicas"].as_array()?.len() == 2
            && partition["tail"].as_array()?.is_empty()
            && partition["lost"].as_array()?.is_empty();
        let leader = in_sync.iter().find(|name| **name == partition["leader"])?;
        let follower = in_sync.iter().find(|name| *name != leader)?;
        is_complete.then(|| (nodes.index_of(leader), nodes.index_of(follower)))
    })
}

/// Starts a backup or a restore, and waits until it is complete.
#[track_caller]
fn perform(nodes: &Nodes, client: &Client, path: &str, body: &Value) {
    let started = client.post(path, body).expect_status(202);
    let ended = nodes.eventually_some(path, || {
        let list = client.get("/backup-operations").json();
        let operations = list["operations"].as_array()?;
        let operation = operations.iter().find(|one| one["number"] == started["number"])?;
        (operation["status"] != "running").then(|| operation.clone())
    });
    assert_eq!(ended["status"], "complete", "{ended}");
}

fn back_up(nodes: &Nodes, client: &Client, name: &str) {
    // Messages that are archived first would be copied as segments, not as chunks.
    perform(nodes, client, "/backups", &json!({"name": name, "no_archive": true}));
}

fn ids_from(nodes: &Nodes, client: &Client, topic: &str, offset: u64) -> Vec<Value> {
    let path = format!("/topics/{topic}/messages?offset={offset}&max={NEW_MESSAGES}");
    let messages = nodes.eventually_some(&path, || {
        let reply = client.get(&path);
        (reply.status == 200).then(|| reply.messages())
    });
    messages.iter().map(|message| message["id"].clone()).collect()
}

#[test]
fn backup_after_an_unclean_election_reuses_no_replaced_entries() {
    with_object_store(3, |nodes| {
        nodes.client(0).put("/topics/t", &json!({"partitions": 1, "replication": 2})).ok();
        nodes.allow_unclean_election("t");
        publish(nodes, &nodes.client(0), "kept", "x");
        nodes.wait_until_balanced();
        let (leader, follower) = wait_for_replicas(nodes);
        let bystander = nodes.all().into_iter().find(|at| ![leader, follower].contains(at));
        let client = nodes.client(bystander.expect("a node without a replica"));

        // The first backup has messages that only the leader stores.
        nodes.kill(follower);
        nodes.wait_until_down(&[follower]);
        let payload = "x".repeat(LOST_PAYLOAD_BYTES);
        for number in 0..LOST_MESSAGES {
            publish(nodes, &client, &format!("lost-{number}"), &payload);
        }
        back_up(nodes, &client, "first");

        // The follower takes over, and writes other entries at their indexes.
        nodes.kill(leader);
        nodes.start(follower);
        nodes.wait_until_down(&[leader]);
        let ids: Vec<String> = (0..NEW_MESSAGES).map(|number| format!("new-{number}")).collect();
        let offsets: Vec<u64> = ids.iter().map(|id| publish(nodes, &client, id, "x")).collect();
        let topic = client.get("/topics/t").ok();
        assert_eq!(topic["partitions"][0]["trusted"], 1, "the election is unclean: {topic}");
        nodes.start(leader);
        nodes.wait_until_healthy();
        wait_for_replicas(nodes);

        back_up(nodes, &client, "second");
        let restore = json!({"topics": [{"topic": "t", "as": "copy"}]});
        perform(nodes, &client, "/backups/second/restore", &restore);
        // The read starts after the many expired messages with which the new leader skips offsets.
        assert_eq!(ids_from(nodes, &client, "copy", offsets[0]), ids);
    });
}

#[test]
fn schedule_expires_only_its_own_backups() {
    with_object_store(1, |nodes| {
        let client = nodes.client(0);
        // The names of a schedule's backups, oldest first. `None` selects the manual ones.
        let backups_of = |schedule: Option<&str>| -> Vec<Value> {
            let list = client.get("/backups").ok();
            let all = list["backups"].as_array().expect("a list of backups");
            let own = all.iter().filter(|one| one["schedule"].as_str() == schedule);
            // A backup that is being deleted may be unreadable, and then has no time or schedule.
            own.filter(|one| one["time"].is_string()).map(|one| one["name"].clone()).collect()
        };
        let start_schedule = |name: &str, settings: Value| {
            client.put(&format!("/backup-schedules/{name}"), &settings).ok();
            nodes.eventually_some(name, || backups_of(Some(name)).first().cloned())
        };
        publish(nodes, &client, "only", "x");
        back_up(nodes, &client, "manual");
        let daily = start_schedule("daily", json!({"every": "1d", "keep": 1}));
        let oldest = start_schedule("often", json!({"every": "2s", "keep": 2}));

        nodes.eventually("the expiry of the oldest backup", || {
            let kept = backups_of(Some("often"));
            kept.len() == 2 && !kept.contains(&oldest)
        });
        assert_eq!(backups_of(None), ["manual"]);
        assert_eq!(backups_of(Some("daily")), [daily]);
    });
}
