//! The flags that name the features of a run, one for each row of `FEATURES`.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches};

use crate::worlds::cluster::{FEATURES, FeatureSet};

const BASIC: &str = "basic";
const HEADING: &str = "Features of a cluster (exactly those named; by default the seed chooses)";

/// The named features, or `None` if the seed chooses them.
#[derive(Clone, Copy, Default)]
pub(super) struct FeatureArgs(pub(super) Option<FeatureSet>);

impl Args for FeatureArgs {
    fn augment_args(command: Command) -> Command {
        let flag = |name: &'static str, help: &'static str| {
            Arg::new(name).long(name).help(help).action(ArgAction::SetTrue).help_heading(HEADING)
        };
        let names = FEATURES.iter().map(|feature| feature.name);
        let basic = flag(BASIC, "Enable no feature").conflicts_with_all(names);
        command.arg(basic).args(FEATURES.iter().map(|feature| flag(feature.name, feature.help)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for FeatureArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let named = FeatureSet::matching(|feature| matches.get_flag(feature.name));
        Ok(Self((named != FeatureSet::default() || matches.get_flag(BASIC)).then_some(named)))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: &[&str]) -> Result<Option<Vec<&'static str>>, Error> {
        let command = FeatureArgs::augment_args(Command::new("run").no_binary_name(true));
        let FeatureArgs(set) =
            FeatureArgs::from_arg_matches(&command.try_get_matches_from(flags)?)?;
        Ok(set.map(|set| set.iter().map(|feature| feature.name).collect()))
    }

    #[test]
    fn flags_replace_the_choice_of_the_seed() {
        assert_eq!(parse(&[]).ok(), Some(None));
        assert_eq!(parse(&["--basic"]).ok(), Some(Some(vec![])));
        assert_eq!(parse(&["--mqtt", "--kafka"]).ok(), Some(Some(vec!["kafka", "mqtt"])));
        assert!(parse(&["--basic", "--kafka"]).is_err());
    }
}
