//! Root keys from files and commands.

use sprawl_io::encryption::{KeySource, generate_root_key};

use super::roots;
use crate::folder;

/// The key whose bytes are all 0xfb, in base64.
const BASE64: &str = "+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/v7+/s=";

#[tokio::test]
async fn key_file_is_read_in_common_spellings_and_never_quoted() {
    let dir = folder::empty();
    let path = dir.path().join("key");
    let load = async |text: &str| {
        std::fs::write(&path, text).expect("write the file");
        KeySource::File(path.clone()).load().await.map(|keys| keys.ids())
    };
    let hex = "fb".repeat(32);
    let url_safe = BASE64.replace('+', "-").replace('/', "_");
    for key in [BASE64, BASE64.trim_end_matches('='), &url_safe, &hex, &hex.to_uppercase()] {
        let second = "01".repeat(32);
        let text = format!("\u{feff}# keys\r\n\r\n  {key}\t# new\r\n{second}\r{key}");
        assert_eq!(load(&text).await, Ok(roots(&[0xfb, 1]).ids()), "{key}");
    }
    for (text, reason) in [
        (String::new(), "it has no key"),
        (format!("{hex}\n{}", &BASE64[..40]), "line 2 is not a key"),
        (format!("{}é", &hex[..62]), "line 1 is not a key"),
        (format!("{hex}\n").repeat(9), "it has 9 keys"),
        (hex.repeat(2_000), "it has more than"),
    ] {
        let error = load(&text).await.expect_err("the text is invalid").to_string();
        assert!(error.contains(reason) && !error.contains("fbfb") && !error.contains("+/v7"));
    }
    let generated = [(); 2].map(|()| generate_root_key().expect("a key")).join("\n");
    assert_eq!(load(&generated).await.map(|ids| ids.len()), Ok(2));
}

#[tokio::test]
async fn key_command_must_succeed_and_is_never_quoted() {
    let load = async |command: String| KeySource::Command(command).load().await;
    let keys = load(format!("echo {BASE64} | cat")).await.expect("the command succeeds");
    assert_eq!(keys.ids(), roots(&[0xfb]).ids());
    for (command, reason) in [
        (format!("echo {BASE64}; echo {BASE64} >&2; exit 3"), "exit status: 3"),
        (format!("yes {BASE64}"), "it has more than"),
    ] {
        let error = load(command).await.expect_err("the command fails").to_string();
        assert!(error.contains(reason) && !error.contains("+/v7"), "{error}");
    }
}
