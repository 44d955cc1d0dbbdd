//! Readers notice that their topic was deleted and created again.

use crate::http::{get, request};
use crate::process::Node;

#[test]
fn position_in_a_deleted_topic_is_rejected() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    let publish = || request(at, "POST", "/publish", r#"{"topic":"t","payload":"x"}"#).status;
    let read = |query: &str| get(at, &format!("/topics/t/messages?{query}"));
    assert_eq!([publish(), publish()], [200; 2]);
    let old = format!("offset=2&partition_id={}", read("offset=0").json()["partition_id"]);
    assert_eq!(read(&old).status, 200);

    assert_eq!(request(at, "DELETE", "/topics/t", "").status, 200);
    assert_eq!(publish(), 200);
    for query in ["offset=2", "offset=2&wait=30s"] {
        let refused = read(query);
        assert_eq!(refused.status, 409);
        assert!(refused.json()["detail"].to_string().contains("end_offset is 1"));
    }

    assert_eq!([publish(), publish()], [200; 2]);
    let refused = read(&old);
    assert_eq!(refused.status, 409);
    assert!(refused.json()["detail"].to_string().contains("created again"));
    let new = format!("offset=2&partition_id={}", read("offset=0").json()["partition_id"]);
    assert_eq!(read(&new).json()["next_offset"], 3);
}
