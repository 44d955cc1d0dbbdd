//! Encodes a snapshot as OpenMetrics text, or in the classic Prometheus format.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use sprawl_server_service::statistics::snapshot::{Family, Histogram, Labels, Number, Series};

/// A text format. Both have the same samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TextFormat {
    OpenMetrics,
    /// Version 0.0.4, which declares a counter with the suffix `_total`, and has no end marker.
    Classic,
}

impl TextFormat {
    /// Selects the classic format only if an `Accept` header lists plain text, but not OpenMetrics.
    pub(super) fn accepted(accept: &str) -> Self {
        let is_classic =
            accept.contains("text/plain") && !accept.contains("application/openmetrics-text");
        if is_classic { Self::Classic } else { Self::OpenMetrics }
    }

    pub(super) fn media_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Classic => "text/plain; version=0.0.4; charset=utf-8",
        }
    }

    pub(super) fn encode(self, families: Vec<Family>) -> Result<String, fmt::Error> {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Scrape { families, format: self }));
        let mut out = String::new();
        text::encode_registry(&mut out, &registry)?;
        if self == Self::OpenMetrics {
            text::encode_eof(&mut out)?;
        }
        Ok(out)
    }
}

#[derive(Debug)]
struct Scrape {
    families: Vec<Family>,
    format: TextFormat,
}

impl Collector for Scrape {
    fn encode(&self, mut out: DescriptorEncoder) -> fmt::Result {
        use MetricType::{Counter, Gauge, Histogram};
        self.families.iter().try_for_each(|Family { name, help, series, .. }| match series {
            Series::Counters(all) if self.format == TextFormat::Classic => {
                // The name already has the suffix, so its samples are written like a gauge's.
                let name = format!("{name}_total");
                each(out.encode_descriptor(&name, help, None, Counter)?, all, gauge)
            }
            Series::Counters(all) => {
                each(out.encode_descriptor(name, help, None, Counter)?, all, counter)
            }
            Series::Gauges(all) => {
                each(out.encode_descriptor(name, help, None, Gauge)?, all, gauge)
            }
            Series::Histograms(all) => {
                each(out.encode_descriptor(name, help, None, Histogram)?, all, histogram)
            }
        })
    }
}

fn each<T>(
    mut out: MetricEncoder,
    series: &[(Labels, T)],
    write: fn(&mut MetricEncoder, &T) -> fmt::Result,
) -> fmt::Result {
    series.iter().try_for_each(|(labels, value)| match labels.is_empty() {
        true => write(&mut out, value),
        false => write(&mut out.encode_family(labels)?, value),
    })
}

fn counter(out: &mut MetricEncoder, value: &Number) -> fmt::Result {
    match value {
        Number::Integer(value) => out.encode_counter::<NoLabelSet, _, f64>(value, None),
        Number::Float(value) => out.encode_counter::<NoLabelSet, _, f64>(value, None),
    }
}

fn gauge(out: &mut MetricEncoder, value: &Number) -> fmt::Result {
    match value {
        Number::Integer(value) => out.encode_gauge(value),
        Number::Float(value) => out.encode_gauge(value),
    }
}

fn histogram(out: &mut MetricEncoder, value: &Histogram) -> fmt::Result {
    out.encode_histogram::<NoLabelSet>(value.sum, value.count(), &value.buckets, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_differ_only_in_counter_names_and_the_end_marker() {
        let mut waits = Histogram::new(&[0.5]);
        [0.5, 2.0].into_iter().for_each(|value| waits.observe(value));
        let labels = vec![("k", "x\"".to_owned())];
        let families = vec![
            Family::new("a", "Calls", Series::Counters(vec![(Vec::new(), Number::Integer(1))])),
            Family::new("b", "Size", Series::Gauges(vec![(labels, Number::Float(2.0))])),
            Family::new("c", "Wait", Series::Histograms(vec![(Vec::new(), waits)])),
        ];
        let rest = r#"a_total 1
# HELP b Size
# TYPE b gauge
b{k="x\""} 2.0
# HELP c Wait
# TYPE c histogram
c_sum 2.5
c_count 2
c_bucket{le="0.5"} 1
c_bucket{le="+Inf"} 2
"#;
        let open = format!("# HELP a Calls\n# TYPE a counter\n{rest}# EOF\n");
        assert_eq!(TextFormat::OpenMetrics.encode(families.clone()), Ok(open));
        let classic = format!("# HELP a_total Calls\n# TYPE a_total counter\n{rest}");
        assert_eq!(TextFormat::Classic.encode(families), Ok(classic));
    }

    #[test]
    fn openmetrics_is_preferred() {
        let classic = "text/plain;version=0.0.4;q=1,*/*;q=0.1";
        assert_eq!(TextFormat::accepted(classic), TextFormat::Classic);
        for accept in ["application/openmetrics-text;version=1.0.0,text/plain;q=0.5", "*/*"] {
            assert_eq!(TextFormat::accepted(accept), TextFormat::OpenMetrics);
        }
    }
}
