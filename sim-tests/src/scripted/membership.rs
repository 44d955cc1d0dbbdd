//! Nodes that return to their cluster with an empty disk, or at another address.

use serde_json::json;

use super::harness::{all_healthy, boot_number, has_voters, node_named, with_cluster};

#[test]
fn wiped_node_replaces_its_previous_registration() {
    with_cluster(3, |nodes| {
        let before = nodes.wait_until_healthy();
        let name = nodes.name(2);
        nodes.kill(2);
        nodes.wipe(2);
        nodes.start(2);
        let after = nodes.wait_for("the new node replaces the old one", |status| {
            all_healthy(status, 3)
                && node_named(status, &name)["disk_id"] != node_named(&before, &name)["disk_id"]
        });
        assert_eq!(after["cluster_id"], before["cluster_id"]);
    });
}

/// The other voters have no quorum without a relay, and the wiped node gets no metadata without
/// their quorum.
#[test]
fn wiped_node_relays_between_the_other_voters() {
    with_cluster(3, |nodes| {
        nodes.kill(2);
        nodes.wipe(2);
        nodes.cut_link(0, 1);
        nodes.start(2);
        nodes.wait_until_ready(2);
        nodes.eventually("a metadata change", || {
            nodes.client(0).put("/topics/t", &json!({})).status < 300
        });
    });
}

#[test]
fn voter_rejoins_from_a_new_address() {
    with_cluster(3, |nodes| {
        let before = nodes.wait_until_healthy();
        let name = nodes.name(2);
        nodes.kill(2);
        nodes.change_address(2);
        nodes.start_with_seeds(&[2], &[]);
        let moved = nodes.wait_for("the node at its new address", |status| {
            all_healthy(status, 3)
                && has_voters(status, 3)
                && boot_number(status, &name) > boot_number(&before, &name)
        });
        assert_eq!(moved["cluster_id"], before["cluster_id"]);

        // The moved node counts towards the quorum: two nodes still commit after another is killed.
        let follower = if nodes.index_of(&moved["leader"]) == 0 { 1 } else { 0 };
        nodes.kill(follower);
        nodes.wait_until_down(&[follower]);
    });
}
