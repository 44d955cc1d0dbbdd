//! `--show-config`: the merged options as a configuration file, without secrets.

use sprawl_server_http::api::StartOption;

use super::options::{OptionId, OptionSpec};
use super::{RawOptions, all_options, help};

impl RawOptions {
    /// Lists every option with its value and source. Defaults and secrets are comments.
    pub(super) fn show(&self) -> String {
        let mut options: Vec<_> = all_options().collect();
        options.sort_by_key(|option| help::heading(option.flag));
        let groups = options.chunk_by(|a, b| help::heading(a.flag) == help::heading(b.flag));
        let sections = groups.map(|group| {
            let lines: Vec<String> = group.iter().map(|option| self.line(option)).collect();
            format!("## {}\n{}\n", help::heading(group[0].flag).1, lines.join("\n"))
        });
        sections.collect::<Vec<_>>().join("\n")
    }

    /// Lists the options that are set.
    pub(super) fn start_options(&self) -> Vec<StartOption> {
        let set = all_options().filter_map(|option| {
            let (source, value) = self.0.get(&option.key)?;
            let value = (!is_hidden(option, value)).then(|| value.clone());
            Some(StartOption { name: option.key_name(), value, source: source.to_string() })
        });
        set.collect()
    }

    fn line(&self, option: &OptionSpec) -> String {
        let key = option.key_name();
        let Some((source, value)) = self.0.get(&option.key) else {
            let default = option.help.split_once("[default: ").and_then(|it| it.1.rsplit_once(']'));
            return match default {
                Some((default, _)) => format!("# {key}: by default {default}"),
                None => format!("# {key}: not set"),
            };
        };
        if is_hidden(option, value) {
            return format!("# {key}: hidden, from {source}");
        }
        // A file cannot name another file.
        if option.key == OptionId::Config {
            return format!("# {key}: {}, from {source}", value.escape_debug());
        }
        format!("{key} = {}  # {source}", toml::Value::from(value.as_str()))
    }
}

fn is_hidden(option: &OptionSpec, value: &str) -> bool {
    option.key.is_secret() || option.key == OptionId::S3AccessKey || has_secret_url(value)
}

/// Whether a value has a URL with a user, or a web URL with a query.
fn has_secret_url(value: &str) -> bool {
    let value = value.to_ascii_lowercase();
    let is_web = value.contains("http://") || value.contains("https://");
    (value.contains("://") && value.contains('@')) || (is_web && value.contains('?'))
}
