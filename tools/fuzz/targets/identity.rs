//! Fuzzes the identity file. Any content must produce an identity or a one-line error, and a
//! rejected file must stay unchanged.
#![no_main]

use std::io;
use std::sync::Mutex;

use futures_util::FutureExt as _;
use libfuzzer_sys::fuzz_target;
use sprawl_io::data_dir::{Identity, IdentityError, Name, enter};
use sprawl_io::storage::Files;

/// A single in-memory file.
struct OneFile(Mutex<Vec<u8>>);

impl OneFile {
    fn content(&self) -> Vec<u8> {
        self.0.lock().expect("lock is not poisoned").clone()
    }
}

impl Files for OneFile {
    async fn read(&self, _: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(Some(self.content()))
    }

    async fn replace(&self, _: &str, content: &[u8]) -> io::Result<()> {
        *self.0.lock().expect("lock is not poisoned") = content.to_vec();
        Ok(())
    }

    async fn holds_data(&self) -> io::Result<bool> {
        Ok(true)
    }
}

fuzz_target!(|data: &[u8]| {
    check_content(data);
    let body = [data, b"\n"].concat();
    let checksum = format!("checksum = {:08x}\n", crc32c::crc32c(&body));
    check_content(&[&body, checksum.as_bytes()].concat());
});

fn check_content(content: &[u8]) {
    let file = OneFile(Mutex::new(content.to_vec()));
    match load_identity(&file) {
        Err(_) => assert_eq!(file.content(), content, "a rejected file was modified"),
        Ok(first) => {
            let second = load_identity(&file).expect("the rewritten file loads");
            let expected = Identity { boot: first.boot.next(), ..first };
            assert_eq!(second, expected, "identity changed at the next boot");
        }
    }
}

fn load_identity(file: &OneFile) -> Result<Identity, IdentityError> {
    let name = Name::Default("node".to_owned());
    enter(file, &name, 1).now_or_never().expect("in-memory I/O completes immediately")
}
