//! The user's question: a failure, and the risks that are acceptable if it happens.

use sprawl_core::cluster::risk::{Failure, Risk};

use super::wording::{count, number, percent, size};

/// The factor by which a chance may exceed its limit, because both are rounded.
const ROUNDING_FACTOR: f64 = 1.0 + 1e-9;

/// A failure, and the highest acceptable chance of each consequence, from 0 to 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Requirement {
    pub(super) failure: Failure,
    /// The limit for the loss of any partition, and for too few nodes.
    pub(super) max_risk: f64,
    pub(super) max_coordinator_risk: f64,
    pub(super) max_quorum_risk: f64,
}

/// A consequence of a failure that costs more than time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    Partition,
    Coordinator,
    Quorum,
    TooFewNodes,
}

impl Requirement {
    /// Returns a requirement with the same limit for every consequence.
    pub(super) fn new(failure: Failure, max_risk: f64) -> Self {
        Self { failure, max_risk, max_coordinator_risk: max_risk, max_quorum_risk: max_risk }
    }

    /// Returns the consequences that are likelier than the user accepts.
    pub(super) fn exceeded(&self, risk: &Risk) -> Vec<Harm> {
        let is_exceeded = |harm: &Harm| harm.chance(risk) > self.limit(*harm) * ROUNDING_FACTOR;
        Harm::ALL.into_iter().filter(is_exceeded).collect()
    }

    /// Describes each consequence that is too likely, with its limit.
    pub(super) fn problems(&self, risk: &Risk) -> Vec<String> {
        let problem = |harm: Harm| {
            format!("{}; the limit is {}", harm.describe(risk), percent(self.limit(harm)))
        };
        self.exceeded(risk).into_iter().map(problem).collect()
    }

    fn limit(&self, harm: Harm) -> f64 {
        match harm {
            Harm::Partition | Harm::TooFewNodes => self.max_risk,
            Harm::Coordinator => self.max_coordinator_risk,
            Harm::Quorum => self.max_quorum_risk,
        }
    }
}

impl Harm {
    const ALL: [Self; 4] = [Self::Partition, Self::Coordinator, Self::Quorum, Self::TooFewNodes];

    fn chance(self, risk: &Risk) -> f64 {
        match self {
            Self::Partition => risk.any_partition_lost,
            Self::Coordinator => risk.any_coordinator_lost,
            Self::Quorum => risk.quorum_lost,
            Self::TooFewNodes => risk.too_few_nodes,
        }
    }

    fn describe(self, risk: &Risk) -> String {
        let what = match self {
            Self::Partition => format!("partitions are lost ({})", size_of_loss(risk)),
            Self::Coordinator => "a coordinator is lost".to_owned(),
            Self::Quorum => "the metadata loses its quorum, so nothing fails over".to_owned(),
            Self::TooFewNodes => "fewer nodes than a minimum ISR remain, so writes stop".to_owned(),
        };
        format!("in {} of such failures, {what}", percent(self.chance(risk)))
    }
}

/// Describes every consequence that is possible, in one clause.
pub(super) fn describe_risk(risk: &Risk) -> String {
    let possible = Harm::ALL.into_iter().filter(|harm| harm.chance(risk) > 0.0);
    let clauses: Vec<String> = possible.map(|harm| harm.describe(risk)).collect();
    if clauses.is_empty() { "nothing can be lost".to_owned() } else { clauses.join("; ") }
}

/// Describes a failure, to follow "the loss of".
pub(super) fn describe_failure(failure: Failure) -> String {
    match failure {
        Failure::Zone => "a zone".to_owned(),
        Failure::Third => "a random third".to_owned(),
        Failure::Nodes(nodes) => count(nodes, "random node"),
    }
}

/// Parses the value of `--survive`.
pub(super) fn parse_failure(text: &str) -> Result<Failure, String> {
    match text {
        "zone" => Ok(Failure::Zone),
        "third" => Ok(Failure::Third),
        _ => match text.parse::<usize>() {
            Ok(nodes) if nodes > 0 => Ok(Failure::Nodes(nodes)),
            _ => Err("a failure is zone, third, or a number of random nodes from 1".to_owned()),
        },
    }
}

/// Parses a percentage into a fraction. Only 0 needs no sign, because 0.5 could mean either.
pub(super) fn parse_chance(text: &str) -> Result<f64, String> {
    let digits = text.strip_suffix('%');
    match digits.unwrap_or(text).trim().parse::<f64>() {
        Ok(value) if (0.0..=100.0).contains(&value) && (digits.is_some() || value <= 0.0) => {
            Ok(value.abs() / 100.0)
        }
        _ => Err("a risk is a percentage from 0% to 100%, such as 0.5%".to_owned()),
    }
}

fn size_of_loss(risk: &Risk) -> String {
    let with_bytes = |partitions: String, bytes: Option<u64>| match bytes {
        Some(bytes) => format!("{partitions} with {}", size(bytes)),
        None => partitions,
    };
    let mean = with_bytes(number(risk.mean_lost_partitions), risk.mean_lost_bytes);
    let worst = with_bytes(risk.worst_lost_partitions.to_string(), risk.worst_lost_bytes);
    let bound = if risk.sampled { "in the worst sample" } else { "at worst" };
    format!("{mean} on average, {worst} {bound}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn risk() -> Risk {
        Risk {
            any_partition_lost: 0.07,
            any_coordinator_lost: 0.01,
            mean_lost_partitions: 10.5,
            worst_lost_partitions: 12,
            mean_lost_bytes: Some(1 << 20),
            worst_lost_bytes: Some(2 << 20),
            ..Risk::default()
        }
    }

    #[test]
    fn each_chance_is_compared_with_its_limit() {
        let within = |limit: f64| Requirement::new(Failure::Third, limit);
        assert!(within(0.0).exceeded(&Risk::default()).is_empty());
        assert_eq!(within(0.0).exceeded(&risk()), [Harm::Partition, Harm::Coordinator]);
        assert_eq!(within(0.01).exceeded(&risk()), [Harm::Partition]);
        assert!(within(0.07).exceeded(&risk()).is_empty());
        let strict = Requirement { max_coordinator_risk: 0.0, ..within(0.07) };
        assert_eq!(strict.exceeded(&risk()), [Harm::Coordinator]);

        let stopped = Risk { quorum_lost: 0.5, too_few_nodes: 1e-12, ..Risk::default() };
        assert_eq!(within(0.0).exceeded(&stopped), [Harm::Quorum, Harm::TooFewNodes]);
        let lenient = Requirement { max_quorum_risk: 0.5, ..within(0.0) };
        assert_eq!(lenient.exceeded(&stopped), [Harm::TooFewNodes]);
    }

    #[test]
    fn loss_has_its_size_beside_its_chance() {
        let expected = "in 7 % of such failures, partitions are lost (10.5 with 1.0 MiB on \
                        average, 12 with 2.0 MiB at worst); the limit is 1 %";
        assert_eq!(Requirement::new(Failure::Third, 0.01).problems(&risk()), [expected]);
    }

    #[test]
    fn risk_is_a_percentage() {
        for (text, chance) in [("0", 0.0), ("0%", 0.0), ("25 %", 0.25), ("100%", 1.0)] {
            assert_eq!(parse_chance(text), Ok(chance));
        }
        for text in ["", "%", "1", "0.5", "-1%", "101%", "NaN%", "1,5%"] {
            assert!(parse_chance(text).is_err(), "{text}");
        }
    }

    #[test]
    fn failure_is_a_word_or_a_number_of_nodes() {
        assert_eq!(parse_failure("zone"), Ok(Failure::Zone));
        assert_eq!(parse_failure("5"), Ok(Failure::Nodes(5)));
        assert!(parse_failure("0").is_err() && parse_failure("half").is_err());
    }
}
