//! The layout of the help: the heading of each option, and the few that `-h` shows.

/// The headings in their order, each with parts of its flags' names. The longest part that a name
/// begins with decides.
const GROUPS: [(&str, &str); 12] = [
    ("Node", ""),
    ("Cluster", "bind advertise seeds found cluster compress zone capacity peer balance adaptive"),
    ("Clients", "http health grpc body cors allowed-hosts max auto-create trusted-proxies proxy"),
    ("Kafka", "kafka"),
    ("MQTT", "mqtt"),
    ("Storage", "data-dir storage disk memory copy scrub dedup encryption"),
    ("Object store", "archive disk-to-cloud segment s3"),
    ("Security", "tls admin no-authentication session audit connector"),
    ("OpenID Connect", "oidc"),
    ("LDAP", "ldap"),
    ("Monitoring", "log metrics cpu-allowance"),
    (
        "Scaling advice",
        "node-price advice cpu mem msg min-confidence enable-dynamic adjustment learning \
         hysteresis bad-threshold",
    ),
];

/// The options of `-h`, each with a description that fits one line.
const SUMMARIES: &[(&str, &str)] = &[
    ("config", "TOML configuration file"),
    ("node-id", "Name of the node"),
    ("bind-addr", "Address to listen on [default: 127.0.0.1]"),
    ("bind-port", "Port for other nodes [default: 7946]"),
    ("advertise-addr", "Address at which others reach this node"),
    ("seeds", "Nodes through which to join a cluster"),
    ("zone", "Failure domain, such as a rack"),
    ("http-port", "Port of the API and console [default: 9070]"),
    ("grpc-port", "Serve gRPC clients on this port"),
    ("kafka-port", "Serve Kafka clients on this port"),
    ("mqtt-port", "Serve MQTT clients on this port"),
    ("data-dir", "Directory for all of the node's data"),
    ("storage-type", "disk (the default), memory, folder or s3"),
    ("disk-max-size", "Limit on the data on the local disk"),
    ("tls-cert", "Certificate that turns on TLS for clients"),
    ("tls-key", "Its private key"),
    ("admin-token-file", "Token that turns on authentication"),
    ("log-level", "error, warn, info (the default) or debug"),
];

/// Returns the position and the text of a flag's heading.
pub(super) fn heading(flag: &str) -> (usize, &'static str) {
    let longest =
        |parts: &str| parts.split(' ').filter(|part| flag.starts_with(part)).map(str::len).max();
    let position = (0..GROUPS.len()).max_by_key(|at| longest(GROUPS[*at].1)).unwrap_or(0);
    (position, GROUPS[position].0)
}

/// Returns the description for `-h`, if that shows the flag.
pub(super) fn summary(flag: &str) -> Option<&'static str> {
    SUMMARIES.iter().find(|(name, _)| *name == flag).map(|(_, summary)| *summary)
}
