//! Tests of the defaults, of the precedence of sources, and of error messages.

use std::io::Write as _;

use super::*;

pub(super) fn start(arguments: &[&str], variables: &[(&str, &str)]) -> Result<Config, String> {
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

fn file(text: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(text.as_bytes()).expect("file is writable");
    file
}

#[test]
fn no_options_give_single_node_defaults() {
    let config = start(&[], &[]).expect("defaults");
    assert_eq!(config.bind.to_string(), "127.0.0.1:7946");
    assert_eq!(config.http.to_string(), "127.0.0.1:9070");
    assert_eq!(config.advertise, ("127.0.0.1".to_owned(), 7946));
    assert_eq!((config.data_dir, config.name, config.health), (None, None, None));
    assert_eq!((config.body_max_bytes, config.disk_max_bytes), (10 << 20, None));
}

#[test]
fn flags_override_variables_which_override_the_file() {
    let file = file("http_port = 1\nbind_port = 11\nnode_id = 'of-file'\nshards = 3\n");
    let path = file.path().to_str().expect("UTF-8");
    let variables = [("SPRAWL_HTTP_PORT", "2"), ("SPRAWL_BIND_PORT", "12")];
    let flags = ["--config", path, "-httpPort=3"];
    let config = start(&flags, &variables).expect("valid options");
    assert_eq!((config.http.port(), config.bind.port()), (3, 12));
    assert_eq!((config.name.as_deref(), config.shards), (Some("of-file"), 3));
    let variables = [("SPRAWL_CONFIG", path)];
    assert_eq!(start(&[], &variables).expect("the file").http.port(), 1);
}

#[test]
fn memory_limit_must_leave_room_beside_the_fixed_caches() {
    let cache = ["--memory-max-size=256MiB"];
    assert!(start(&cache, &[("SPRAWL_MEMORY_LIMIT", "512MiB")]).is_ok());
    let error = start(&cache, &[("SPRAWL_MEMORY_LIMIT", "511MiB")]).expect_err("too little");
    assert!(error.contains("twice the 256MiB"), "{error}");
    let history = ["--memory-limit=128MiB", "--metrics-history-size=512MiB"];
    let error = start(&history, &[]).expect_err("too little");
    assert!(error.contains("twice the 512MiB"), "{error}");
    let error = start(&["--memory-limit=1MiB"], &[]).expect_err("too little");
    assert!(error.contains("at least 128MiB"), "{error}");
}

#[test]
fn invalid_flags_give_one_line_errors() {
    let cases: [(&[&str], &str); 16] = [
        (&["--http-port", "x"], "flag --http-port: 'x': must be a port number"),
        (&["-httpPort=70000"], "flag --http-port: '70000'"),
        (&["--bind-addr", "nowhere"], "flag --bind-addr: 'nowhere': must be an IP address"),
        (&["--seeds", "a,b"], "invalid seed 'a': write HOST:PORT"),
        (&["--seeds", "a:1,::1:7946"], "invalid seed '::1:7946'"),
        (&["--seeds", "a:0"], "invalid seed 'a:0'"),
        (&["--capacity", "0"], "--capacity: '0': must be a number between 1 and"),
        (&["-s3Bucket=b"], "flag --s3-bucket: requires --storage-type s3"),
        (&["-storageType=s3"], "this storage type requires --s3-bucket"),
        (&["-storageType=tape"], "the storage type is disk, memory, folder or s3"),
        (&["--disk-max-size", "1KiB"], "'1KiB': must be between 64MiB and"),
        (&["--body-max-size", "1TiB"], "'1TiB': must be between 1KiB and 64MiB"),
        (&["--shards", "0"], "--shards: '0': must be a number between 1 and 256"),
        (&["--log-level", "loud"], "must be off, error, warn, info, debug or trace"),
        (&["--nonsense"], "--nonsense"),
        (&["--config", "/nowhere.toml"], "cannot read configuration file /nowhere.toml"),
    ];
    for (arguments, wanted) in cases {
        let output = start(arguments, &[]).expect_err("invalid flag");
        assert!(output.contains(wanted) && !output.contains('\n'), "{arguments:?}: {output:?}");
    }
}

#[test]
fn invalid_files_give_one_line_errors() {
    for (text, wanted) in [
        ("colour = 1", "unknown key 'colour'"),
        ("seeds = 'a'", "configuration file key seeds: 'a'"),
        ("http_port = [1]", "the key 'http_port' must be a string, a number"),
        ("http_port = ", "TOML parse error"),
        ("http_port = 'x'", "configuration file key http_port: 'x'"),
    ] {
        let file = file(text);
        let path = file.path().to_str().expect("UTF-8");
        let output = start(&["--config", path], &[]).expect_err("invalid file");
        assert!(output.contains(wanted) && !output.contains('\n'), "{text}: {output:?}");
    }
}

#[test]
fn cluster_options_parse_from_every_source() {
    let flags = ["-seeds=10.0.0.1:7946, b.example:7,[::1]:8", "--found", "--zone", "a"];
    let config = start(&flags, &[("SPRAWL_CLUSTER_KEY", "s3cr3t")]).expect("valid options");
    let seeds = [("10.0.0.1", 7946), ("b.example", 7), ("::1", 8)];
    assert_eq!(config.seeds, seeds.map(|(host, port)| (host.to_owned(), port)));
    assert!(config.founds && config.zone == "a" && config.capacity == CAPACITY_NORMAL);
    assert!(!format!("{config:?}").contains("s3cr3t"));
    let config = start(&[], &[("SPRAWL_CLUSTER_SEEDS", "a:1")]).expect("a seed");
    assert_eq!(config.seeds.len(), 1);
    let file = file("seeds = ['a:1', 'b:2']");
    let path = file.path().to_str().expect("UTF-8");
    assert_eq!(start(&["--config", path], &[]).expect("a list").seeds.len(), 2);
}

#[test]
fn s3_options_parse_and_the_secret_is_redacted() {
    let flags = ["-storageType=s3", "-s3Bucket=old", "-diskToCloudAge=2h"];
    let keys = [("MINIO_ACCESS_KEY", "me"), ("MINIO_SECRET_KEY", "hush")];
    let variables = [keys[0], keys[1], ("MINIO_ENDPOINT", "127.0.0.1:9000")];
    let config = start(&flags, &variables).expect("valid options");
    let archive = config.archive.as_ref().expect("archive is configured");
    let ObjectStoreConfig::S3(bucket) = &archive.place else { panic!("{archive:?}") };
    assert_eq!(bucket.endpoint.as_deref(), Some("http://127.0.0.1:9000"));
    let secret = bucket.keys.as_ref().map(|keys| keys.secret_key.as_str());
    assert_eq!((secret, archive.options.keep.as_secs()), (Some("hush"), 7_200));
    assert!(!format!("{config:?}").contains("hush"));
    let half = start(&flags, &variables[..1]).expect_err("secret key is missing");
    assert!(half.contains("--s3-secret-key"), "{half}");
    assert!(start(&flags, &[]).is_ok(), "credentials may come from an instance role");
}

#[test]
fn help_and_version_are_printed() {
    let output = start(&["--version"], &[]).expect_err("prints the version");
    assert_eq!(output.trim(), format!("sprawl {}", crate::LONG_VERSION));
    let output = start(&["--help"], &[]).expect_err("prints the help");
    for option in all_options() {
        assert!(output.contains(&format!("--{}", option.flag)), "{}", option.flag);
    }
}

fn with_s3(flags: &[&str], variables: &[(&str, &str)]) -> Result<Config, String> {
    start(&[&["--storage-type=s3", "--s3-bucket=bucket"], flags].concat(), variables)
}

fn endpoint_of(config: Config) -> Option<String> {
    let ObjectStoreConfig::S3(options) = config.archive?.place else { return None };
    options.endpoint
}

#[test]
fn endpoint_without_a_scheme_is_plain_only_on_loopback() {
    let secure = ["s3.example.com", "s3.example.com/a:1", "minio:443", "[2001:db8::1]"];
    let plain = ["localhost:9000", "127.0.0.1:9000", "[::1]"];
    for (scheme, addresses) in [("https", &secure[..]), ("http", &plain)] {
        for address in addresses {
            let config = with_s3(&["--s3-endpoint", address], &[]).expect("valid");
            assert_eq!(endpoint_of(config), Some(format!("{scheme}://{address}")));
        }
    }
    for address in ["minio:9000", "minio", "minio.example.com:9000", "a.b.svc", "10.0.0.9"] {
        let error = with_s3(&["--s3-endpoint", address], &[]).expect_err(address);
        assert!(error.contains("must begin with https://"), "{error}");
        let config = with_s3(&["--s3-endpoint", &format!("http://{address}")], &[]).expect("valid");
        assert!(config.warnings.concat().contains("plain HTTP"), "{address}");
    }
}

#[test]
fn empty_secret_is_an_error_from_every_source() {
    let secrets: Vec<_> = all_options().filter(|one| one.key.must_not_be_empty()).collect();
    for flag in ["admin-token", "cluster-key", "encryption-key-file", "tls-client-ca"] {
        assert!(secrets.iter().any(|option| option.flag == flag), "{flag}");
    }
    for option in secrets {
        for value in ["", " "] {
            let file = file(&format!("{} = '{value}'", option.key_name()));
            for result in [
                with_s3(&[&format!("--{}={value}", option.flag)], &[]),
                with_s3(&[], &[(option.variable, value)]),
                with_s3(&["--config", file.path().to_str().expect("UTF-8")], &[]),
            ] {
                let error = result.expect_err(option.flag);
                assert!(error.contains("must not be empty"), "{}: {error}", option.flag);
            }
        }
    }
    assert!(start(&[], &[("MINIO_SECRET_KEY", "")]).is_ok(), "the node does not use S3");
}

#[test]
fn most_specific_endpoint_variable_wins() {
    let variables = [
        ("AWS_ENDPOINT_URL", "https://a"),
        ("AWS_ENDPOINT_URL_S3", "https://b"),
        ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true"),
        ("MINIO_ENDPOINT", "https://c"),
    ];
    for (count, wanted) in
        (1..).zip([Some("https://a"), Some("https://b"), None, Some("https://c")])
    {
        let config = with_s3(&[], &variables[..count]).expect("valid");
        assert_eq!(endpoint_of(config).as_deref(), wanted);
    }
    assert_eq!(start(&[], &variables[..2]), start(&[], &[]));
}

#[test]
fn unusable_prefix_or_addressing_is_rejected() {
    for (flag, wanted) in [
        ("--s3-prefix=a/../b", "such as team/prod"),
        ("--s3-prefix=s3://bucket/a", "such as team/prod"),
        ("--s3-addressing=host", "auto, path or virtual"),
        ("--s3-addressing=virtual", "not an IP address"),
    ] {
        let error = with_s3(&["--s3-endpoint=[::1]:9000", flag], &[]).expect_err(flag);
        assert!(error.contains(wanted), "{error}");
    }
    let inside = format!("--s3-prefix=a/{}/b", sprawl_core::ids::ClusterId(7));
    assert!(with_s3(&[&inside], &[]).expect_err("nested").contains("cluster ID"));
    assert!(start(&["--s3-prefix=a"], &[]).expect_err("no S3").contains("--storage-type s3"));
}

#[test]
fn service_links_and_empty_variables_leave_the_configuration_unchanged() {
    let file = file("http_port = 1234");
    let flags = ["--config", file.path().to_str().expect("UTF-8")];
    let value = |name: &str| if name.ends_with("_PORT") { "tcp://10.0.0.1:80" } else { "" };
    let options = all_options().filter(|one| !one.key.must_not_be_empty());
    let injected: Vec<_> = options.map(|one| (one.variable, value(one.variable))).collect();
    let config = start(&flags, &injected).expect("valid");
    assert!(config.warnings.concat().contains("SPRAWL_KAFKA_PORT, which is a service link"));
    assert_eq!(Ok(Config { warnings: Vec::new(), ..config }), start(&flags, &[]));
}
