//! Invalid requests for tokens, users and roles. The node has none of them.

use super::groups::FieldCase;

const TOKENS: &str = "/auth/tokens";
const TOKEN: &str = "/auth/tokens/{id}";
const ROTATE: &str = "/auth/tokens/{id}/rotate";
const USERS: &str = "/auth/users";
const USER: &str = "/auth/users/{name}";
const ROLES: &str = "/auth/roles";
const ROLE: &str = "/auth/roles/{name}";

/// Invalid names of tokens, users and roles, percent-encoded.
pub(super) const ACCESS_NAMES: [(&str, u16, &str); 4] = [
    ("%FF", 400, "not UTF-8"),
    ("a%0D%0Ab", 422, "a name must have"),
    ("..%2Fa", 422, "a name must have"),
    ("user:a", 422, "a name must have"),
];

pub(super) const AUTH_FIELDS: [FieldCase; 38] = [
    ("POST", "/auth/login", "", r#"{"username":"a"}"#, 400, "missing field `password`"),
    ("POST", "/auth/login", "", r#"{"username":"a","password":1}"#, 400, "must be a JSON string"),
    ("POST", "/auth/login", "", r#"{"username":"a","password":""}"#, 401, "is wrong"),
    ("POST", "/auth/logout", "", "", 409, "no session"),
    ("POST", TOKENS, "", r#"{"name":"a b"}"#, 422, "name: 'a b'"),
    ("POST", TOKENS, "", r#"{"name":"0123456789abcdef"}"#, 422, "form of a token id"),
    ("POST", TOKENS, "", r#"{"name":"a","roles":["x"]}"#, 422, "role 'x' does not exist"),
    ("POST", TOKENS, "", r#"{"name":"a","roles":"admin"}"#, 400, "square brackets"),
    ("POST", TOKENS, "", r#"{"name":"a","expires_in":0}"#, 422, "expires_in: "),
    ("POST", TOKENS, "", r#"{"name":"a","expires_at":"2001-01-01"}"#, 422, "expires_at: "),
    ("POST", TOKENS, "", r#"{"name":"a","description":"\u001b"}"#, 422, "description: "),
    ("GET", TOKEN, "", "", 404, "does not exist"),
    ("DELETE", TOKEN, "", "", 404, "does not exist"),
    ("PATCH", TOKEN, "", "{}", 404, "does not exist"),
    ("PATCH", TOKEN, "", r#"{"expires_at":"soon"}"#, 422, "expires_at: "),
    ("PATCH", TOKEN, "", r#"{"expires_in":1,"expires_at":"2999-01-01"}"#, 422, "together"),
    ("POST", ROTATE, "", "{}", 404, "does not exist"),
    ("POST", ROTATE, "", r#"{"overlap":"366d"}"#, 422, "at most 365 days"),
    ("POST", ROTATE, "", r#"{"expires_at":"soon"}"#, 422, "expires_at: "),
    ("DELETE", "/auth/tokens/{id}/previous-secrets", "", "", 404, "does not exist"),
    ("POST", USERS, "", r#"{"name":"a:b","password":"12345678"}"#, 422, "name: "),
    ("POST", USERS, "", r#"{"name":"a","password":"1234567"}"#, 422, "password: "),
    ("POST", USERS, "", r#"{"name":"a","password":"12345678\n"}"#, 422, "line break"),
    ("GET", USER, "", "", 404, "does not exist"),
    ("DELETE", USER, "", "", 404, "does not exist"),
    ("PATCH", USER, "", "{}", 404, "does not exist"),
    ("POST", ROLES, "", "{}", 422, "name: required"),
    ("POST", ROLES, "", r#"{"name":"admin"}"#, 409, "exists"),
    ("GET", ROLE, "", "", 404, "does not exist"),
    ("DELETE", ROLE, "", "", 404, "does not exist"),
    ("PUT", ROLE, "", r#"{"name":"other"}"#, 422, "keeps its name"),
    ("PUT", ROLE, "", r#"{"cluster":"root"}"#, 422, "cluster: "),
    ("PUT", ROLE, "", r#"{"members":["alice"]}"#, 422, "members: 'alice'"),
    ("PUT", ROLE, "", r#"{"grants":[{"actions":["read"]}]}"#, 422, "grants[0].actions: "),
    ("PUT", ROLE, "", r#"{"grants":[{"actions":["admin"]}]}"#, 422, "needs a pattern"),
    ("PUT", ROLE, "", r#"{"grants":[{"actions":[],"topics":["t"]}]}"#, 422, "one action"),
    ("PUT", ROLE, "", r#"{"grants":[{"actions":["admin"],"topics":["a*"]}]}"#, 422, "'a*'"),
    ("PUT", ROLE, "", r#"{"grants":[{"actions":["admin"],"topics":["_sys.>"]}]}"#, 422, "_sys"),
];
