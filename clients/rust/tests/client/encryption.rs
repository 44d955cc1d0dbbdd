//! Keyring files and envelopes.

use sprawl_client::{DecryptionError, Error, Keyring};

use super::wire::hex;

const SECRET: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const MESSAGE_KEY: &[u8] = b"customer-7";

/// Returns the keyring of the test vector in `docs/guide/end-to-end-encryption.md`.
pub(super) fn documented_keyring() -> Keyring {
    Keyring::parse(format!("k1={SECRET}").as_bytes()).expect("a valid keyring")
}

/// Returns the envelope of that test vector.
pub(super) fn documented_envelope() -> Vec<u8> {
    hex("89 53 50 45 01 02 6b 31 a0 a1 a2 a3 a4 a5 a6 a7 a8 a9 aa ab 8e 7d 10 41 2a
         41 1a c3 05 40 4c 24 25 4c 0d eb 16 e1 50 14 5f")
}

#[test]
fn rotated_keyring_encrypts_with_the_new_key_and_decrypts_old_messages() {
    let old: Vec<u8> = (0..32).collect();
    let rotated = Keyring::new([("k2", vec![7; 32]), ("k1", old)]).expect("valid keys");
    assert_eq!(rotated.decrypt(&documented_envelope(), MESSAGE_KEY), Ok(b"hello".to_vec()));
    let [first, second] = [(); 2].map(|()| rotated.encrypt(b"hello", b"").expect("an envelope"));
    assert_ne!(first, second);
    assert_eq!(first.len(), 34 + "k2".len() + "hello".len());
    assert_eq!(rotated.decrypt(&first, b""), Ok(b"hello".to_vec()));
    let unknown = DecryptionError::UnknownKey("k2".to_owned());
    assert_eq!(documented_keyring().decrypt(&first, b""), Err(unknown));
}

#[test]
fn every_alteration_and_truncation_is_rejected() {
    let keyring = documented_keyring();
    let envelope = documented_envelope();
    for index in 0..envelope.len() {
        assert!(keyring.decrypt(&envelope[..index], MESSAGE_KEY).is_err(), "length {index}");
        for mask in 1..=u8::MAX {
            let mut altered = envelope.clone();
            altered[index] ^= mask;
            assert!(keyring.decrypt(&altered, MESSAGE_KEY).is_err(), "byte {index}");
        }
    }
    assert_eq!(keyring.decrypt(&envelope, b"customer-8"), Err(DecryptionError::Tampered));
    assert_eq!(keyring.decrypt(b"\x89SPE\x02", b""), Err(DecryptionError::UnknownVersion(2)));
    assert_eq!(keyring.decrypt(b"hello", b""), Err(DecryptionError::NotEncrypted));
}

#[test]
fn keyring_file_is_parsed_as_documented_and_never_quoted() {
    let text = format!("\u{feff}# keys\r\n\r\n 2027-01.b_ = {SECRET} \r\nk1={SECRET}");
    let keyring = Keyring::parse(text.as_bytes()).expect("a valid keyring");
    assert_eq!(format!("{keyring:?}"), r#"Keyring(["2027-01.b_", "k1"])"#);
    let invalid = [
        "# only a comment".to_owned(),
        SECRET.to_owned(),
        format!("={SECRET}"),
        format!("a b={SECRET}"),
        format!("{}={SECRET}", "k".repeat(65)),
        format!("k={SECRET}\nk={SECRET}"),
        format!("k={}", &SECRET[..40]),
        format!("k={}", SECRET.trim_end_matches('=')),
        format!("k={SECRET}{}", "\n".repeat(Keyring::FILE_BYTES_MAX)),
    ];
    for (case, text) in invalid.iter().enumerate() {
        let error = Keyring::parse(text.as_bytes()).expect_err("an invalid keyring");
        assert!(matches!(error, Error::Invalid(it) if !it.contains(&SECRET[..8])), "case {case}");
    }
    assert!(Keyring::parse(b"\xff").is_err());
    assert!(Keyring::new([("k", [0_u8; 16])]).is_err());
}
