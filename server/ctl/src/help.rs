//! Groups the commands in the help, which clap lists under a single heading.

use clap::Command;

/// The headings, each with the names of its commands. Man pages rely on the last word.
const GROUPS: [(&str, &str); 7] = [
    ("Message commands", "publish subscribe fetch tail dead-letters"),
    ("Topic and consumer commands", "topics ls subscriptions groups offsets clients mqtt"),
    ("Stream processing commands", "sql jobs functions connectors schemas"),
    ("Security commands", "auth tokens users roles acls owners quotas audit security keyring"),
    ("Cluster commands", "sandbox status nodes dht cluster store encryption"),
    ("Recovery commands", "backup backups restore archive mirror"),
    ("Diagnostic commands", "top diagnose warnings memory ai test bench support-bundle"),
];
/// The heading of the commands that are in no group.
const OTHERS: &str = "Other commands";

/// Replaces the list of commands in the help of `program` with a grouped one.
pub(crate) fn grouped(program: Command) -> Command {
    let width = program.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or(0);
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n");
    for heading in GROUPS.map(|(heading, _)| heading).into_iter().chain([OTHERS]) {
        template += &format!("\n{heading}:\n");
        for command in program.get_subcommands().filter(|it| heading_of(it) == heading) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            template += &format!("  {:width$}  {about}\n", command.get_name());
        }
    }
    template += &format!("  {:width$}  Prints the help of a command\n", "help");
    program.help_template(template + "\nOptions:\n{options}")
}

fn heading_of(command: &Command) -> &'static str {
    let has_command = |names: &str| names.split(' ').any(|name| name == command.get_name());
    GROUPS.into_iter().find(|(_, names)| has_command(names)).map_or(OTHERS, |(heading, _)| heading)
}
