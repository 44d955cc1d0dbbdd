//! Invalid requests of consumer groups and offsets. The node has topic `t` and subscription `s`.

/// Method, path template, query string, body, expected status and expected detail.
pub(super) type FieldCase =
    (&'static str, &'static str, &'static str, &'static str, u16, &'static str);

pub(super) const JOIN: [(&str, u16, &str); 10] = [
    (r#"{"group":"g"}"#, 404, "consumer group 'g' does not exist"),
    (r#"{"group":"s","topics":["t"]}"#, 409, "is a subscription"),
    (r#"{"group":"g~0000000000000001","topics":["t"]}"#, 422, "group: a name"),
    (r#"{"id":"g~0000000000000001","topics":["t"]}"#, 422, "id: a name"),
    (r#"{"group":"g","topics":[]}"#, 422, "topics: "),
    (r#"{"group":"g","topics":["t"],"instance_id":"a b"}"#, 422, "instance_id: "),
    (r#"{"group":"g","topics":["t"],"instance_id":"a","id":"b"}"#, 422, "alias"),
    (r#"{"group":"g","topics":["t"],"session_timeout":"2h"}"#, 422, "session_timeout: "),
    (r#"{"group":"g","topics":["t"],"from":101}"#, 422, "beyond the end"),
    (r#"{"topics":["t"],"session_timeout":"5s"}"#, 422, "group: required"),
];

pub(super) const CREATE_GROUP: [(&str, u16, &str); 7] = [
    (r#"{"id":"g"}"#, 422, "topics: "),
    (r#"{"id":"s","topics":["t"]}"#, 409, "is a subscription"),
    (r#"{"id":"g~0000000000000001","topics":["t"]}"#, 422, "id: a name"),
    (r#"{"id":"g","topics":["_sys.>"]}"#, 422, "reserved for the system"),
    (r#"{"id":"g","topics":["t"],"session_timeout":0}"#, 422, "session_timeout: "),
    (r#"{"id":"g","topics":["t"],"metadata":{"a":1}}"#, 400, "metadata"),
    (r#"{"id":"g","topics":["t"],"ack_wait":0}"#, 422, "ack_wait: "),
];

pub(super) const COMMIT: [(&str, u16, &str); 9] = [
    (r#"{"topic":"t","group_id":"s","partition":0}"#, 400, "missing field `offset`"),
    (r#"{"topic":"t","group_id":"s","partition":0,"offset":-1}"#, 400, "offset: "),
    (r#"{"topic":"t","group_id":"s","partition":0,"offset":101}"#, 422, "beyond the end"),
    (r#"{"topic":"t","group_id":"s","partition":4294967296,"offset":0}"#, 422, "partition: "),
    (r#"{"topic":"t","group_id":"s","partition":1,"offset":0}"#, 404, "no partition 1"),
    (r#"{"topic":"u","group_id":"s","partition":0,"offset":0}"#, 404, "topic 'u'"),
    (r#"{"topic":"t","group_id":"g","partition":0,"offset":0}"#, 404, "group 'g'"),
    (r#"{"topic":"t","group_id":"s","partition":0,"offset":0,"generation":1}"#, 409, "no members"),
    (r#"{"topic":"t","group_id":"s","partition":0,"offset":0,"member_id":"~"}"#, 422, "member_id"),
];

pub(super) const RESET: [(&str, u16, &str); 12] = [
    ("{}", 422, "exactly one of"),
    (r#"{"to":"earliest","offset":0}"#, 422, "exactly one of"),
    (r#"{"to":"soon"}"#, 422, "to: must be"),
    (r#"{"to":101}"#, 422, "to: offset 101 is beyond the end"),
    (r#"{"to":1767225600}"#, 422, "a time is written as RFC 3339"),
    (r#"{"offset":101}"#, 422, "offset: offset 101 is beyond the end"),
    (r#"{"time":"2999-01-01T00:00:00Z"}"#, 422, "time: 2999-01-01"),
    (r#"{"to":"2999-01-01T00:00:00Z"}"#, 422, "in the future"),
    (r#"{"time":"now"}"#, 422, "time: "),
    (r#"{"offset":18446744073709551615}"#, 422, "offset: "),
    (r#"{"to":0,"partition":1}"#, 404, "partition 1"),
    (r#"{"to":0,"topic":"a b"}"#, 422, "topic: "),
];

pub(super) const GROUP_FIELDS: [FieldCase; 9] = [
    ("GET", "/offsets", "?partition=x", "", 400, "partition: "),
    ("GET", "/offsets", "?topic=a..b", "", 422, "topic: "),
    ("GET", "/offsets", "?group_id=g", "", 404, "group 'g'"),
    ("PUT", "/offsets/{topic}/{group}", "", r#"{"to":0,"topic":"u"}"#, 422, "differs"),
    ("GET", "/consumer-groups/{id}", "", "", 404, "does not exist"),
    ("DELETE", "/consumer-groups/{id}", "", "", 404, "does not exist"),
    ("PUT", "/consumer-groups/{id}", "", "{}", 404, "does not exist"),
    ("PUT", "/consumer-groups/{id}", "", r#"{"id":"g"}"#, 422, "keeps its id"),
    ("POST", "/subscriptions/{id}/heartbeat", "", "", 409, "not a member"),
];
