//! Fuzzes configuration loading. Any combination of arguments, environment variables and file must
//! produce a configuration or a one-line error.
#![no_main]

// The included module uses only `reqwest::Url`, which is the `url` crate's.
extern crate url as reqwest;

use std::path::PathBuf;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use sprawl_server::LONG_VERSION;
use tempfile::TempDir;

#[path = "../../../server/src/config/mod.rs"]
#[expect(dead_code, unreachable_pub, reason = "only parsing is fuzzed")]
mod config;

/// Replaces the check of LDAP filters, whose library is not in the simulated build.
mod providers {
    pub(crate) mod ldap {
        pub(crate) fn check_filter(template: &str) -> Result<(), &'static str> {
            if template.starts_with('(') { Ok(()) } else { Err("is not a valid LDAP filter") }
        }
    }
}

static FOLDER: LazyLock<TempDir> = LazyLock::new(|| {
    let memory = PathBuf::from("/dev/shm");
    let made = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    made.expect("create temp dir")
});

// Lines before the first empty line are arguments, or environment variables if they start with `$`.
// The rest is the configuration file.
fuzz_target!(|data: &[u8]| {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let (head, file) = text.split_once("\n\n").unwrap_or((text, ""));
    let path = FOLDER.path().join("file.toml");
    std::fs::write(&path, file).expect("write configuration file");
    let (variables, arguments): (Vec<&str>, _) = head.lines().partition(|l| l.starts_with('$'));
    let variable = |name: &str| {
        if name == "SPRAWL_CONFIG" {
            return Some(path.display().to_string());
        }
        let mut pairs = variables.iter().filter_map(|line| line[1..].split_once('='));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
    };
    // Drop `--config`, which would read an arbitrary file on this machine.
    let arguments = arguments.into_iter().filter(|argument: &&str| !argument.contains("config"));
    match config::read(arguments.map(str::to_owned).collect(), &variable) {
        Ok(_) => {}
        Err(error) => {
            let message = error.to_string();
            assert!(!message.trim().is_empty(), "error message is empty");
        }
    }
});
