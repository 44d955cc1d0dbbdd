//! Tests against an S3 service: the one at `MINIO_ENDPOINT`, or a local moto server. Covers
//! conformance, archiving, credentials and a missing bucket.

use std::process::Stdio;

use serde_json::json;
use sprawl_io::archive::objects::{S3Keys, S3Options};
use sprawl_io::archive::s3::S3;
use sprawl_io::testing::object_store;

use crate::http::{Connection, get};
use crate::process::{Node, Process, SPRAWL, command, eventually, reserve_port, run, spawn};
use crate::tiering::{FAST_TIERING, check_archiving_across_kills, check_restore, publish};

const BUCKET: &str = "sprawl-test";

/// An S3 service with a test bucket.
struct S3Service {
    endpoint: String,
    access_key: String,
    secret_key: String,
    _moto: Option<Process>,
}

impl S3Service {
    /// Returns the configured service or starts one.
    fn find() -> Self {
        let given = |name: &str| Some(std::env::var_os(name)?.into_string().expect("UTF-8"));
        if let Some(endpoint) = given("MINIO_ENDPOINT") {
            let key = |name| given(name).unwrap_or_default();
            let access_key = key("MINIO_ACCESS_KEY");
            let secret_key = key("MINIO_SECRET_KEY");
            return Self { endpoint, access_key, secret_key, _moto: None };
        }
        Self::start_moto()
    }

    fn start_moto() -> Self {
        let found = run(command("python3").args(["-c", "import moto"]));
        assert!(found.status.success(), "python3 lacks the package moto: {found:?}");
        let port = reserve_port();
        let mut command = command("python3");
        command.args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &port]);
        let moto = spawn(command.stdout(Stdio::null()).stderr(Stdio::null()));
        let address = format!("127.0.0.1:{port}");
        eventually("a bucket", || {
            let mut connection = Connection::open(&address).ok()?;
            let reply = connection.send("PUT", &format!("/{BUCKET}"), b"").ok()?;
            (reply.status == 200).then_some(())
        });
        let access_key = "somebody".to_owned();
        let secret_key = "secret".to_owned();
        Self { endpoint: format!("http://{address}"), access_key, secret_key, _moto: Some(moto) }
    }

    fn options(&self) -> S3Options {
        S3Options {
            bucket: BUCKET.to_owned(),
            endpoint: Some(self.endpoint.clone()),
            region: "us-east-1".to_owned(),
            keys: Some(S3Keys {
                access_key: self.access_key.clone(),
                secret_key: self.secret_key.clone(),
            }),
        }
    }

    /// Turns moto's credential checks off or on.
    fn accept_any_key(&self, accept: bool) {
        let address = self.endpoint.trim_start_matches("http://");
        let mut connection = Connection::open(address).expect("connect to the node");
        // The number of requests that moto accepts without authentication.
        let count: &[u8] = if accept { b"inf" } else { b"0" };
        let reply = connection.send("POST", "/moto-api/reset-auth", count).expect("get a response");
        assert_eq!(reply.status, 200, "{}", reply.head);
    }

    /// Returns the flags that make a node archive to `bucket`.
    fn flags<'a>(&'a self, bucket: &'a str) -> Vec<&'a str> {
        let keys = ["--s3-access-key", &self.access_key, "--s3-secret-key", &self.secret_key];
        [&self.flags_without_keys(bucket)[..], &keys].concat()
    }

    /// Like `flags`, without credentials.
    fn flags_without_keys<'a>(&'a self, bucket: &'a str) -> Vec<&'a str> {
        let store = ["--storage-type", "s3", "--s3-bucket", bucket, "--s3-endpoint"];
        [&store[..], &[&self.endpoint], &FAST_TIERING].concat()
    }
}

/// Needs Python with the package `moto`.
mod interop {
    use super::*;

    #[test]
    fn credentials_are_read_from_the_environment() {
        let service = S3Service::find();
        let folder = tempfile::tempdir().expect("create temp dir");
        let mut starting = command(SPRAWL);
        starting.args(["--http-port", "0", "--data-dir"]).arg(folder.path().join("data"));
        starting.args(service.flags_without_keys(BUCKET));
        starting.env("AWS_ACCESS_KEY_ID", &service.access_key);
        starting.env("AWS_SECRET_ACCESS_KEY", &service.secret_key);
        let node = Node::spawn(starting, folder.path().join("log"));
        publish(&node.address, 0..200);
        eventually("all messages are archived", || {
            let stats = get(&node.address, "/store").json();
            (stats["cloud"]["message_count"] == json!(200)).then_some(())
        });
    }

    #[test]
    fn rejected_credentials_are_reported_and_do_not_block_publishes() {
        let service = S3Service::start_moto();
        service.accept_any_key(false);
        let folder = tempfile::tempdir().expect("create temp dir");
        let node = Node::start_with(folder.path(), &service.flags(BUCKET));
        publish(&node.address, 0..200);
        let report = eventually("an archive problem is reported", || {
            let stats = get(&node.address, "/store").json();
            (stats["archive"]["problems"] != json!([])).then(|| stats.to_string())
        });
        assert!(report.contains("InvalidAccessKeyId"), "{report}");
        service.accept_any_key(true);
        eventually("all messages are archived", || {
            let stats = get(&node.address, "/store").json();
            (stats["cloud"]["message_count"] == json!(200)).then_some(())
        });
    }

    mod multi_node {
        use super::*;

        #[test]
        fn s3_passes_conformance_tests_and_restores_a_cluster() {
            let service = S3Service::find();
            let runtime = tokio::runtime::Runtime::new().expect("a runtime");
            let store = runtime.block_on(S3::open(
                service.options(),
                Default::default(),
                &Default::default(),
            ));
            runtime.block_on(object_store::check(&store, &format!("test-{}/", std::process::id())));
            let folder = tempfile::tempdir().expect("create temp dir");
            let [outer, inner] =
                ["", "/1"].map(|end| format!("--s3-prefix=run={}{end}", std::process::id()));
            let [outer, inner] =
                [&outer, &inner].map(|prefix| [service.flags(BUCKET), vec![prefix]].concat());
            check_restore(folder.path(), &inner);
            // Under the enclosing prefix, the node finds neither its store nor the other archives.
            let moved = Node::start_with(&folder.path().join("data"), &outer);
            assert_eq!(get(&moved.address, "/store/archives").json()["archives"], json!([]));
            eventually("the changed prefix is reported", || {
                get(&moved.address, "/health")
                    .json()
                    .to_string()
                    .contains("same store and prefix")
                    .then_some(())
            });
            // A missing bucket is reported, and publishes still succeed.
            let node = Node::start_with(&folder.path().join("third"), &service.flags("not-there"));
            publish(&node.address, 0..200);
            let report = eventually("an archive problem is reported", || {
                let stats = get(&node.address, "/store").json();
                (stats["archive"]["problems"] != json!([])).then(|| stats.to_string())
            });
            assert!(report.contains("NoSuchBucket"), "{report}");
        }

        #[test]
        fn cluster_archives_to_s3_across_kills() {
            let service = S3Service::find();
            check_archiving_across_kills(&service.flags(BUCKET));
        }
    }
}
