//! Adds alternative spellings to the whole command tree, so that all commands accept the same.

use clap::{Arg, ArgAction, ArgMatches, Command};

/// The id of the positional argument that stands for `--topic`.
pub(crate) const POSITIONAL_TOPIC: &str = "positional_topic";

/// The commands that are accepted with and without their final `s`.
const PLURALS: &str = "acls archives clients completions connectors dead-letters functions groups \
    jobs keyrings mirrors nodes offsets owners profiles quotas roles schemas subscriptions tokens \
    topics users warnings";

/// Accepts singular and plural commands, both `show` and `describe`, and `ls` for `list`.
pub(crate) fn with_aliases(program: Command) -> Command {
    program.mut_subcommands(|command| {
        let pairs = PLURALS.split(' ').map(|plural| [plural, plural.trim_end_matches('s')]);
        with_verbs(pairs.fold(command, with_synonym))
    })
}

/// Accepts a positional topic for `-t`, unless that is an optional list in an object's settings.
///
/// A line that has such topics is parsed again with them as `given`. They become the default of
/// the flag, so a command reads only its flag.
pub(crate) fn with_positional_topic(command: Command, given: &[&'static str]) -> Command {
    if command.has_subcommands() {
        return command.mut_subcommands(|inner| with_positional_topic(inner, given));
    }
    let is_flag = |it: &&Arg| {
        it.get_short() == Some('t') && matches!(it.get_long(), Some("topic" | "topics"))
    };
    let is_topic = |it: &Arg| it.get_value_names().is_some_and(|names| names[0] == "TOPIC");
    if command.get_positionals().any(is_topic) {
        return command;
    }
    let flag = command.get_arguments().find(is_flag).cloned();
    let Some(flag) = flag else { return command };
    // In `quotas update q --principal a b`, the stray word must not replace the topics.
    let is_optional_list =
        !flag.is_required_set() && matches!(flag.get_action(), ArgAction::Append);
    if is_optional_list && command.get_positionals().next().is_some() {
        return command;
    }
    let positional = Arg::new(POSITIONAL_TOPIC)
        .value_name("TOPIC")
        .help("The same as -t")
        .action(flag.get_action().clone())
        .value_parser(flag.get_value_parser().clone())
        .conflicts_with(flag.get_id().clone());
    command.arg(positional).mut_arg(flag.get_id().as_str(), |mut flag| {
        if flag.is_required_set() {
            flag = flag.required(false).required_unless_present(POSITIONAL_TOPIC);
        }
        flag.default_values(given.iter().copied())
    })
}

/// Returns the positional topics of a line. They are leaked, because clap needs static defaults.
pub(crate) fn positional_topics(matches: &ArgMatches) -> Vec<&'static str> {
    if let Some((_, inner)) = matches.subcommand() {
        return positional_topics(inner);
    }
    let topics = matches.try_get_raw(POSITIONAL_TOPIC).ok().flatten().into_iter().flatten();
    topics.map(|topic| &*topic.to_string_lossy().into_owned().leak()).collect()
}

fn with_verbs(command: Command) -> Command {
    command.mut_subcommands(|inner| {
        let lists = inner.get_name() == "list" || inner.get_all_aliases().any(|it| it == "list");
        let inner = if lists { inner.alias("ls") } else { inner };
        with_verbs(with_synonym(inner, ["show", "describe"]))
    })
}

/// Gives a command that has one of two names the other as an alias.
fn with_synonym(command: Command, names: [&'static str; 2]) -> Command {
    match names.iter().position(|name| *name == command.get_name()).map(|at| names[1 - at]) {
        Some(other) if !command.get_all_aliases().any(|it| it == other) => command.alias(other),
        Some(_) | None => command,
    }
}
