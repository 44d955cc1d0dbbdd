//! Invalid bodies of an atomic append, with their status and detail.

pub(super) const APPEND_PATH: &str = "/topics/{topic}/partitions/{partition}/append";

pub(super) const APPEND: [(&str, u16, &str); 24] = [
    (r#"{}"#, 400, "missing field `messages`"),
    (r#"{"messages":[]}"#, 422, "at least one message"),
    (r#"{"messages":7}"#, 400, "messages"),
    (r#"{"messages":[{},[]]}"#, 400, "messages[1]: "),
    (r#"{"messages":[{"expiry":1}]}"#, 400, "field 'expiry'"),
    (r#"{"messages":[{"ttl":"soon"}]}"#, 400, "ttl: "),
    (r#"{"messages":[{},{"ttl":1,"delay":2}]}"#, 422, "messages[1]: the delay exceeds"),
    (r#"{"messages":[{"priority":10}]}"#, 422, "between 0 and 9"),
    (r#"{"messages":[{"deliver_at":"now"}]}"#, 422, "deliver_at: "),
    (r#"{"messages":[{"id":""}]}"#, 422, "id: a message id"),
    (r#"{"messages":[{"id":1},{"id":1}]}"#, 422, "occurs twice"),
    (r#"{"messages":[{"id":"m-0"},{}]}"#, 409, "already stored"),
    (r#"{"messages":[{"key":"","key_base64":""}]}"#, 422, "used together"),
    (r#"{"messages":[{"key_base64":"!"}]}"#, 422, "key_base64: "),
    (r#"{"messages":[{"payload":"","payload_base64":""}]}"#, 422, "used together"),
    (r#"{"messages":[{"headers":{},"header_list":[]}]}"#, 422, "used together"),
    (r#"{"messages":[{"header_list":[{}]}]}"#, 400, "header_list[0]: "),
    (r#"{"messages":[{"create_time":"now"}]}"#, 400, "create_time: "),
    (r#"{"messages":[{"create_time":"9999-12-31T23:00-02:00"}]}"#, 422, "year"),
    (r#"{"messages":[{}],"expected_offset":0}"#, 409, "expected offset 0"),
    (r#"{"messages":[{}],"writer":{"id":"w"}}"#, 400, "missing field `epoch`"),
    (r#"{"messages":[{}],"writer":{"id":"_w","epoch":0,"sequence":0}}"#, 422, "reserved"),
    (r#"{"messages":[{}],"writer":{"id":"a b","epoch":0,"sequence":0}}"#, 422, "a name"),
    (r#"{"messages":[{}],"writer":{"id":"w","epoch":0,"sequence":1}}"#, 409, "not know"),
];
