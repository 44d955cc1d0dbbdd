//! A cluster that has used authentication opens only with `--no-authentication`.

use std::path::Path;

use super::{ADMIN_TOKEN, expect};
use crate::http::get;
use crate::process::{Node, SPRAWL, command, eventually, run};
use crate::security::SecureNode;

const RECORDED: &str = "recorded that the cluster requires authentication";
const REMOVED: &str = "recorded that the cluster no longer requires authentication";

/// Runs a node without an admin token, and checks that it exits for good.
#[track_caller]
fn assert_refused(data: &Path, flags: &[String]) {
    let mut sprawl = command(SPRAWL);
    sprawl.args(["--http-port=0", "--detailed-exit-codes", "--data-dir"]).arg(data).args(flags);
    let output = run(&mut sprawl);
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(78), "{error}");
    assert!(error.contains("--no-authentication"), "{error}");
}

#[test]
fn secured_node_opens_only_with_the_flag() {
    let SecureNode { node, folder } = SecureNode::start();
    let data = folder.path().join("data");
    eventually("the record", || node.log().contains(RECORDED).then_some(()));
    node.kill();
    assert_refused(&data, &[]);
    assert_refused(&data, &["--check-config".to_owned()]);

    let node = Node::start_with(&data, &["--no-authentication"]);
    eventually("its removal", || node.log().contains(REMOVED).then_some(()));
    assert_eq!(node.stop().code(), Some(0));
    let node = Node::start(&data);
    expect(200, get(&node.address, "/topics"));
    node.kill();

    let node = Node::start_with(&data, &["--admin-token", ADMIN_TOKEN]);
    expect(401, get(&node.address, "/topics"));
    node.kill();
    assert_refused(&data, &[]);
}

mod multi_node {
    use super::*;
    use crate::nodes::Nodes;
    use crate::security::peer::PeerFiles;

    #[test]
    fn empty_node_without_a_token_does_not_serve_a_secured_cluster() {
        let mut nodes = Nodes::new(2);
        let mut flags = PeerFiles::new(nodes.folder.path()).flags("required");
        let mut secured: Vec<&str> = flags.iter().map(String::as_str).collect();
        secured.extend(["--admin-token", ADMIN_TOKEN]);
        nodes.start_bare(0, &secured);
        eventually("the record", || nodes.node(0).log().contains(RECORDED).then_some(()));

        flags.push(format!("--seeds=127.0.0.1:{}", nodes.ports[0]));
        flags.push(format!("--bind-port={}", nodes.ports[1]));
        assert_refused(&nodes.data(1), &flags);
    }
}
