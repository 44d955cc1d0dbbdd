//! Kills, pauses or cuts off leaders, or a third of the cluster at once. The other nodes must agree
//! again on the members, the failed nodes and the leader.

use std::time::Duration;

use serde_json::json;

use super::harness::{Nodes, boot_number, with_cluster, with_machines};

/// The number of times that a fault is repeated.
const ROUNDS: usize = 2;

/// Kills nodes simultaneously, and restarts them once the survivors agree that they are down.
#[track_caller]
fn kill_and_restart(nodes: &Nodes, gone: &[usize]) {
    for &at in gone {
        nodes.kill(at);
    }
    nodes.wait_until_down(gone);
    // A member needs no seeds.
    nodes.start_with_seeds(gone, &[]);
    nodes.wait_until_healthy();
}

#[test]
fn message_survives_its_leader() {
    with_cluster(3, |nodes| {
        nodes.client(0).post("/publish", &json!({"topic": "t", "payload": "x"})).ok();
        let leader = nodes.leaders()["t"];
        nodes.kill(leader);

        let survivor = nodes.client(leader + 1);
        let messages = nodes.eventually_some("a new leader", || {
            let reply = survivor.get("/topics/t/messages?offset=0&wait=5s");
            (reply.status == 200).then(|| reply.messages())
        });
        assert_eq!(messages[0]["payload"], "x");
    });
}

#[test]
fn cluster_survives_repeated_leader_kills() {
    with_cluster(3, |nodes| {
        for _ in 0..ROUNDS {
            let leader = nodes.index_of(&nodes.wait_until_healthy()["leader"]);
            kill_and_restart(nodes, &[leader]);
        }
    });
}

#[test]
fn cluster_survives_repeated_loss_of_a_third() {
    for count in [6, 9] {
        with_cluster(count, |nodes| {
            for step in 1..=ROUNDS {
                // Kill the leader and some following nodes, varied by round.
                let leader = nodes.index_of(&nodes.wait_until_healthy()["leader"]);
                let gone: Vec<usize> =
                    (0..count / 3).map(|nth| (leader + nth * step) % count).collect();
                kill_and_restart(nodes, &gone);
            }
        });
    }
}

#[test]
fn paused_leader_follows_its_successor() {
    with_cluster(3, |nodes| {
        let before = nodes.wait_until_healthy();
        let leader = nodes.index_of(&before["leader"]);
        nodes.pause(leader);
        nodes.wait_until_down(&[leader]);
        nodes.resume(leader);
        let after = nodes.wait_until_healthy();
        let name = nodes.name(leader);
        assert_eq!(boot_number(&after, &name), boot_number(&before, &name), "it did not restart");
    });
}

#[test]
fn cut_off_leader_acknowledges_nothing_and_catches_up_later() {
    with_cluster(3, |nodes| {
        let message = |id: &str| json!({"topic": "t", "id": id, "payload": id});
        nodes.client(0).post("/publish", &message("before")).ok();
        nodes.eventually("three replicas", || {
            nodes.client(0).get("/topics/t").json()["replication_in_effect"] == 3
        });
        let leader = nodes.leaders()["t"];
        nodes.cut_off(leader);
        let refused = nodes.client(leader).post("/publish", &message("cut off"));
        assert!([503, 504].contains(&refused.status), "{refused}");
        nodes.wait_until_down(&[leader]);
        nodes.eventually("a new leader", || {
            nodes.client(leader + 1).post("/publish", &message("after")).status == 200
        });

        nodes.heal_network();
        nodes.wait_until_healthy();
        nodes.wait_until_ready(leader);
        let stored = nodes.client(leader).read_all("t");
        let ids: Vec<_> = stored.iter().map(|message| &message["id"]).collect();
        assert_eq!(ids, ["before", "after"]);
    });
}

#[test]
fn cluster_elects_and_fails_over_at_a_300_ms_round_trip() {
    with_machines(3, |nodes| {
        let publish = |at: usize, id: &str| {
            let body = json!({"topic": "t", "id": id, "payload": id});
            nodes.eventually(id, || nodes.client(at).post("/publish", &body).status == 200);
        };
        nodes.set_latency(Duration::from_millis(150));
        nodes.start_with_seeds(&nodes.all(), &[0]);
        nodes.wait_until_healthy();
        publish(1, "before");
        nodes.eventually("three replicas", || {
            nodes.client(1).get("/topics/t").json()["replication_in_effect"] == 3
        });

        let old = nodes.wait_until_healthy()["leader"].take();
        nodes.kill(nodes.index_of(&old));
        nodes.wait_for("another leader", |status| status["leader"] != old);
        let survivor = nodes.live()[0];
        publish(survivor, "after");
        assert_eq!(nodes.client(survivor).read_all("t").len(), 2);
    });
}
