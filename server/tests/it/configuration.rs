//! Startup with flags, variables and files, and one-line errors for an invalid configuration.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::http::{Reply, get, request};
use crate::process::{
    Node, SPRAWL, SPRAWLCTL, Signal, command, eventually, reserve_port, run, signal,
};

/// Runs a node that must fail to start, and returns its one-line error.
#[track_caller]
fn startup_error(arguments: &[&str], variables: &[(&str, &str)]) -> String {
    let folder = tempfile::tempdir().expect("create temp dir");
    let output = run(command(SPRAWL)
        .args(arguments)
        .envs(variables.iter().copied())
        .current_dir(folder.path()));
    let message = String::from_utf8(output.stderr).expect("valid text");
    assert_eq!(output.status.code(), Some(1), "{arguments:?}: {message}");
    assert_eq!(message.trim_end().lines().count(), 1, "{arguments:?}: {message:?}");
    assert!(output.stdout.is_empty(), "{arguments:?}");
    assert!(message.starts_with("sprawl: "), "{arguments:?}: {message}");
    message
}

#[test]
fn flags_override_variables_which_override_the_file() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let file = folder.path().join("node.toml");
    let of_file = reserve_port();
    let of_flag = reserve_port();
    fs::write(&file, format!("node_id = 'of-file'\nbind_port = {of_file}\nhttp_port = 0\n"))
        .expect("write the file");
    let start = |name: &str, flags: &[&str], variables: &[(&str, &str)]| {
        let mut starting = command(SPRAWL);
        starting.arg("--data-dir").arg(folder.path().join(name)).args(flags);
        starting
            .env_remove("SPRAWL_BIND_PORT")
            .arg("--config")
            .arg(&file)
            .envs(variables.iter().copied());
        let node = Node::spawn(starting, folder.path().join(format!("{name}.log")));
        let status = get(&node.address, "/status").json();
        let text = |field: &str| status[field].as_str().expect("valid text").to_owned();
        (text("node_id"), text("address"))
    };
    let text = |name: &str, port: &str| (name.to_owned(), format!("127.0.0.1:{port}"));
    let variable = [("SPRAWL_NODE_ID", "of-variable")];
    assert_eq!(start("a", &[], &[]), text("of-file", &of_file));
    assert_eq!(start("b", &[], &variable), text("of-variable", &of_file));
    let flags = ["-nodeId=of-flag", "-bindPort", &of_flag];
    assert_eq!(start("c", &flags, &variable), text("of-flag", &of_flag));
}

#[test]
fn default_nodes_share_a_working_directory_and_keep_their_names() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let start = |port: &str| {
        let mut starting = command(SPRAWL);
        starting.args(["--http-port", "0", "--bind-port", port]).current_dir(folder.path());
        Node::spawn(starting, folder.path().join(format!("{port}.log")))
    };
    let [first, second, third] = [(); 3].map(|()| reserve_port());
    let one = start(&first);
    let two = start(&second);
    let name = format!("127.0.0.1:{first}");
    let data = format!("data/node-{first}");
    assert_ne!(one.address, two.address);
    let expected = format!(
        "sprawl {}: node {name} at {name}, HTTP on http://{}, data in {data}\n",
        env!("CARGO_PKG_VERSION"),
        one.address
    );
    assert_eq!(one.line, expected);
    assert!(folder.path().join(format!("data/node-{second}/identity")).exists());
    drop((one, two));
    let mut moved = command(SPRAWL);
    moved.args(["--http-port", "0", "--bind-port", &third, "--data-dir", &data]);
    let moved = Node::spawn(
        {
            moved.current_dir(folder.path());
            moved
        },
        folder.path().join("moved.log"),
    );
    let status = get(&moved.address, "/status").json();
    assert_eq!((&status["node_id"], &status["boot"]), (&name.into(), &2.into()));
}

#[test]
fn health_port_responds_during_shutdown() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start_with(&folder.path().join("data"), &["--health-port", "0"]);
    let health = node.listener("health").expect("a health port").to_owned();
    let report = get(&health, "/health").json();
    // The node rightly warns if the machine's own disk is nearly full.
    let findings = &report["findings"];
    let is_host = findings[0]["code"] == "disk_nearly_full" && findings[1].is_null();
    assert_eq!(report["status"], if is_host { "warning" } else { "ok" }, "{report}");
    assert_eq!(get(&health, "/health/ready").status, 200);
    let detail = |reply: &Reply| reply.json()["detail"].to_string();
    let other = get(&health, "/topics");
    assert!(
        other.status == 404 && detail(&other).contains("not served on the health port"),
        "{other:?}"
    );
    // Shutdown waits for a started request. The `100 Continue` shows that this one has started.
    let mut client = TcpStream::connect(&node.address).expect("connect to the node");
    let body = br#"{"topic":"t","payload":"x"}"#;
    let head = "POST /publish HTTP/1.1\r\nhost: localhost\r\n\
        expect: 100-continue\r\ncontent-length: ";
    write!(client, "{head}{}\r\n\r\n", body.len()).expect("write to the socket");
    let mut interim = [0; 25];
    client.read_exact(&mut interim).expect("get a response");
    assert!(interim.starts_with(b"HTTP/1.1 100"), "{interim:?}");
    signal(node.pid(), Signal::TERM);
    let message = eventually("a node that is not ready any more", || {
        let ready = get(&health, "/health/ready");
        (ready.status == 503).then(|| detail(&ready))
    });
    assert!(message.contains("the node is shutting down"), "{message}");
    client.write_all(body).expect("write to the socket");
    assert_eq!(node.wait_for_exit().code(), Some(0));
}

#[test]
fn in_memory_node_leaves_no_data() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let port = reserve_port();
    let start = || {
        let mut command = command(SPRAWL);
        command.args(["-storageType=memory", "-memoryToDiskAge=10s", "--http-port", "0"]);
        command.args(["--bind-port", &port]).current_dir(folder.path());
        Node::spawn(command, folder.path().join("log"))
    };
    let node = start();
    let (_, data_dir) =
        node.line.trim().split_once("data in ").expect("the startup line has the data directory");
    let data_dir = std::path::PathBuf::from(data_dir);
    request(&node.address, "POST", "/publish", r#"{"topic":"t","payload":"x"}"#);
    assert_eq!(get(&node.address, "/store").json()["storage_type"], "memory");
    assert_eq!(get(&node.address, "/health").json()["status"], "warning");
    assert!(data_dir.starts_with("/dev/shm") && data_dir.exists());
    node.kill();
    let node = start();
    assert_eq!(
        get(&node.address, "/topics").json()["count"],
        0,
        "the killed node's data is removed"
    );
    // No node may depend on an in-memory node, so a joining node gets a cluster key mismatch.
    let mut joiner = command(SPRAWL);
    joiner.args(["--http-port", "0", "--seeds", &format!("127.0.0.1:{port}")]);
    joiner.arg("--data-dir").arg(folder.path().join("joiner"));
    let joiner = Node::launch(joiner, folder.path().join("joiner.log"));
    eventually("a node that is refused", || {
        joiner.log().contains("the cluster keys differ").then_some(())
    });
    drop(joiner);
    assert_eq!(node.stop().code(), Some(0));
    assert!(!data_dir.exists(), "{data_dir:?} was not removed");
}

#[test]
fn invalid_options_fail_startup_with_one_line() {
    let foreign = "requires --storage-type s3";
    assert!(startup_error(&["-s3Bucket=b"], &[]).contains(foreign));
    assert!(startup_error(&[], &[("SPRAWL_STORAGE_S3_BUCKET", "x")]).contains(foreign));
    assert!(
        startup_error(&["-storageType=s3"], &[]).contains("this storage type requires --s3-bucket")
    );
    assert!(startup_error(&["-storageType=tape"], &[]).contains("disk, memory, folder or s3"));
    assert!(
        startup_error(&["-storageType=memory", "--seeds=a:1"], &[]).contains("runs a single node")
    );
    assert!(startup_error(&["--seeds=a"], &[]).contains("invalid seed 'a'"));
    assert!(startup_error(&["--colour=red"], &[]).contains("--colour"));
    assert!(startup_error(&[], &[("SPRAWL_HTTP_PORT", "x")]).contains("SPRAWL_HTTP_PORT: 'x'"));
}

#[test]
fn variables_shared_with_other_programs_do_not_fail_startup() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let mut starting = command(SPRAWL);
    starting.args(["--http-port", "0", "--data-dir"]).arg(folder.path().join("data"));
    starting.env("MINIO_ENDPOINT", format!("http://127.0.0.1:{}", reserve_port()));
    let node = Node::spawn(starting, folder.path().join("log"));
    assert_eq!(get(&node.address, "/store").json()["storage_type"], "disk");
}

#[test]
fn node_without_s3_credentials_warns_and_serves() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let mut starting = command(SPRAWL);
    starting.args(["-storageType=s3", "-s3Bucket=b", "--http-port", "0", "--data-dir"]);
    starting.arg(folder.path().join("data"));
    starting.envs([("AWS_EC2_METADATA_DISABLED", "true"), ("HOME", "/nowhere")]);
    let node = Node::spawn(starting, folder.path().join("log"));
    assert!(
        node.log().contains("no credentials for the bucket: set --s3-access-key"),
        "{}",
        node.log()
    );
    let response = request(&node.address, "POST", "/publish", r#"{"topic":"t","payload":"x"}"#);
    assert_eq!(response.status, 200);
}

#[test]
fn cluster_member_starts_with_an_unresolvable_seed() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    assert_eq!(Node::start(&data).stop().code(), Some(0));
    let node = Node::start_with(&data, &["--seeds", "nowhere.invalid:1"]);
    // Seeds are resolved in the background, so the node may be ready first.
    eventually("a warning about the seed", || {
        node.log().contains("nowhere.invalid:1").then_some(())
    });
}

#[test]
fn unusable_port_or_data_directory_fails_startup_with_one_line() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let data = folder.path().join("data");
    let path = data.to_str().expect("UTF-8");
    let node = Node::start_with(&data, &["--node-id", "first"]);
    let port = node.address.rsplit(':').next().expect("a port");
    let message = startup_error(&["--http-port", port], &[]);
    assert!(message.contains(&format!("cannot listen on 127.0.0.1:{port}")), "{message}");
    let message = startup_error(&["--http-port", "0", "--data-dir", path], &[]);
    assert!(message.contains("in use by another process"), "{message}");
    assert_eq!(get(&node.address, "/health").status, 200, "the first node is unaffected");
    assert_eq!(node.stop().code(), Some(0));
    let other = ["--http-port", "0", "--data-dir", path, "--node-id", "second"];
    let message = startup_error(&other, &[]);
    assert!(message.contains("belongs to node 'first', not to 'second'"), "{message}");
    let identity = fs::read_to_string(data.join("identity")).expect("a file");
    fs::write(data.join("identity"), identity.replace("first", "f1rst")).expect("write the file");
    let message = startup_error(&other[..4], &[]);
    assert!(message.contains("the identity file is damaged"), "{message}");
    fs::remove_file(data.join("identity")).expect("remove the file");
    let message = startup_error(&other[..4], &[]);
    assert!(message.contains("a database but no identity file"), "{message}");
}

#[test]
fn invalid_config_file_fails_startup_with_one_line() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let file = folder.path().join("node.toml");
    fs::write(&file, "htp_port = 1\n").expect("write the file");
    let message = startup_error(&["--config", file.to_str().expect("UTF-8")], &[]);
    assert!(
        message.contains("unknown key 'htp_port'") && message.contains("http_port"),
        "{message}"
    );
}

#[test]
fn both_binaries_print_version_and_help() {
    for program in [SPRAWL, SPRAWLCTL] {
        let version = run(command(program).arg("--version"));
        let message = String::from_utf8(version.stdout).expect("valid text");
        assert!(
            version.status.success() && message.contains(env!("CARGO_PKG_VERSION")),
            "{message}"
        );
        let help = run(command(program).arg("--help"));
        assert!(help.status.success() && help.stdout.len() > 500, "{program}");
    }
    let port = reserve_port();
    let message = startup_error(&["--http-port", &port, "--http-addr", "203.0.113.1"], &[]);
    assert!(message.contains("cannot listen on 203.0.113.1"), "{message}");
}

#[test]
fn binaries_status_and_metrics_name_the_same_build() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let status = get(&node.address, "/status").json();
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(status["version"], version);
    let commit = status["commit"].as_str().filter(|commit| !commit.is_empty()).expect("a commit");
    for (name, program) in [("sprawl", SPRAWL), ("sprawlctl", SPRAWLCTL)] {
        let printed = run(command(program).arg("--version")).stdout;
        assert_eq!(String::from_utf8_lossy(&printed), format!("{name} {version} ({commit})\n"));
    }
    let metrics = String::from_utf8(get(&node.address, "/metrics").body).expect("valid text");
    let build = metrics.lines().find(|line| line.starts_with("sprawl_node{")).expect("the metric");
    for label in [format!("version=\"{version}\""), format!("commit=\"{commit}\"")] {
        assert!(build.contains(&label), "{build}");
    }
}
