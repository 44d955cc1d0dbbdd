//! The file that holds the profiles.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, anyhow};
use serde::{Deserialize, Serialize};
use sprawl_server_formats::text;

use crate::security::files::{self, NewFile};
use crate::{input_file, output};

/// The content of the file. It has no `Debug`, because it may hold tokens.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Profiles {
    pub(super) current: Option<String>,
    pub(super) profiles: BTreeMap<String, Profile>,
}

/// The connection options for one cluster.
#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Profile {
    pub(super) nodes: Vec<String>,
    pub(super) token: Option<String>,
    pub(super) ca_cert: Option<PathBuf>,
    pub(super) cert: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
}

impl Profiles {
    /// Reads the file. A missing one has no profiles.
    pub(super) fn load() -> anyhow::Result<Self> {
        // A home that cannot be entered, as after `sudo -u`, must not fail every command.
        let Some(path) = location().filter(|path| path.exists()) else {
            return Ok(Self::default());
        };
        let name = path.display();
        let bytes = fs::read(&path).with_context(|| format!("cannot read {name}"))?;
        let content = input_file::to_text(&path, &bytes)?;
        let loaded: Self = toml::from_str(&content).map_err(|error| {
            // The parser's message may quote a token.
            let offset = error.span().map_or(0, |span| span.start);
            let (line, column) = text::line_and_column(content.as_bytes(), offset);
            anyhow!(
                "invalid profile file {name}, line {line}, column {column}: expected TOML with \
                 [profiles.NAME], nodes = [\"URL\"], and optionally token, ca_cert, cert and key, \
                 with straight quotes, no non-breaking spaces and no Markdown fence"
            )
        })?;
        let is_public = path.metadata().is_ok_and(|it| it.permissions().mode() & 0o004 != 0);
        if is_public && loaded.profiles.values().any(|profile| profile.token.is_some()) {
            output::warn(&format!("every user can read the tokens in {name}; use chmod 600"));
        }
        Ok(loaded)
    }

    /// Replaces the file atomically, or the target of a link to it.
    pub(super) fn save(&self) -> anyhow::Result<()> {
        let path = location().context("HOME is not set; set SPRAWL_PROFILES_FILE")?;
        let path = path.canonicalize().or_else(|_| std::path::absolute(&path))?;
        let parts = path.parent().zip(path.file_name().and_then(|name| name.to_str()));
        let (folder, name) = parts.context("SPRAWL_PROFILES_FILE does not name a file")?;
        files::replace(folder, &[NewFile::secret(name, toml::to_string(self)?)])
    }

    pub(super) fn get(&self, name: &str) -> anyhow::Result<&Profile> {
        let missing = || format!("there is no profile '{name}'; `sprawlctl profiles` lists them");
        self.profiles.get(name).with_context(missing)
    }
}

/// Resolves a path in the file, which may begin with `~/` or be relative to the file.
pub(super) fn resolve(path: &Path) -> PathBuf {
    match path.strip_prefix("~").ok().zip(variable("HOME")) {
        Some((rest, home)) => home.join(rest),
        None => location().unwrap_or_default().with_file_name("").join(path),
    }
}

fn location() -> Option<PathBuf> {
    let folder = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    variable("SPRAWL_PROFILES_FILE").or(folder.map(|it| it.join("sprawl/profiles.toml")))
}

fn variable(name: &str) -> Option<PathBuf> {
    env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}
