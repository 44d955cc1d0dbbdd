//! The data directory and the node's identity file, which includes the boot number.
//!
//! The file is human-readable text with a checksum, and is replaced atomically. The boot number is
//! incremented durably before the directory is used for anything else.
//!
//! The file holds the directory format, the disk id, the boot number, the node's name, and whether
//! the node shut down cleanly (rule P4e). Then follow 32 bits of the random id of each of the last
//! 1,000 boots, the number of stripes if there are several (rule X9), a line if the directory is
//! encrypted, and a CRC32C of all the preceding text.
//!
//! # Files
//!
//! - `lock`: locked by the running process
//! - `identity`: the directory format and the node's identity, as text
//! - `db/`: RocksDB: the index, checkpoints and the metadata log
//! - `db.synced`: RocksDB's sync marker (X3)
//! - `db.copy`: the copy of the index (`io/src/storage/rocks/index_copy.rs`)
//! - `db.rebuild`: empty; present until a corrupt index is rebuilt (X8)
//! - `db/segments/N.log`: a log file
//! - `db/segments/N.packed`: a packed file
//! - `db/tasks.pages`: scratch space for the tables of tasks (J9); deleted at each start
//! - `db/corrupt/`: RocksDB tables that a migration could not read completely; the node never opens
//!   them
//! - `db/segments/synced`: the log files' sync marker
//! - `db/stripes/N/`, `N.synced`, `N.copy`, `N.rebuild`: the same as `db*` for stripe N, from 1 on
//! - `keys`: the wrapped data keys, oldest first; only if encrypted
//! - `authentication`: empty; present while the node must not start without an admin token (Z13)
//! - `contacts`: the cluster's last known addresses; corruption is only a warning
//! - `metrics-history`: the metrics history; optional
//! - `refused`: present only after a permanent rejection by the cluster, with the reason
//! - `rejoin`: text: the other nodes' peer addresses, one per line; empty or absent unless they can
//!   replace this node (X8)
//! - `scrub`: text: the partition id and the entry index at which the scrubber continues, with a
//!   space between; optional
//! - `damaged/`: the `db*` files, `keys`, `identity` and `rejoin` of a node that has replaced
//!   itself (X8); named `damaged.next/` during the move

use sprawl_core::checksum::crc32c;
use sprawl_core::ids::{Boot, DiskId, NUMBER_MAX};
use sprawl_core::level::SECURITY_LEVEL;
use sprawl_core::zoo::is_planted;

use crate::storage::Files;

#[cfg(not(madsim))]
mod folder;
mod format;
mod history;
#[cfg(not(madsim))]
mod pages;

#[cfg(not(madsim))]
pub use folder::{DataDir, DirError};
pub(crate) use format::Directory;
pub use format::{format_of, format_of_level, raise_format};
pub(crate) use sprawl_core::cluster::boot_history::BootHistory;

/// The name of the identity file.
pub const IDENTITY_FILE: &str = "identity";
/// The name of the fencing file, which prevents further starts once the cluster has permanently
/// rejected this directory. Without it, repeated starts would raise the boot number above the
/// registered one, and the stale directory would look current.
pub const REFUSED_FILE: &str = "refused";
/// The newest format of data directories. This build opens every format from 1 up to it.
pub const FORMAT: u32 = 11;
/// The format of a directory that holds only data of the base feature level.
const FIRST_FORMAT: u32 = 1;
/// The line in the identity file of a directory that may hold encrypted data.
const ENCRYPTED_LINE: &str = "encrypted = yes";
/// The reason why an encrypted directory does not open without a root key.
const NO_ROOT_KEY: &str = "the data directory is encrypted; give its root key with \
     --encryption-key-file or --encryption-key-command (nothing was changed)";

/// The identity of a node: its disk id, boot number and name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The random id assigned when the data directory was created.
    pub disk: DiskId,
    /// The number of starts, including this one.
    pub boot: Boot,
    /// The node name, fixed at the first start.
    pub name: String,
    /// Whether the previous boot, and every boot since the last registered one, shut down cleanly.
    /// If so, everything that they received is on disk.
    pub clean: bool,
    /// The number of stripes that may hold data. A start fails if one of them is missing.
    pub stripes: usize,
}

/// An error loading the identity of a data directory. The directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file could not be read or replaced.
    #[error("cannot access the identity file: {0}")]
    Io(#[from] std::io::Error),
    /// The file is corrupt.
    #[error(
        "the identity file is damaged ({0}); restore it from a backup, or start with an empty \
         data directory to create a new node"
    )]
    Damaged(String),
    /// The cluster has permanently rejected this directory, or it needs a root key.
    #[error("{0}")]
    Refused(String),
    /// The directory has a database but no identity file.
    #[error(
        "the data directory has a database but no identity file; restore the file from a backup, \
         or start with an empty data directory to create a new node"
    )]
    Missing,
    /// A newer version of the program wrote the directory.
    #[error(
        "the data directory has format {0}, but this version reads formats up to {FORMAT}; \
         upgrade sprawl"
    )]
    Newer(u32),
    /// The directory belongs to a node with a different name.
    #[error("the data directory belongs to node '{found}', not to '{given}'")]
    OtherNode {
        /// The name in the file.
        found: String,
        /// The configured name.
        given: String,
    },
}

/// The name that a node starts with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Name {
    /// A configured name. A directory that has a different name is rejected.
    Given(String),
    /// A default, used only at the first start. An existing directory keeps its name.
    Default(String),
}

/// Loads the directory's identity, or creates one, and durably increments its boot number.
///
/// `fresh` is the random disk id to use for a new directory.
///
/// # Errors
///
/// Returns an [`IdentityError`]. A corrupt directory is never treated as empty.
pub async fn enter<F: Files>(
    files: &F,
    name: &Name,
    fresh: u128,
) -> Result<Identity, IdentityError> {
    Ok(next_boot(files, name, fresh, fresh as u64, false).await?.0)
}

/// Whether a node has ever started from the directory with a root key.
///
/// # Errors
///
/// Fails if the identity file exists, but cannot be read.
pub async fn is_encrypted<F: Files>(files: &F) -> std::io::Result<bool> {
    Ok(files.read(IDENTITY_FILE).await?.is_some_and(|content| declares_encryption(&content)))
}

fn declares_encryption(content: &[u8]) -> bool {
    content.split(|byte| *byte == b'\n').any(|line| line == ENCRYPTED_LINE.as_bytes())
}

/// Does the work of [`enter`], and also returns the directory's format. If the node `has_keys`,
/// the directory is marked as encrypted before it holds any ciphertext (rules U2 and E2).
async fn next_boot<F: Files>(
    files: &F,
    name: &Name,
    fresh: u128,
    run: u64,
    has_keys: bool,
) -> Result<(Identity, u32, BootHistory), IdentityError> {
    if let Some(why) = files.read(REFUSED_FILE).await? {
        return Err(IdentityError::Refused(String::from_utf8_lossy(&why).into_owned()));
    }
    let content = files.read(IDENTITY_FILE).await?;
    let mut history = content.as_deref().map(history::parse).unwrap_or_default();
    let (mut identity, format) = match content {
        Some(content) => match parse(&content)? {
            _ if !has_keys && declares_encryption(&content) => {
                return Err(IdentityError::Refused(NO_ROOT_KEY.to_owned()));
            }
            parsed => parsed,
        },
        None if files.holds_data().await? => return Err(IdentityError::Missing),
        None => {
            let (Name::Given(name) | Name::Default(name)) = name;
            (new_identity(name, fresh), FIRST_FORMAT)
        }
    };
    if let Name::Given(given) = name
        && *given != identity.name
    {
        let found = identity.name;
        let given = given.clone();
        return Err(IdentityError::OtherNode { found, given });
    }
    identity.boot = identity.boot.next();
    let format = if has_keys { format.max(format_of_level(SECURITY_LEVEL)) } else { format };
    history.begin(run);
    let content = render(&identity, &history, format, false, has_keys);
    files.replace(IDENTITY_FILE, content.as_bytes()).await?;
    Ok((identity, format, history))
}

/// Creates the identity of a new directory. The id is random and never derived from the name: a
/// node that returns with an empty disk is a different node.
fn new_identity(name: &str, fresh: u128) -> Identity {
    let name = name.to_owned();
    if is_planted("wiped-keeps-identity") {
        let disk = name.bytes().fold(1, |disk, byte| disk << 8 | u128::from(byte));
        let boot = Boot(fresh as u64 >> 32);
        return Identity { disk: DiskId(disk), boot, name, clean: false, stripes: 1 };
    }
    Identity { disk: DiskId(fresh), boot: Boot(0), name, clean: false, stripes: 1 }
}

/// Writes the fencing file, which prevents further starts from this directory.
pub(crate) async fn fence<F: Files>(files: &F, why: &str) {
    if let Err(error) = files.replace(REFUSED_FILE, why.as_bytes()).await {
        tracing::warn!(%error, "failed to write the fencing file '{REFUSED_FILE}'");
    }
}

fn render(
    identity: &Identity,
    history: &BootHistory,
    format: u32,
    ended: bool,
    is_encrypted: bool,
) -> String {
    let Identity { disk, boot, name, stripes, .. } = identity;
    let name = name.escape_default();
    let ended = if ended { "in order" } else { "no" };
    let mut body = format!(
        "format = {format}\ndisk = {disk}\nboot = {boot}\nname = {name}\nended = {ended}\n"
    );
    body += &history::line(history);
    if *stripes > 1 {
        body = format!("{body}stripes = {stripes}\n");
    }
    if is_encrypted {
        body = format!("{body}{ENCRYPTED_LINE}\n");
    }
    let checksum = crc32c(body.as_bytes());
    format!("{body}checksum = {checksum:08x}\n")
}

fn parse(content: &[u8]) -> Result<(Identity, u32), IdentityError> {
    let damaged = |why: &str| IdentityError::Damaged(why.to_owned());
    let text = std::str::from_utf8(content).map_err(|_| damaged("not valid UTF-8"))?;
    let (body, checksum) = text.rsplit_once("checksum = ").ok_or(damaged("missing checksum"))?;
    if checksum.trim_end() != format!("{:08x}", crc32c(body.as_bytes())) {
        return Err(damaged("checksum mismatch"));
    }
    let field = |key: &str| {
        let mut lines = body.lines().filter_map(|line| line.split_once(" = "));
        let found = lines.find(|(name, _)| *name == key).map(|(_, value)| value);
        found.ok_or_else(|| IdentityError::Damaged(format!("missing field '{key}'")))
    };
    let format = field("format")?.parse().map_err(|_| damaged("'format' is not a number"))?;
    if !(FIRST_FORMAT..=FORMAT).contains(&format) {
        return Err(IdentityError::Newer(format));
    }
    let disk = field("disk")?.parse().map_err(|_| damaged("'disk' is not a valid disk id"))?;
    let boot: u64 = field("boot")?.parse().map_err(|_| damaged("'boot' is not a number"))?;
    if boot >= NUMBER_MAX {
        return Err(damaged("'boot' is out of range"));
    }
    let name = unescape(field("name")?).ok_or(damaged("'name' has an invalid escape sequence"))?;
    let clean = match field("ended")? {
        "in order" => true,
        "no" => false,
        _ => return Err(damaged("'ended' must be 'in order' or 'no'")),
    };
    let stripes = field("stripes").unwrap_or("1");
    let stripes = stripes.parse().map_err(|_| damaged("'stripes' is not a number"))?;
    Ok((Identity { disk, boot: Boot(boot), name, clean, stripes }, format))
}

/// Reverses `escape_default`.
fn unescape(text: &str) -> Option<String> {
    let mut name = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            name.push(c);
            continue;
        }
        name.push(match chars.next()? {
            't' => '\t',
            'r' => '\r',
            'n' => '\n',
            'u' => {
                let hex: String =
                    chars.by_ref().skip(1).take_while(|digit| *digit != '}').collect();
                char::from_u32(u32::from_str_radix(&hex, 16).ok()?)?
            }
            quoted @ ('\\' | '\'' | '"') => quoted,
            _ => return None,
        });
    }
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(name: &str) -> Identity {
        Identity {
            disk: DiskId(0xabc),
            boot: Boot(7),
            name: name.to_owned(),
            clean: true,
            stripes: 4,
        }
    }

    fn render(identity: &Identity, format: u32, ended: bool, is_encrypted: bool) -> String {
        super::render(identity, &history::parse(b"runs = 1 2"), format, ended, is_encrypted)
    }

    #[test]
    fn identity_round_trips() {
        for name in ["127.0.0.1:7946", "a = b", "tab\tquote'\"\\ ünï\n\u{1f980}", ""] {
            for (clean, format) in [(true, FIRST_FORMAT), (false, FORMAT)] {
                let parsed = parse(render(&identity(name), format, clean, clean).as_bytes());
                assert_eq!(parsed.ok(), Some((Identity { clean, ..identity(name) }, format)));
            }
        }
    }

    #[test]
    fn bit_flips_and_truncation_are_detected() {
        let good = render(&identity("node"), FORMAT, true, true).into_bytes();
        for at in 0..good.len() - 1 {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(parse(&bad).is_err(), "bit flip at byte {at}");
        }
        for end in 0..good.len() - 1 {
            assert!(parse(&good[..end]).is_err(), "truncated at byte {end}");
        }
    }

    #[test]
    fn out_of_range_boot_is_corruption() {
        for boot in [NUMBER_MAX, u64::MAX] {
            let rendered =
                render(&Identity { boot: Boot(boot), ..identity("node") }, FORMAT, true, false);
            let parsed = parse(rendered.as_bytes());
            assert!(matches!(parsed, Err(IdentityError::Damaged(_))), "{parsed:?}");
        }
    }

    #[test]
    fn newer_format_is_reported() {
        let body = "format = 99\n";
        let checksum = crc32c(body.as_bytes());
        let newer = parse(format!("{body}checksum = {checksum:08x}\n").as_bytes());
        assert!(matches!(newer, Err(IdentityError::Newer(99))), "{newer:?}");
    }
}
