//! Settings that depend on the environment: `~` in paths, AWS variables, and warnings about
//! variables that have no effect.

use std::path::Path;

use super::all_options;
use super::options::{OptionId, OptionSpec};
use super::{ConfigError, RawOptions, Source};

const PREFIX: &str = "SPRAWL_";
/// Minimum similarity, from 0 to 1, at which an option is suggested for an unknown name.
const SIMILARITY_MIN: f64 = 0.4;

/// Looks up an environment variable. Empty variables count as unset.
pub(super) type Variables<'a> = &'a dyn Fn(&'static str) -> Option<String>;

impl RawOptions {
    /// Replaces a leading `~` in a path option with the home directory.
    pub(super) fn expand_home(
        &mut self,
        key: OptionId,
        variables: Variables<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<(), ConfigError> {
        let Some((source, path)) = self.0.get_mut(&key) else { return Ok(()) };
        if !path.starts_with(['~', '$']) {
            return Ok(());
        }
        // Version 0.1.0 took such a path literally. Expanding it now would abandon that data.
        if Path::new(path).exists() {
            warnings.push(format!(
                "{source}: '{path}' exists below the working directory and is used without \
                 expansion; move it, or write './{path}'"
            ));
            return Ok(());
        }
        let invalid = |why: &str| ConfigError::Value(source.clone(), format!("'{path}': {why}"));
        let rest = path.strip_prefix('~').filter(|rest| rest.is_empty() || rest.starts_with('/'));
        let rest = rest.ok_or_else(|| invalid("only ~/ is expanded; write the full path"))?;
        let home = variables("HOME").ok_or_else(|| invalid("HOME is not set; write the full path"));
        *path = format!("{}{rest}", home?);
        Ok(())
    }

    /// Fails if a secret, a key or the path of one is empty or only white space.
    pub(super) fn reject_empty_secrets(&self) -> Result<(), ConfigError> {
        for (key, (source, value)) in &self.0 {
            // Without S3, its variables may be meant for another program.
            let is_of_s3 = matches!(key, OptionId::S3AccessKey | OptionId::S3SecretKey);
            let is_used = !is_of_s3 || self.uses_s3();
            if key.must_not_be_empty() && is_used && value.trim().is_empty() {
                let why = "must not be empty; give it a value, or remove it";
                return Err(ConfigError::Value(source.clone(), why.to_owned()));
            }
        }
        Ok(())
    }

    fn uses_s3(&self) -> bool {
        let storage_type = self.0.get(&OptionId::StorageType);
        storage_type.is_some_and(|(_, name)| name.trim().eq_ignore_ascii_case("s3"))
    }

    /// Falls back to the region and endpoint variables of AWS if the storage type is `s3`.
    pub(super) fn apply_aws_variables(&mut self, variables: Variables<'_>) {
        if !self.uses_s3() {
            return;
        }
        for name in ["AWS_REGION", "AWS_DEFAULT_REGION"] {
            if let Some(region) = variables(name) {
                self.set_if_absent(OptionId::S3Region, Source::Variable(name), region);
            }
        }
        let ignores = variables("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS");
        if ignores.is_some_and(|value| value.trim().eq_ignore_ascii_case("true")) {
            return;
        }
        for name in ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"] {
            if let Some(url) = variables(name) {
                self.set_if_absent(OptionId::S3Endpoint, Source::Variable(name), url);
            }
        }
    }

    /// Drops the variables that describe a service. For one named `sprawl-kafka`, Kubernetes sets
    /// `SPRAWL_KAFKA_PORT=tcp://…` in every pod of the namespace.
    pub(super) fn drop_service_links(&mut self, warnings: &mut Vec<String>) {
        self.0.retain(|_, (source, value)| {
            let is_link = matches!(source, Source::Variable(name) if is_service_link(name, value));
            warnings.extend(is_link.then(|| format!("ignoring {source}, which is a service link")));
            !is_link
        });
    }

    /// Warns about `MINIO_*` variables. Called only if the node does not use S3.
    pub(super) fn unused_minio_variables(&self) -> Option<String> {
        let names = self.0.values().filter_map(|(source, _)| match source {
            Source::Variable(name) if name.starts_with("MINIO_") => Some(*name),
            Source::Variable(_) | Source::Flag(_) | Source::Key(_) => None,
        });
        let names = names.collect::<Vec<_>>().join(", ");
        (!names.is_empty()).then(|| {
            format!("ignoring {names}: nothing is archived to S3 without --storage-type s3")
        })
    }

    /// Warns about leading or trailing white space in options whose values are used verbatim.
    pub(super) fn padded_values(&self) -> impl Iterator<Item = String> {
        let padded =
            self.0.iter().filter(|(key, (_, text))| key.is_verbatim() && text.trim() != text);
        padded.map(|(_, (source, _))| {
            format!("{source} begins or ends with white space, which counts as part of its value")
        })
    }
}

/// Returns a warning if `name` looks like a variable of Sprawl but is not one.
pub(super) fn unknown_variable(name: &str, value: &str) -> Option<String> {
    let upper = name.to_ascii_uppercase();
    let rest = upper.strip_prefix(PREFIX)?;
    if all_options().any(|option| option.variable == name) || is_for_other_program(rest, value) {
        return None;
    }
    let advice = match closest(rest) {
        Some(option) => format!("did you mean {}?", option.variable),
        None => "--help lists the known ones".to_owned(),
    };
    Some(format!("ignoring the unknown variable {}; {advice}", name.escape_debug()))
}

/// Returns whether an environment variable is meant for `sprawlctl`, or was set by Kubernetes for a
/// service. Such variables cause no warning.
fn is_for_other_program(name: &str, value: &str) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    let is_service =
        |pair: &[&str]| matches!(pair, ["SERVICE", "HOST" | "PORT"] | [_, "TCP" | "UDP"]);
    matches!(name, "NODES" | "TOKEN" | "CA_CERT" | "CERT" | "KEY" | "KEYRING")
        || matches!(name, "PROFILE" | "PROFILES_FILE" | "SQL_HISTORY" | "URL")
        || is_service_link(name, value)
        || words.windows(2).any(is_service)
}

fn is_service_link(name: &str, value: &str) -> bool {
    name.ends_with("PORT") && matches!(value.split_once("://"), Some(("tcp" | "udp" | "sctp", _)))
}

/// Finds the option whose key or variable is most similar to `name`.
pub(super) fn closest(name: &str) -> Option<&'static OptionSpec> {
    let name = name.to_ascii_lowercase();
    let similarity = |option: &OptionSpec| {
        let variable = option.variable.trim_start_matches(PREFIX).to_ascii_lowercase();
        let to = |known: &str| strsim::normalized_damerau_levenshtein(&name, known);
        to(&option.key_name()).max(to(&variable))
    };
    // No option is this long, and the comparison takes quadratic memory.
    if name.len() > 100 {
        return None;
    }
    let best =
        all_options().map(|option| (similarity(option), option)).max_by(|a, b| a.0.total_cmp(&b.0));
    best.filter(|(similarity, _)| *similarity >= SIMILARITY_MIN).map(|(_, option)| option)
}
