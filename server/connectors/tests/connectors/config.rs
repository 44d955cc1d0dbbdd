//! Configurations, the allow-list and secrets. Nothing here uses the network.

use serde_json::{Value, json};
use sprawl_connectors::ConnectorKind::{PostgresSink, PostgresSource, S3Sink, WebhookSink};
use sprawl_connectors::{ConfigError, ConnectorConfig, ConnectorKind, Destination, Secrets};

use crate::fixture::Fixture;

/// Parses a valid configuration in which one option is replaced.
fn parse(kind: ConnectorKind, option: &str, value: Value) -> Result<ConnectorConfig, ConfigError> {
    let mut options = match kind {
        WebhookSink => json!({"url": "https://a.test/hook", "signing_secret": "signing"}),
        PostgresSink | PostgresSource => json!({"url": "postgres://app@a.test/db", "table": "t"}),
        S3Sink => json!({
            "endpoint": "https://a.test", "bucket": "lake",
            "access_key_secret": "access", "secret_key_secret": "secret",
        }),
    };
    options[option] = value;
    ConnectorConfig::parse(kind, &options.to_string())
}

#[test]
fn shown_configuration_is_accepted_again() {
    for kind in ConnectorKind::ALL {
        assert_eq!(kind.as_str().parse(), Ok(kind));
        let config = parse(kind, "ca_pem", Value::Null).expect("valid");
        assert_eq!(ConnectorConfig::parse(kind, &config.to_json().to_string()), Ok(config));
    }
}

#[test]
fn invalid_option_is_refused_without_repeating_a_password() {
    let cases = [
        (WebhookSink, "url", json!("https://user:hunter2@a.test/"), "password"),
        (WebhookSink, "url", json!("file:///hunter2"), "http://"),
        (WebhookSink, "signing_secret", json!("../hunter2"), "name of a file"),
        (WebhookSink, "signing_secret", json!("/hunter2"), "name of a file"),
        (WebhookSink, "signing_secret", json!("whsec_hunter2"), "not the signing key"),
        (WebhookSink, "timeout_ms", json!("soon"), "timeout_ms: invalid type"),
        (WebhookSink, "timeout_ms", json!("0"), "timeout_ms is 0"),
        (WebhookSink, "concurrency", json!(65), "from 1 to 64"),
        (PostgresSink, "mode", json!("merge"), "`upsert` or `insert`"),
        (S3Sink, "time_path", json!("../%Y"), "time_path"),
        (S3Sink, "time_path", json!("%Y//%m"), "time_path"),
        (S3Sink, "time_path", json!("%q"), "time_path"),
        (S3Sink, "columns", json!({"a": "decimal(39,2)"}), "38 digits"),
        (S3Sink, "columns", json!({"a": "text"}), "only to format parquet"),
        (S3Sink, "column_prefix", json!("m_"), "only to format parquet"),
        (WebhookSink, "timeout_ms", json!(0), "timeout_ms is 0"),
        (WebhookSink, "max_attempts", json!(1_001), "from 1 to 1000"),
        (WebhookSink, "ca_pem", json!("hunter2"), "PEM certificates"),
        (WebhookSink, "ca_pem", json!("x".repeat(40_000)), "exceeds"),
        (PostgresSink, "password", json!("hunter2"), "unknown field `password`"),
        (PostgresSink, "url", json!("postgres://app:hunter2@a.test/db"), "password_secret"),
        (PostgresSink, "url", json!("postgres://app@a.test/db?password=hunter2"), "sslmode"),
        (PostgresSink, "url", json!("postgres://app@a.test/db?host=b.test"), "sslmode"),
        (PostgresSink, "url", json!("postgres://app@a.test/db?sslmode=maybe"), "sslmode"),
        (PostgresSink, "url", json!("postgres://app@a.test/db?sslmode=verify-ca"), "needs ca_pem"),
        (PostgresSink, "url", json!("postgres://app@a.test/db?sslrootcert=/hunter2"), "a file"),
        (PostgresSink, "url", json!("postgres://app@a.test,*.test/db"), "HOST:PORT"),
        (PostgresSink, "url", json!("postgres://app@%2Fsocket/db"), "HOST:PORT"),
        (PostgresSink, "url", json!("postgres://app%00options@a.test/db"), "form"),
        (PostgresSink, "url", json!("host=a.test password=hunter2"), "form"),
        (PostgresSink, "key_columns", json!([]), "key_columns"),
        (PostgresSink, "key_columns", json!(["a", "a"]), "key_columns"),
        (PostgresSource, "table", json!("t".repeat(64)), "63 bytes"),
        (PostgresSource, "table", Value::Null, "1 to 256 different tables"),
        (PostgresSource, "tables", json!(["u", {"table": "t"}]), "different tables"),
        (PostgresSource, "tables", json!([{"name": "u"}]), "table, schema and topic"),
        (PostgresSource, "columns", json!([]), "at least one column"),
        (PostgresSource, "where", json!(" "), "SQL condition"),
        (PostgresSource, "schema", json!("a\0b"), "control"),
        (S3Sink, "endpoint", json!("https://a.test/path"), "endpoint"),
        (S3Sink, "bucket", json!("b.test/lake"), "bucket"),
        (S3Sink, "bucket", json!("lake--az1--x-s3"), "bucket"),
        (S3Sink, "region", json!("b.test"), "region"),
        (S3Sink, "prefix", json!("../other/"), "prefix"),
    ];
    for (kind, option, value, expected) in cases {
        let error = parse(kind, option, value).expect_err(expected).to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{option}: {error}");
    }
}

#[test]
fn destination_is_one_host_and_one_port() {
    let normal = |text: &str| text.parse::<Destination>().map(|one| one.to_string()).ok();
    assert_eq!(normal("A.Test:80").as_deref(), Some("a.test:80"));
    assert_eq!(normal("[2001:DB8:0::1]:80").as_deref(), Some("[2001:db8::1]:80"));
    for text in ["a.test", ":80", "a.test:0", "*.test:80", "a@b.test:80", "http://a.test:80"] {
        assert_eq!(normal(text), None, "{text}");
    }
}

#[tokio::test]
async fn allow_list_needs_the_exact_host_and_port() {
    let fixture = Fixture::new(&["a.test:443"]);
    let urls = [
        ("https://A.test/", true),
        ("http://a.test:443/", true),
        ("http://a.test/", false),
        ("https://b.a.test/", false),
        ("https://a.test.b.test/", false),
        ("https://b.test/#@a.test", false),
        ("https://b.test\\@a.test/", false),
    ];
    for (url, is_allowed) in urls {
        let config = parse(WebhookSink, "url", json!(url)).expect("valid");
        assert_eq!(fixture.environment.check(&config).await.is_ok(), is_allowed, "{url}");
    }
}

#[tokio::test]
async fn unusable_secret_is_reported_by_its_name() {
    let mut fixture = Fixture::new(&["a.test:443"]);
    fixture.set_secret("empty", "\n");
    fixture.set_secret("large", &"hunter2".repeat(10_000));
    fixture.set_secret("malformed", "whsec_hunter2!");
    for name in ["absent", "empty", "large", "malformed"] {
        let config = parse(WebhookSink, "signing_secret", json!(name)).expect("valid");
        let error = fixture.environment.check(&config).await.expect_err(name).to_string();
        assert!(error.contains(name) && !error.contains("hunter2"), "{error}");
    }
    fixture.environment.secrets = Secrets::default();
    let config = parse(S3Sink, "prefix", json!("")).expect("valid");
    let error = fixture.environment.check(&config).await.expect_err("no directory");
    assert!(error.to_string().contains("--connector-secrets-dir"), "{error}");
}

#[test]
fn s3_destination_follows_the_addressing_and_defaults_to_https() {
    for (option, value, wanted) in [
        ("addressing", "virtual", "lake.a.test:443"),
        ("addressing", "path", "a.test:443"),
        ("endpoint", "b.test", "b.test:443"),
    ] {
        let config = parse(ConnectorKind::S3Sink, option, json!(value)).expect("valid");
        assert_eq!(config.destination().to_string(), wanted);
        assert_eq!(
            ConnectorConfig::parse(config.kind(), &config.to_json().to_string()),
            Ok(config)
        );
    }
}

#[test]
fn numbers_and_booleans_may_be_written_as_text() {
    for (kind, option, text, stored) in [
        (WebhookSink, "timeout_ms", "500", json!(500)),
        (WebhookSink, "concurrency", "8", json!(8)),
        (PostgresSource, "snapshot", "false", json!(false)),
        (PostgresSink, "table", "2026", json!("2026")),
    ] {
        assert_eq!(parse(kind, option, json!(text)).expect("valid").to_json()[option], stored);
    }
    let whole = parse(WebhookSink, "concurrency", json!(4.0)).expect("valid");
    assert_eq!(whole.to_json()["concurrency"], 4);
}

#[test]
fn edit_replaces_and_resets_options_but_never_renames_objects_in_place() {
    let old = parse(S3Sink, "region", json!("eu-west-1")).expect("valid");
    assert_eq!(old.edited(r#"{"region":null,"prefix":"a"}"#), parse(S3Sink, "prefix", json!("a")));
    for refused in [r#"{"format":"parquet"}"#, r#"{"bucket":null}"#, r#"{"other":1}"#, "[]"] {
        assert!(old.edited(refused).is_err(), "{refused}");
    }
    let moved = old.edited(r#"{"format":"parquet","prefix":"new/"}"#).expect("valid");
    assert_eq!(moved.to_json()["format"], "parquet");
}

#[test]
fn change_data_options_are_stored_only_if_set() {
    for (option, value) in [
        ("slot", json!("shop")),
        ("columns", json!(["id"])),
        ("exclude_columns", json!(["email"])),
        ("where", json!("id > 0")),
        ("full_row", json!(true)),
        ("insert_only", json!(true)),
        ("tables", json!([{"table": "u", "exclude_columns": ["email"]}])),
    ] {
        let config = parse(PostgresSource, option, value.clone()).expect("valid");
        assert_eq!(config.to_json()[option], value);
    }
    let unset = parse(PostgresSource, "insert_only", json!(false)).expect("valid");
    assert_eq!(unset.to_json().get("insert_only"), None);
}

#[test]
fn choice_of_columns_that_cannot_be_honoured_is_refused() {
    let config = parse(PostgresSource, "exclude_columns", json!(["email"])).expect("valid");
    for (changes, expected) in [
        (json!({"columns": ["id"]}), "either columns or exclude_columns"),
        (json!({"publication": "ours"}), "never changes a given publication"),
        (json!({"full_row": true}), "needs all columns"),
        (json!({"table": null, "tables": ["u"]}), "into each entry"),
        (json!({"tables": ["u"]}), "into each entry"),
        (json!({"insert_only": true}), "cannot change"),
    ] {
        let error = config.edited(&changes.to_string()).expect_err(expected).to_string();
        assert!(error.contains(expected), "{changes}: {error}");
    }
}

#[test]
fn new_parquet_sink_gets_portable_column_names_and_an_existing_one_keeps_its_own() {
    let stored = parse(S3Sink, "format", json!("parquet")).expect("valid");
    let prefix = |config: &ConnectorConfig| config.to_json()["column_prefix"].clone();
    let edit = |old: &ConnectorConfig, changes: &str| {
        old.edited(changes).and_then(|new| new.with_column_prefix(Some(old))).expect("valid")
    };
    let new = stored.clone().with_column_prefix(None).expect("valid");
    assert_eq!(prefix(&new), "sprawl_");
    assert_eq!(prefix(&edit(&new, r#"{"column_prefix":null}"#)), "sprawl_");
    assert_eq!(stored.clone().with_column_prefix(Some(&stored)), Ok(stored.clone()));
    assert!(prefix(&edit(&stored, r#"{"flush_interval_ms":1}"#)).is_null());

    let lines = edit(&new, r#"{"format":"ndjson","prefix":"lines/"}"#);
    assert!(prefix(&lines).is_null());
    assert_eq!(prefix(&edit(&lines, r#"{"format":"parquet","prefix":"files/"}"#)), "sprawl_");
}
