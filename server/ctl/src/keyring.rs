//! `sprawlctl keyring`: edits keyring files for end-to-end encryption. It contacts no node, and
//! prints only key ids.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use serde_json::json;
use sprawl_client::Keyring;
use sprawl_server_formats::duration;

use crate::output::{self, Format};
use crate::random;
use crate::security::files::{self, NewFile};

/// The subcommands of `keyring`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Creates a keyring with one new key, in a file that only its owner can read
    Create(NewKey),
    /// Adds a new key that encrypts from now on; the other keys still decrypt
    Rotate(NewKey),
    /// Adds a new key that only decrypts, so that consumers can get it before it is promoted
    Add(NewKey),
    /// Makes a key the one that encrypts
    Promote(ExistingKey),
    /// Removes a key for good; the messages that it encrypted can no longer be read
    Remove(ExistingKey),
    /// Lists the ids of the keys
    List {
        /// The keyring
        file: PathBuf,
    },
}

/// A key to generate.
#[derive(Debug, Args)]
pub(crate) struct NewKey {
    /// The keyring
    file: PathBuf,
    /// The id of the key; defaults to the date and random digits
    #[arg(long)]
    id: Option<String>,
}

/// A key of a keyring.
#[derive(Debug, Args)]
pub(crate) struct ExistingKey {
    /// The keyring
    file: PathBuf,
    /// The id of the key
    id: String,
}

/// The lines of a valid keyring, with its comments. It has no `Debug`, because it holds the keys.
struct Lines(Vec<String>);

/// Runs a subcommand, and prints the resulting key ids.
pub(crate) fn run(command: Command, format: Format) -> anyhow::Result<bool> {
    let keyring = match command {
        Command::Create(key) => create(&key)?,
        Command::Rotate(key) => edit(&key.file, |lines| {
            let line = lines.generate(key.id.as_deref())?;
            lines.put_first(line);
            Ok(())
        })?,
        Command::Add(key) => edit(&key.file, |lines| {
            let line = lines.generate(key.id.as_deref())?;
            lines.0.push(line);
            Ok(())
        })?,
        Command::Promote(key) => edit(&key.file, |lines| {
            let line = lines.take(&key.id)?;
            lines.put_first(line);
            Ok(())
        })?,
        Command::Remove(key) => edit(&key.file, |lines| {
            let encrypts = lines.ids().next() == Some(key.id.as_str());
            ensure!(!encrypts, "key '{}' encrypts; rotate or promote another key first", key.id);
            lines.take(&key.id).map(drop)
        })?,
        Command::List { file } => Keyring::load(file)?,
    };
    print(&keyring, format).map(|()| true)
}

fn create(key: &NewKey) -> anyhow::Result<Keyring> {
    let text = Lines(Vec::new()).generate(key.id.as_deref())? + "\n";
    let keyring = Keyring::parse(text.as_bytes())?;
    let path = std::path::absolute(&key.file).context("cannot resolve the keyring's path")?;
    let (dir, name) = split(&path)?;
    files::create(dir, &[NewFile::secret(name, text)], "use `keyring rotate` to add a key")?;
    Ok(keyring)
}

/// Changes a keyring, and replaces its file atomically.
fn edit(
    file: &Path,
    change: impl FnOnce(&mut Lines) -> anyhow::Result<()>,
) -> anyhow::Result<Keyring> {
    let unreadable = || format!("cannot load the keyring {}", file.display());
    // Following a symbolic link changes the file that the clients read, and keeps the link.
    let path = file.canonicalize().with_context(unreadable)?;
    let (dir, name) = split(&path)?;
    // Concurrent edits would lose a key. The lock is on the folder, because the file is replaced.
    let _lock = File::open(dir)
        .and_then(|folder| folder.lock().map(|()| folder))
        .with_context(|| format!("cannot lock {}", dir.display()))?;
    let mut lines = Lines::read(&path).with_context(unreadable)?;
    change(&mut lines)?;
    let text = lines.0.join("\n") + "\n";
    let keyring = Keyring::parse(text.as_bytes())?;
    files::replace(dir, &[NewFile::secret(name, text)])?;
    if path.metadata().is_ok_and(|metadata| metadata.mode() & 0o004 != 0) {
        output::warn(&format!("every user can read {}; use chmod 600", file.display()));
    }
    Ok(keyring)
}

fn split(path: &Path) -> anyhow::Result<(&Path, &str)> {
    let name = path.file_name().and_then(|name| name.to_str());
    path.parent().zip(name).context("the keyring's path must end in a UTF-8 file name")
}

fn print(keyring: &Keyring, format: Format) -> anyhow::Result<()> {
    let keys = keyring.ids().enumerate().map(|(index, id)| (id, index == 0));
    match format {
        Format::Json => {
            let keys: Vec<_> =
                keys.map(|(id, first)| json!({"id": id, "encrypts": first})).collect();
            output::line(&json!({"keys": keys}).to_string())
        }
        Format::Text => {
            let rows = keys.map(|(id, first)| [id, if first { "encrypts" } else { "decrypts" }]);
            let rows = [["ID", "USE"]].into_iter().chain(rows);
            output::table(&rows.map(|row| row.map(str::to_owned).to_vec()).collect::<Vec<_>>())
        }
    }
}

// The errors quote only ids that are in the keyring: another one may be a misplaced key.
impl Lines {
    fn read(path: &Path) -> anyhow::Result<Self> {
        ensure!(path.is_file(), "it is not a regular file");
        let mut bytes = Vec::new();
        File::open(path)?.take(Keyring::FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        Keyring::parse(&bytes)?;
        let text = str::from_utf8(&bytes)?.trim_start_matches('\u{feff}');
        Ok(Self(text.lines().map(str::to_owned).collect()))
    }

    fn ids(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|line| id_of(line))
    }

    /// Returns the line of a new key.
    fn generate(&self, id: Option<&str>) -> anyhow::Result<String> {
        let id = match id {
            Some(id) => id.to_owned(),
            None => {
                format!("{:.10}-{}", duration::rfc3339(duration::wall_now()), random::run_id()?)
            }
        };
        ensure!(Keyring::is_valid_id(&id), "--id must be 1 to 64 characters of A-Z a-z 0-9 . _ -");
        ensure!(self.ids().all(|other| other != id), "the keyring already has the key '{id}'");
        Ok(format!("{id}={}", STANDARD.encode(random::bytes(Keyring::KEY_BYTES)?)))
    }

    fn put_first(&mut self, line: String) {
        let first = self.0.iter().position(|line| id_of(line).is_some());
        self.0.insert(first.unwrap_or(self.0.len()), line);
    }

    fn take(&mut self, id: &str) -> anyhow::Result<String> {
        let index = self.0.iter().position(|line| id_of(line) == Some(id));
        Ok(self.0.remove(index.context("the keyring has no key with this id; see `keyring list`")?))
    }
}

fn id_of(line: &str) -> Option<&str> {
    line.split_once('=').map(|(id, _)| id.trim()).filter(|id| !id.starts_with('#'))
}
