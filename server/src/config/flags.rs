//! Parses the command line with clap. Go-style flags (`-bindAddr=x`) are first rewritten to their
//! long form.

use std::collections::BTreeMap;

use clap::builder::ValueParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, Command};

use super::ConfigError;
use super::options::{OptionId, OptionSpec, ValueKind};
use super::{all_options, help};
use crate::LONG_VERSION;

pub(super) const CHECK: &str = "check-config";
pub(super) const SHOW: &str = "show-config";
/// The switches that have no variable and no key, with their descriptions.
const MODES: [(&str, &str); 3] = [
    (CHECK, "Check the options and their files, and exit"),
    (SHOW, "Print the options without secrets, and exit"),
    ("detailed-exit-codes", "Exit with 78 if a restart cannot help"),
];

/// A parsed command line.
pub(super) enum Parsed {
    /// Flag values by flag name.
    Flags(BTreeMap<&'static str, String>),
    /// Text to print before exiting: the help or the version.
    Print(String),
}

/// Parses the arguments, which must not include the program name.
pub(super) fn parse(arguments: Vec<String>) -> Result<Parsed, ConfigError> {
    let arguments =
        arguments.into_iter().map(|argument| rewrite_go_flag(&argument).unwrap_or(argument));
    let arguments: Vec<String> = ["sprawl".to_owned()].into_iter().chain(arguments).collect();
    check_values_present(&arguments)?;
    let matches = match command().try_get_matches_from(&arguments) {
        Ok(matches) => matches,
        Err(error) => {
            return match error.kind() {
                ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
                    Ok(Parsed::Print(error.to_string()))
                }
                _ => Err(ConfigError::CommandLine(describe(&error, &arguments))),
            };
        }
    };
    let value = |option: &OptionSpec| {
        let values: Vec<String> = matches.get_many(option.flag)?.cloned().collect();
        Some((option.flag, values.join(",")))
    };
    let modes = [CHECK, SHOW].into_iter().filter(|mode| matches.get_flag(mode));
    let modes = modes.map(|mode| (mode, String::new()));
    Ok(Parsed::Flags(all_options().filter_map(value).chain(modes).collect()))
}

/// Rejects a flag whose value is missing, as in `--data-dir --found` after an empty shell variable.
/// Values may begin with a dash, so clap would take the second flag as the value of the first.
fn check_values_present(arguments: &[String]) -> Result<(), ConfigError> {
    let option = |argument: &str| {
        let name = argument.strip_prefix("--")?;
        all_options().find(|option| option.flag == name || option.alias == Some(name))
    };
    for (first, second) in arguments.iter().zip(&arguments[1..]) {
        let second = second.split('=').next().unwrap_or(second);
        let is_flag = option(second).is_some()
            || MODES.iter().any(|(mode, _)| second.strip_prefix("--") == Some(*mode));
        if option(first).is_some_and(|option| !option.is_switch) && is_flag {
            let why = format!("{first} needs a value, but {second} follows it");
            return Err(ConfigError::CommandLine(why));
        }
    }
    Ok(())
}

/// Describes an error without quoting a stray value, which may be part of a secret.
fn describe(error: &clap::Error, arguments: &[String]) -> String {
    if let Some(ContextValue::String(stray)) = error.get(ContextKind::InvalidArg)
        && error.kind() == ErrorKind::UnknownArgument
        && !stray.starts_with('-')
    {
        let position = arguments.iter().rposition(|argument| argument == stray).unwrap_or(0);
        return format!("unexpected argument {position}: it is neither a flag nor a flag's value");
    }
    one_line(&error.to_string())
}

fn command() -> Command {
    let mut command = Command::new("sprawl")
        .version(LONG_VERSION)
        .about("Runs a node of Sprawl, a distributed publish/subscribe broker.")
        .after_help("These are the common options; --help lists all, with their variables.")
        .after_long_help(
            "Every option with an environment variable can also be set in the configuration \
             file. Flags override variables, and variables override the file. Go-style flags \
             such as -bindAddr=127.0.0.1 are also accepted.",
        );
    for (mode, help) in MODES {
        command = command.arg(Arg::new(mode).long(mode).action(ArgAction::SetTrue).help(help));
    }
    let mut options: Vec<_> = all_options().collect();
    options.sort_by_key(|option| help::heading(option.flag));
    for option in options {
        let argument = argument(option)
            .help_heading(help::heading(option.flag).1)
            .long_help(format!("{} [env: {}]", option.help, option.variable));
        command = command.arg(match help::summary(option.flag) {
            Some(summary) => argument.help(summary),
            None => argument.hide_short_help(true),
        });
    }
    command
}

fn argument(option: &'static OptionSpec) -> Arg {
    let argument = Arg::new(option.flag).long(option.flag);
    let argument = match option.alias {
        Some(alias) => argument.alias(alias),
        None => argument,
    };
    if option.is_switch {
        let argument = argument.value_name("BOOL").num_args(0..=1).require_equals(true);
        return argument.default_missing_value("true");
    }
    let is_list = matches!(
        option.key,
        OptionId::Security(_, ValueKind::List) | OptionId::KafkaListeners | OptionId::MqttListeners
    );
    // Allow values that begin with a dash, so that the option's own parser reports a precise error.
    argument
        .value_name(option.value)
        .value_parser(ValueParser::string())
        .action(if is_list { ArgAction::Append } else { ArgAction::Set })
        .allow_hyphen_values(true)
}

/// Rewrites a Go-style flag (`-bindAddr=x` or `-bindAddr`) to its long form.
fn rewrite_go_flag(argument: &str) -> Option<String> {
    let named = argument.strip_prefix('-')?;
    let named = named.strip_prefix('-').unwrap_or(named);
    let (name, value) = match named.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (named, None),
    };
    let matches_name = |flag: &str| camel_case(flag) == name;
    let option = all_options()
        .find(|option| matches_name(option.flag) || option.alias.is_some_and(matches_name))?;
    Some(match value {
        Some(value) => format!("--{}={value}", option.flag),
        None => format!("--{}", option.flag),
    })
}

/// Converts `bind-addr` to `bindAddr`.
fn camel_case(flag: &str) -> String {
    let mut parts = flag.split('-');
    let mut name = parts.next().unwrap_or("").to_owned();
    for part in parts {
        let (first, rest) = part.split_at(part.len().min(1));
        name.push_str(&first.to_ascii_uppercase());
        name.push_str(rest);
    }
    name
}

/// Reduces a clap error to one line, without the usage text.
fn one_line(message: &str) -> String {
    let message = message.strip_prefix("error: ").unwrap_or(message);
    let lines = message.lines().map(str::trim).take_while(|line| !line.starts_with("Usage:"));
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    lines.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_style_flags_are_rewritten() {
        for (given, wanted) in [
            ("-bindAddr=1.2.3.4", Some("--bind-addr=1.2.3.4")),
            ("--httpPort", Some("--http-port")),
            ("-diskStoragePath=/d", Some("--data-dir=/d")),
            ("-s3Bucket=b", Some("--s3-bucket=b")),
            ("-memoryMaxSize=1", Some("--memory-max-size=1")),
            ("-seeds=a=b", Some("--seeds=a=b")),
            ("--bind-addr=1.2.3.4", None),
            ("-unknownFlag", None),
            ("bindAddr", None),
        ] {
            assert_eq!(rewrite_go_flag(given).as_deref(), wanted, "{given}");
        }
    }

    #[test]
    fn the_command_is_consistent() {
        command().debug_assert();
    }
}
