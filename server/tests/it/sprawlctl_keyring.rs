//! End-to-end encryption in `sprawlctl`: keyring files, publishing and reading.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Output;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde_json::{Value, json};

use crate::http::{get, read_all, request};
use crate::process::{SPRAWLCTL, command, eventually, run};
use crate::sprawlctl::{ctl, lines, stderr_of};
use crate::sprawlctl_admin::{fails, json_output, start, succeeds};

const MANUAL: &str = include_str!("../../../docs/guide/end-to-end-encryption.md");

/// Runs `sprawlctl keyring` in a folder.
fn keyring(folder: &Path, arguments: &str) -> Output {
    run(command(SPRAWLCTL).current_dir(folder).arg("keyring").args(arguments.split(' ')))
}

/// Writes the keyring of the manual's test vector, and returns its path and the envelope.
fn documented_vector(folder: &Path) -> (String, Vec<u8>) {
    let (_, section) = MANUAL.split_once("## Test vector").expect("the section");
    let path = folder.join("documented.keys");
    fs::write(&path, section.split('`').nth(1).expect("the keyring")).expect("write the file");
    let byte = |word: &str| u8::from_str_radix(word, 16).ok();
    let block = section.split("```").nth(1).expect("the envelope");
    let envelope = block.lines().flat_map(|line| line.split(' ').map_while(byte)).collect();
    (path.display().to_string(), envelope)
}

fn publish(at: &str, key: &str, payload: &[u8]) {
    let message = json!({"topic": "t", "key": key, "payload_base64": STANDARD.encode(payload)});
    assert_eq!(request(at, "POST", "/publish", &message.to_string()).status, 200);
}

#[test]
fn keys_are_created_rotated_and_removed_but_never_printed() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let folder = folder.path();
    let path = folder.join("keys");
    let step = |arguments: &str, expected: &[&str]| {
        let output = keyring(folder, arguments);
        assert!(output.status.success(), "{arguments}: {}", stderr_of(&output));
        assert_eq!(lines(&output)[1..], *expected);
        assert_eq!(stderr_of(&output), "");
        assert_eq!(path.metadata().expect("the file").permissions().mode() & 0o777, 0o600);
    };
    step("create keys --id k1", &["k1  encrypts"]);
    let first = fs::read_to_string(&path).expect("the file");
    fs::write(&path, format!("\u{feff}# k2=no key\r\n{}", first.trim())).expect("write the file");
    symlink(&path, folder.join("link")).expect("a link");
    step("add link --id k2", &["k1  encrypts", "k2  decrypts"]);
    step("promote keys k2", &["k2  encrypts", "k1  decrypts"]);
    step("rotate keys --id k3", &["k3  encrypts", "k2  decrypts", "k1  decrypts"]);
    step("remove keys k2", &["k3  encrypts", "k1  decrypts"]);
    let keys = json!([{"id": "k3", "encrypts": true}, {"id": "k1", "encrypts": false}]);
    assert_eq!(
        lines(&keyring(folder, "list keys --output json")),
        [json!({"keys": keys}).to_string()]
    );

    let text = fs::read_to_string(&path).expect("the file");
    assert!(text.starts_with("# k2=no key\nk3=") && text.ends_with(&first));
    let secret = first.trim().trim_start_matches("k1=");
    fs::write(folder.join("broken"), secret).expect("write the file");
    for (arguments, cause) in [
        ("create keys", "already exists"),
        ("rotate keys --id k1", "already has the key 'k1'"),
        (&format!("add keys --id {secret}"), "--id must be"),
        ("remove keys k3", "key 'k3' encrypts"),
        (&format!("remove keys {secret}"), "no key with this id"),
        ("promote keys k2", "no key with this id"),
        ("rotate missing", "cannot load the keyring missing"),
        ("rotate broken", "line 1 of the keyring"),
        ("list broken", "line 1 of the keyring"),
    ] {
        let output = keyring(folder, arguments);
        let error = stderr_of(&output);
        assert_eq!(output.status.code(), Some(1), "{cause}");
        assert!(error.contains(cause) && !error.contains(&secret[..16]), "{error}");
    }
    assert_eq!(fs::read_to_string(&path).expect("the file"), text);
    assert_eq!(fs::read_dir(folder).expect("the folder").count(), 3);
}

#[test]
fn concurrent_rotations_lose_no_key() {
    let folder = tempfile::tempdir().expect("create temp dir");
    assert!(keyring(folder.path(), "create keys").status.success());
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert!(keyring(folder.path(), "rotate keys").status.success()));
        }
    });
    assert_eq!(lines(&keyring(folder.path(), "list keys"))[1..].len(), 9);
}

#[test]
fn published_envelopes_have_the_documented_format_and_every_reader_decrypts_them() {
    let (folder, node) = start();
    let at = &node.address;
    let (keys, _) = documented_vector(folder.path());
    succeeds(at, &format!("publish -t t -p one --key k --keyring {keys}"));
    let mut envelope = STANDARD
        .decode(read_all(at, "t")[0]["payload_base64"].as_str().expect("a binary payload"))
        .expect("base64");
    let secret: Vec<u8> = (0..32).collect();
    let cipher = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &secret).expect("a key"));
    let nonce = Nonce::try_assume_unique_for_key(&envelope[8..20]).expect("a nonce");
    let opened = cipher.open_in_place(nonce, Aad::from(b"\x89SPE\x01\x02k1k"), &mut envelope[20..]);
    assert_eq!(opened.expect("an authentic envelope"), b"one");

    succeeds(at, &format!("keyring rotate {keys}"));
    succeeds(at, &format!("publish -t t -p two\nthree --lines --atomic --keyring {keys}"));
    assert!(read_all(at, "t").iter().all(|message| message["payload_base64"].is_string()));
    for reader in ["fetch -t t", "tail t", "subscribe -t t", "subscribe -t t -g g"] {
        let from = if reader.starts_with("fetch") { "" } else { " --from earliest" };
        let arguments = format!("{reader}{from} --max 3");
        let output = run(ctl(at).env("SPRAWL_KEYRING", &keys).args(arguments.split(' ')));
        assert!(output.status.success(), "{reader}: {}", stderr_of(&output));
        assert_eq!(lines(&output), ["one", "two", "three"], "{reader}");
    }

    let file = folder.path().join("binary");
    fs::write(&file, [0xff, 0, 10]).expect("write the file");
    succeeds(at, &format!("publish -t b --file {} --keyring {keys}", file.display()));
    assert_eq!(json_output(at, &format!("fetch -t b --keyring {keys}"))["payload_base64"], "/wAK");
    fails(at, &format!("publish -t b -p x --keyring {keys}.missing"), "cannot load the keyring");
    assert_eq!(read_all(at, "b").len(), 1);
}

#[test]
fn rejected_message_fails_alone_and_is_not_acknowledged() {
    let (folder, node) = start();
    let at = &node.address;
    let (keys, envelope) = documented_vector(folder.path());
    let mut tampered = envelope.clone();
    tampered[20] ^= 1;
    publish(at, "customer-7", &tampered);
    publish(at, "customer-8", &envelope);
    publish(at, "k", b"plain");
    publish(at, "customer-7", &envelope);
    let read = |arguments: &str| {
        let output = run(ctl(at).args(arguments.split(' ')).args(["--keyring", &keys]));
        let error = stderr_of(&output);
        assert_eq!(output.status.code(), Some(1), "{arguments}: {error}");
        assert!(error.contains("offset 0: the message was altered"), "{arguments}: {error}");
        lines(&output)
    };
    assert_eq!(read("fetch -t t"), ["hello"]);
    assert_eq!(read("tail t --from earliest --max 4 --allow-plaintext"), ["plain", "hello"]);
    let first: Value = serde_json::from_str(&read("fetch -t t -f json")[0]).expect("JSON");
    assert!(first["decryption_error"].is_string(), "{first}");
    assert_eq!((first.get("payload"), first.get("payload_base64")), (None, None));
    assert_eq!(read("subscribe -t t --id s --from earliest --max 4"), ["hello"]);
    assert_eq!(get(at, "/subscriptions/s").json()["in_flight"], 3);
}

#[test]
fn dead_letters_are_listed_decrypted() {
    let (folder, node) = start();
    let at = &node.address;
    let (keys, envelope) = documented_vector(folder.path());
    publish(at, "customer-7", &envelope);
    request(at, "POST", "/subscribe", r#"{"id":"s","topics":["t"],"from":"earliest"}"#);
    let pulled = get(at, "/subscriptions/s/messages?wait=30s").json();
    let nack = json!({"tokens": [pulled["messages"][0]["ack_token"]], "dead_letter": true});
    assert_eq!(request(at, "POST", "/subscriptions/s/nack", &nack.to_string()).status, 200);
    let list = format!("dead-letters list t --keyring {keys}");
    let row = eventually("the dead letter", || succeeds(at, &list).get(1).cloned());
    assert!(row.ends_with(" hello"), "{row}");
    assert_eq!(json_output(at, &list)["payload"], "hello");
}
