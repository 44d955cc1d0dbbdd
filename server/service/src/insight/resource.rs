//! The resources that are forecast and watched.

use serde::{Deserialize, Serialize};
use sprawl_core::insight::series::Metric;

use crate::monitor::NodeSample;

/// A resource of a node. This is a sent form: append new variants at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resource {
    /// CPU usage.
    Cpu,
    /// Memory usage.
    Memory,
    /// Network traffic.
    Network,
    /// Disk usage.
    Disk,
    /// Messages published per second.
    MessageRate,
    /// Bytes published per second.
    ByteRate,
}

impl Resource {
    /// All resources, in the order of their declaration.
    pub const ALL: [Self; 6] =
        [Self::Cpu, Self::Memory, Self::Network, Self::Disk, Self::MessageRate, Self::ByteRate];

    /// Returns the name that the API uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Network => "network",
            Self::Disk => "disk",
            Self::MessageRate => "message_rate",
            Self::ByteRate => "byte_rate",
        }
    }

    /// Returns the unit of its values.
    pub fn unit(self) -> &'static str {
        match self {
            Self::Cpu | Self::Memory | Self::Disk => "percent",
            Self::Network | Self::ByteRate => "bytes/s",
            Self::MessageRate => "messages/s",
        }
    }

    /// Returns whether the resource is a share of a node's capacity, and not a rate.
    pub(super) fn is_percent(self) -> bool {
        matches!(self, Self::Cpu | Self::Memory | Self::Disk)
    }

    /// Returns whether the resource is published traffic, which topics have too.
    pub(super) fn is_traffic(self) -> bool {
        matches!(self, Self::MessageRate | Self::ByteRate)
    }

    pub(super) fn metric(self) -> Metric {
        match self {
            Self::Cpu => Metric::Cpu,
            Self::Memory => Metric::Memory,
            Self::Network => Metric::Network,
            Self::Disk => Metric::Disk,
            Self::MessageRate => Metric::MessageRate,
            Self::ByteRate => Metric::ByteRate,
        }
    }

    pub(super) fn of_node(self, node: &NodeSample) -> f64 {
        match self {
            Self::Cpu => node.cpu,
            Self::Memory => node.memory,
            Self::Network => node.network,
            Self::Disk => node.disk,
            Self::MessageRate => node.message_rate,
            Self::ByteRate => node.byte_rate,
        }
    }

    /// Limits a forecast to the values that the resource can have.
    pub(super) fn clamp(self, value: f64) -> f64 {
        value.clamp(0.0, if self.is_percent() { 100.0 } else { f64::MAX })
    }

    /// Returns the deviation below which nothing is an anomaly, however steady the past was.
    pub(super) fn min_deviation(self) -> f64 {
        match self {
            Self::Cpu => 40.0,
            Self::Memory => 15.0,
            Self::Disk => 5.0,
            Self::Network => 10e6,
            Self::MessageRate => 100.0,
            Self::ByteRate => 1e6,
        }
    }

    /// Returns the name for the start of a sentence.
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Cpu => "CPU use",
            Self::Memory => "Memory use",
            Self::Network => "Network traffic",
            Self::Disk => "Disk use",
            Self::MessageRate => "The message rate",
            Self::ByteRate => "The byte rate",
        }
    }

    pub(super) fn format(self, value: f64) -> String {
        match self {
            Self::Cpu | Self::Memory | Self::Disk => format!("{value:.0} %"),
            Self::Network | Self::ByteRate if value < 1e6 => format!("{:.0} kB/s", value / 1e3),
            Self::Network | Self::ByteRate => format!("{:.1} MB/s", value / 1e6),
            Self::MessageRate => format!("{value:.0} messages/s"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_byte_rate_is_not_rounded_to_zero() {
        let texts = [12_300.0, 2_340_000.0].map(|rate| Resource::ByteRate.format(rate));
        assert_eq!(texts, ["12 kB/s", "2.3 MB/s"]);
    }
}
