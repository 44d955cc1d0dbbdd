//! Loading and reloading of TLS files, one poll at a time.

use std::fs;
use std::os::unix::fs::symlink;

use rcgen::date_time_ymd;
use sprawl_io::certificates::CertificateSource as _;
use sprawl_io::tls::{Reloadable, TlsFiles, TlsMaterial};

use crate::security::pki::{Authority, Issued};

#[test]
fn changes_take_effect_only_when_stable_and_usable() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let authority = Authority::new(folder.path(), "ca");
    let mounted = folder.path().join("..data");
    // Kubernetes writes a new folder, and renames a link to it over the old link.
    let mount = |cert: &Issued, key: &Issued| {
        let version = tempfile::tempdir_in(&folder).expect("create temp dir").keep();
        fs::copy(&cert.cert, version.join("tls.crt")).expect("copy the certificate");
        fs::copy(&key.key, version.join("tls.key")).expect("copy the key");
        symlink(version, folder.path().join("..new")).expect("create the link");
        fs::rename(folder.path().join("..new"), &mounted).expect("swap the link");
    };
    let first = authority.issue("first");
    let second = authority.issue("second");
    let expired =
        authority.issue_with("old", |params| params.not_after = date_time_ymd(2020, 1, 1));
    mount(&first, &first);
    let files = TlsFiles { cert: mounted.join("tls.crt"), key: mounted.join("tls.key"), ca: None };
    let name = |material: &TlsMaterial| Ok(material.leaf.name.clone().unwrap_or_default());
    let loaded = Reloadable::open("client", files, name).expect("valid files");
    let after_polls = |polls: usize| {
        (0..polls).for_each(|_| loaded.poll());
        let status = loaded.status();
        let counts = (status.reloads, status.reload_failures);
        (loaded.current().to_string(), counts, status.problem.is_some())
    };
    assert_eq!(after_polls(2), ("first".into(), (0, 0), false));
    mount(&second, &first);
    assert_eq!(after_polls(1), ("first".into(), (0, 0), false), "the key may still follow");
    assert_eq!(after_polls(3), ("first".into(), (0, 1), true));
    mount(&second, &second);
    assert_eq!(after_polls(3), ("second".into(), (1, 1), false));
    mount(&expired, &expired);
    assert_eq!(after_polls(2), ("second".into(), (1, 2), true));
    fs::remove_file(&mounted).expect("remove the link");
    assert_eq!(after_polls(2), ("second".into(), (1, 3), true));
    mount(&second, &second);
    assert_eq!(after_polls(1), ("second".into(), (1, 3), false));
}

#[test]
fn edited_files_load_and_broken_ones_are_not_quoted() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let issued = Authority::new(folder.path(), "ca").issue("node");
    let [cert, key] = [issued.cert, issued.key].map(|path| fs::read_to_string(path).expect("PEM"));
    let path = folder.path().join("both.pem");
    let load = |text: &str| {
        fs::write(&path, text).expect("write the file");
        TlsMaterial::load(&TlsFiles { cert: path.clone(), key: path.clone(), ca: None })
    };
    let both = format!("{cert}{key}");
    for text in [
        format!("\u{feff}{key}\u{feff}{cert}"),
        both.replace('\n', "\r\n"),
        both.replace('\n', " \n    "),
        format!("Bag Attributes\n{}", both.trim_end()),
    ] {
        assert_eq!(load(&text).expect("a valid file").leaf.name.as_deref(), Some("node"));
    }
    let secret = key.lines().nth(1).expect("a line of the key");
    for (text, wanted) in [
        (String::new(), "no certificate"),
        (cert.clone(), "no complete private key"),
        (both.replace("PRIVATE", "ENCRYPTED PRIVATE"), "passphrase"),
        (both[..both.len() - 40].to_owned(), "corrupt"),
        (key.replace("PRIVATE KEY", "CERTIFICATE"), "not valid X.509"),
    ] {
        let error = load(&text).expect_err("an invalid file").to_string();
        assert!(error.contains(wanted) && !error.contains(secret), "{error}");
    }
    let pasted = TlsFiles { cert: path.clone(), key: key.clone().into(), ca: None };
    let error = TlsMaterial::load(&pasted).expect_err("not a path").to_string();
    assert!(error.contains("in place of a file name") && !error.contains(secret), "{error}");
}
