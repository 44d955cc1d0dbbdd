//! Invalid requests for backups. The node has no object store, and no case names a usable location.

use super::groups::FieldCase;

const RESTORE: &str = "/backups/{name}/restore";
const SCHEDULE: &str = "/backup-schedules/{name}";
const LETTERS: &str = "lower-case letters, digits and dashes";

/// Invalid names of backups and schedules, percent-encoded.
pub(super) const BACKUP_NAMES: [(&str, u16, &str); 4] = [
    ("%FF", 400, "not UTF-8"),
    ("%00", 422, LETTERS),
    ("..%2F..%2Fetc", 422, LETTERS),
    ("Monday", 422, LETTERS),
];

pub(super) const BACKUP_FIELDS: [FieldCase; 9] = [
    ("POST", "/backups", "", r#"{"name":"a/b"}"#, 422, LETTERS),
    ("POST", "/backups", "", r#"{"location":"relative"}"#, 422, "location: must be s3://"),
    ("POST", "/backups", "", "{}", 409, "no object store"),
    ("GET", "/backups", "?location=s3://UP", "", 422, "location: must be s3://"),
    ("POST", RESTORE, "", r#"{"topics":[{"topic":"t","as":"_t"}]}"#, 422, "reserved"),
    ("POST", RESTORE, "", r#"{"topics":[{"topic":"t"},{"topic":"t"}]}"#, 422, "given twice"),
    ("PUT", SCHEDULE, "", r#"{"every":"1ms"}"#, 422, "every: must be between"),
    ("PUT", SCHEDULE, "", r#"{"every":"1h","keep":0}"#, 422, "keep: must be between"),
    ("DELETE", SCHEDULE, "", "", 404, "there is no schedule"),
];
