//! Tests of the accepted option syntax, and of warnings about options that have no effect.

use super::environment::unknown_variable;
use super::{CliAction, Config, LogFormat, ObjectStoreConfig, read};

fn start(arguments: &[&str], variables: &[(&str, &str)]) -> Result<Config, String> {
    let variable = |name: &str| {
        let found = variables.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| (*value).to_owned())
    };
    let arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
    match read(arguments, &variable).map_err(|error| error.to_string())? {
        CliAction::Start(config, _) => Ok(*config),
        CliAction::Check(_, text) | CliAction::Print(text) => Err(text),
    }
}

fn start_with_file(content: impl AsRef<[u8]>) -> Result<Config, String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, content).expect("file is writable");
    start(&["--config", file.path().to_str().expect("UTF-8")], &[("HOME", "/home/me")])
}

#[test]
fn file_accepts_common_syntax_variations() {
    let config = start_with_file(
        "\u{feff}memory_max_size = \"1.5GiB\"\r\n\r\nlog_level = \"INFO\"\r\n\
         LOG_FORMAT = 'Json'\r\n\
         data-dir = \"~/sprawl\"\r\nstorageType = 'DISK'\r\nmemory_to_disk_age = '1h30m'\r\n",
    )
    .expect("all values are valid");
    assert_eq!(config.cache_max_bytes, Some(1_610_612_736));
    assert_eq!((config.log_level.as_str(), config.log_format), ("info", LogFormat::Json));
    assert_eq!(config.data_dir, Some("/home/me/sprawl".into()));
    assert_eq!(config.memory_max_age.map(|age| age.as_secs()), Some(5_400));
    assert_eq!(config.warnings, [""; 0]);
}

#[test]
fn file_errors_name_the_cause() {
    for (content, cause) in [
        (&b"\xff\xfez\0o"[..], "line 1 is not UTF-16LE"),
        (b"shards = 1\nzone = 'caf\xe9'", "line 2 is not UTF-8"),
        ("zone = “a”".as_bytes(), "straight quotes"),
        (b"zone = north", "must be in quotes"),
        (b"```toml\nzone = 'a'\n```", "Markdown"),
        (b"[storage]\ntype = 's3'", "'storage' is a section"),
        (b"storage.type = 's3'", "'storage' is a section"),
        (b"http_port = 1\nhttp-port = 2", "'http_port' is given twice"),
        (b"log_levl = 'info'", "valid keys: log_level, "),
        (b"data_dir = '~other/a'", "only ~/ is expanded"),
        (b"data_dir = '$HOME/a'", "only ~/ is expanded"),
    ] {
        let error = start_with_file(content).expect_err(cause);
        assert!(error.contains(cause) && !error.contains('\n'), "{cause}: {error}");
    }
    let error = start(&["--data-dir=~/a"], &[]).expect_err("HOME is not set");
    assert!(error.contains("HOME is not set"), "{error}");
}

#[test]
fn errors_do_not_repeat_secrets() {
    for value in ["hush-4711", "\"hush-4711", "'a' hush-4711", "471147114711471147114711"] {
        let error = start_with_file(format!("\ncluster_key = {value}\n")).expect_err(value);
        assert!(error.contains("line 2, column") && !error.contains("4711"), "{error}");
    }
    let s3 = ["--storage-type=s3", "--s3-bucket=b"];
    for arguments in [
        &["--cluster-key=", "hush-4711"][..],
        &["--cluster-key", "two", "hush-4711"],
        &["--clusterkey=hush-4711"],
        &["--shards", "--cluster-key=hush-4711"],
        &["--seeds", "nats://me:hush-4711@host:1"],
        &[s3[0], s3[1], "--s3-endpoint", "ftp://me:hush-4711@host"],
    ] {
        let error = start(arguments, &[]).expect_err("invalid arguments");
        assert!(!error.contains("4711"), "{arguments:?}: {error}");
    }
}

#[test]
fn a_flag_is_not_taken_as_the_value_of_another() {
    let error = start(&["--data-dir", "--found"], &[]).expect_err("the value is missing");
    assert!(error.contains("--data-dir needs a value"), "{error}");
    let config = start(&["--cluster-key", "-shards!", "--zone=--found"], &[]).expect("two values");
    assert_eq!((config.zone.as_str(), config.founds), ("--found", false));
}

#[test]
fn switches_take_an_optional_value() {
    let founds = |arguments: &[&str], variable| {
        start(arguments, &[("SPRAWL_FOUND", variable)]).expect("a boolean").founds
    };
    assert!(founds(&["--found"], "") && founds(&["-found=true"], "") && founds(&[], "Yes\r"));
    assert!(!founds(&["--found=FALSE"], "true"));
}

#[test]
fn ipv6_addresses_may_be_bracketed() {
    let flags = ["--bind-addr=[::]", "--advertise-addr=[fd00::1]", "--seeds=[fd00::2]:1 b:2"];
    let config = start(&flags, &[]).expect("all are addresses");
    assert_eq!(config.bind.to_string(), "[::]:7946");
    assert_eq!(config.advertise.0, "fd00::1");
    assert_eq!(config.seeds, [("fd00::2".to_owned(), 1), ("b".to_owned(), 2)]);
    let error =
        start(&["--advertise-addr=node.example:7946"], &[]).expect_err("address has a port");
    assert!(error.contains("without a port"), "{error}");
}

#[test]
fn region_falls_back_to_aws_variables() {
    let all = [("MINIO_REGION", "a"), ("AWS_REGION", "b"), ("AWS_DEFAULT_REGION", "c")];
    for (skipped, expected) in ["a", "b", "c", "us-east-1"].into_iter().enumerate() {
        let config = start(&["--storage-type=S3", "--s3-bucket=b"], &all[skipped..]);
        let place = config.expect("a bucket").archive.expect("an archive").place;
        assert!(matches!(&place, ObjectStoreConfig::S3(s3) if s3.region == expected), "{place:?}");
    }
    assert_eq!(start(&[], &all[1..]).expect("no bucket").warnings, [""; 0]);
}

#[test]
fn settings_without_the_intended_effect_get_a_warning() {
    let minio = start(&[], &[("MINIO_ENDPOINT", "host:9000"), ("MINIO_SECRET_KEY", "hush")]);
    let padded = start(&[], &[("SPRAWL_CLUSTER_KEY", "hush\n")]);
    for (config, expected) in [
        (minio, "ignoring MINIO_ENDPOINT, MINIO_SECRET_KEY"),
        (padded, "SPRAWL_CLUSTER_KEY begins or ends with white space"),
        (start_with_file("node_id = 1.10"), "read as a number"),
    ] {
        let warnings = config.expect("a warning is not an error").warnings.join("\n");
        assert!(warnings.contains(expected) && !warnings.contains("hush"), "{warnings}");
    }
}

#[test]
fn unknown_variables_get_a_suggestion() {
    for (name, advice) in [
        ("SPRAWL_SEEDS", "did you mean SPRAWL_CLUSTER_SEEDS?"),
        ("SPRAWL_S3_ENDPOINT", "did you mean MINIO_ENDPOINT?"),
        ("SPRAWL_DATADIR", "did you mean SPRAWL_DATA_DIR?"),
        ("Sprawl_Http_Port", "did you mean SPRAWL_HTTP_PORT?"),
        ("SPRAWL_QQQ", "--help lists"),
    ] {
        let warning = unknown_variable(name, "1").expect(name);
        assert!(warning.contains(name) && warning.contains(advice), "{warning}");
    }
    for name in ["PATH", "SPRAWL_ZONE", "SPRAWL_NODES", "SPRAWL_SERVICE_HOST", "SPRAWL_PORT_1_TCP"]
    {
        assert_eq!(unknown_variable(name, "1"), None, "{name}");
    }
    assert_eq!(unknown_variable("SPRAWL_PORT", "tcp://10.0.0.1:9070"), None);
}

#[test]
fn configured_local_retention_adapts_only_on_request() {
    let adapts = |arguments: &[&str]| {
        let arguments =
            [&["--storage-type=folder", "--archive-folder=objects"], arguments].concat();
        let adaptive = start(&arguments, &[]).expect("valid options").adaptive;
        (adaptive.reads_ahead, adaptive.tiers_by_access)
    };
    assert_eq!(adapts(&[]), (true, true));
    assert_eq!(adapts(&["--adaptive-placement=false"]), (false, false));
    assert_eq!(adapts(&["--disk-to-cloud-age=1h"]), (true, false));
    assert_eq!(adapts(&["--disk-to-cloud-age=1h", "--adaptive-placement"]), (true, true));
}
