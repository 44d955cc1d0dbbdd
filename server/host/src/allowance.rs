//! The CPU cores that are reserved for a node, such as the request of a Kubernetes pod.

use std::str::FromStr;

/// The largest allowance, in thousandths of a core.
const MILLICORES_MAX: f64 = 1e9;

/// A number of cores, written as `4`, `0.5` or `500m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CpuAllowance {
    millicores: u32,
}

/// The reason why a text is not a [`CpuAllowance`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadCpuAllowance {
    /// The text is not a number.
    #[error("expected a number of cores, such as 4, 0.5 or 500m")]
    Syntax,
    /// The number is negative or too large.
    #[error("must be between 0 and 1000000 cores")]
    Range,
}

impl CpuAllowance {
    /// Returns the number of cores. Zero gives `None`: as in Kubernetes, it reserves nothing.
    #[must_use]
    pub fn cores(self) -> Option<f64> {
        (self.millicores > 0).then(|| f64::from(self.millicores) / 1e3)
    }
}

impl FromStr for CpuAllowance {
    type Err = BadCpuAllowance;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (number, unit) = text.strip_suffix('m').map_or((text, 1e3), |number| (number, 1.0));
        let millicores = unit * number.parse::<f64>().map_err(|_| BadCpuAllowance::Syntax)?;
        if !(0.0..=MILLICORES_MAX).contains(&millicores) {
            return Err(BadCpuAllowance::Range);
        }
        Ok(Self { millicores: millicores.round() as u32 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cores_and_millicores_are_parsed() {
        let cores = |text: &str| text.parse().map(CpuAllowance::cores);
        let expected = [Some(4.0), Some(0.5), Some(0.25), None];
        assert_eq!(["4", "0.5", "250m", "0"].map(cores), expected.map(Ok));
        for text in ["", "m", "two", "1Gi"] {
            assert_eq!(cores(text), Err(BadCpuAllowance::Syntax), "{text}");
        }
        for text in ["-1", "NaN", "inf", "1e7"] {
            assert_eq!(cores(text), Err(BadCpuAllowance::Range), "{text}");
        }
    }
}
