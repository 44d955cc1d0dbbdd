//! The options of named Kafka listeners (`docs/operating/kafka-listeners.md`).

use std::time::Duration;

use sprawl_server_kafka::Authentication;
use sprawl_server_service::cluster::kafka_address::DEFAULT_LISTENER;
use sprawl_server_service::tls_options::ClientTlsOptions;

use super::listener_text::ListenerError;
use super::value_error::ValueError;
use super::{Config, ListenerConfig, addresses, listener_text};

pub(super) const REQUEST_BYTES_MIN: u64 = 1 << 20;
pub(super) const REQUEST_BYTES_MAX: u64 = 256 << 20;
const LISTENERS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 32;
const KEYS: [&str; 7] = ["advertise", "auth", "tls", "cert", "key", "client-ca", "client-auth"];

/// A validated entry of `--kafka-listeners`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaListenerConfig {
    /// The name, in upper case.
    pub name: String,
    /// The bound and the advertised address.
    pub address: ListenerConfig,
    /// The TLS settings, which may be the node's; `None` if TLS is off.
    pub tls: Option<ClientTlsOptions>,
    /// The accepted credentials; `None` for those of the default listener.
    pub authentication: Option<Authentication>,
}

pub(super) fn transaction_timeout(text: &str) -> Result<Duration, ValueError> {
    let span = sprawl_server_formats::duration::parse(text)?;
    let fits = i32::try_from(span.as_millis()).is_ok_and(|millis| millis > 0);
    if fits { Ok(span) } else { Err(ValueError::MillisRange { max: i32::MAX }) }
}

pub(super) fn listeners(
    text: &str,
    config: &Config,
) -> Result<Vec<KafkaListenerConfig>, ListenerError> {
    let mut all: Vec<KafkaListenerConfig> = Vec::new();
    for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
        let (name, rest) = entry.split_once("://").ok_or(ListenerError::MissingName)?;
        let name = name.to_ascii_uppercase();
        let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
        if !is_word || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(ListenerError::InvalidName { bytes_max: NAME_BYTES_MAX });
        }
        if name == DEFAULT_LISTENER {
            return Err(ListenerError::ReservedName(name));
        }
        if all.iter().any(|other| other.name == name) {
            return Err(ListenerError::DuplicateName(name));
        }
        if all.len() == LISTENERS_MAX {
            return Err(ListenerError::TooMany { max: LISTENERS_MAX });
        }
        match listener(&name, rest, config) {
            Ok(listener) => all.push(listener),
            Err(cause) => return Err(ListenerError::Named { name, cause: Box::new(cause) }),
        }
    }
    Ok(all)
}

fn listener(name: &str, text: &str, config: &Config) -> Result<KafkaListenerConfig, ListenerError> {
    let (bind, keys) = listener_text::parse(text, &KEYS, config)?;
    let advertised = keys.get("advertise").copied().map(addresses::reachable).transpose();
    let (advertised_host, port) = advertised.map_err(ListenerError::Advertise)?.unzip();
    let address = ListenerConfig { bind, advertised_host, advertised_port: port.flatten() };
    let tls = listener_text::tls(&keys, config.security.tls.options.as_ref())
        .map_err(ListenerError::Tls)?;
    let authentication = keys.get("auth").copied().map(str::parse::<Authentication>).transpose();
    let authentication = authentication.map_err(ListenerError::Authentication)?;
    let has_ca = tls.as_ref().is_some_and(|tls| tls.files.ca.is_some());
    if !has_ca && authentication.as_ref().is_some_and(Authentication::accepts_certificate) {
        return Err(ListenerError::NoClientCa);
    }
    Ok(KafkaListenerConfig { name: name.to_owned(), address, tls, authentication })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::start;

    fn parse(list: &str, others: &[&str]) -> Result<Vec<KafkaListenerConfig>, String> {
        let listeners = format!("--kafka-listeners={list}");
        let flags = [&[listeners.as_str()][..], others].concat();
        start(&flags, &[]).map(|config| config.kafka_listeners)
    }

    #[test]
    fn each_listener_has_its_own_addresses() {
        let list = "a://:1, B://[::1]:2?advertise=b.example,";
        let more = "--kafka-listeners=c-3://0.0.0.0:3?advertise=[fd00::1]:30";
        let describe = |one: &KafkaListenerConfig| {
            format!("{} {} {}", one.name, one.address.bind, one.address.advertised("node", 9))
        };
        let all = parse(list, &[more, "--http-addr=::"]).expect("valid options");
        assert_eq!(
            all.iter().map(describe).collect::<Vec<_>>(),
            ["A [::]:1 node:9", "B [::1]:2 b.example:9", "C-3 0.0.0.0:3 [fd00::1]:30"]
        );
    }

    #[test]
    fn tls_is_that_of_the_node_unless_it_is_off_or_has_own_files() {
        let options = |query: &str| {
            let node = ["--tls-cert=node", "--tls-key=k", "--tls-mode=optional"];
            parse(&format!("A://:1?{query}"), &node).expect(query).remove(0).tls
        };
        assert_eq!(options("tls=off"), None);
        for (query, cert, requires_certificate) in [
            ("", "node", false),
            ("tls=node", "node", false),
            ("cert=own&key=k", "own", false),
            ("cert=own&key=k&client-ca=ca", "own", true),
            ("cert=own&key=k&client-ca=ca&client-auth=optional", "own", false),
        ] {
            let found = options(query).expect(query);
            assert!(found.files.cert.ends_with(cert), "{query}");
            assert_eq!(found.requires_certificate, requires_certificate, "{query}");
            assert_eq!(found.allows_plain, cert == "node", "{query}");
        }
    }

    #[test]
    fn only_auth_none_is_anonymous() {
        let all = parse("A://:1,B://:2?auth=none,C://:3?auth=plain+SCRAM-SHA-512", &[]);
        let all = all.expect("valid options").into_iter();
        let found = all.map(|one| one.authentication.as_ref().map(Authentication::is_anonymous));
        assert_eq!(found.collect::<Vec<_>>(), [None, Some(true), Some(false)]);
    }

    #[test]
    fn invalid_listeners_are_rejected() {
        for (list, reason) in [
            ("9094", "write NAME://"),
            ("://:1", "a name has 1 to 32"),
            ("a.b://:1", "a name has 1 to 32"),
            ("kafka://:1", "the listener of --kafka-port"),
            ("a://:1,A://:2", "listener A is given twice"),
            ("A://host:1", "the bind address must be"),
            ("A://:65536", "the bind address must be"),
            ("A://:1?ssl=off", "unknown key"),
            ("A://:1?auth=", "auth needs exactly one value"),
            ("A://:1?auth=plain&auth=none", "auth needs exactly one value"),
            ("A://:1?auth=none+plain", "auth must be none, or"),
            ("A://:1?auth=certificate", "requires TLS with a client CA"),
            ("A://:1?advertise=0.0.0.0", "an address that clients can reach"),
            ("A://:1?tls=node", "requires --tls-cert"),
            ("A://:1?tls=on", "tls must be node or off"),
            ("A://:1?tls=off&cert=c&key=k", "excludes cert and key"),
            ("A://:1?cert=c", "cert and key require each other"),
            ("A://:1?client-ca=ca", "client-ca requires cert and key"),
            ("A://:1?client-auth=optional", "client-auth requires client-ca"),
            ("A://:1?cert=c&key=k&client-ca=ca&client-auth=no", "must be required or optional"),
        ] {
            let error = parse(list, &[]).expect_err(list);
            assert!(error.starts_with("flag --kafka-listeners: "), "{error}");
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn number_of_listeners_is_limited() {
        let entries: Vec<_> = (0..=LISTENERS_MAX).map(|at| format!("L{at}://:0")).collect();
        assert!(parse(&entries[1..].join(","), &[]).is_ok());
        assert!(parse(&entries.join(","), &[]).expect_err("too many").contains("at most 16"));
    }

    #[test]
    fn transaction_timeout_fits_the_protocol() {
        assert_eq!(transaction_timeout("1h"), Ok(Duration::from_secs(3_600)));
        for invalid in ["0s", "2147483648ms", "long"] {
            assert!(transaction_timeout(invalid).is_err(), "{invalid}");
        }
    }
}
