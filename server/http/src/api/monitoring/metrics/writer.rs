//! Collects gauges, counters and labelled families into the snapshot of one scrape.

use sprawl_server_service::statistics::snapshot::{Family, Labels, Number, Series};

/// The name and the help text of a metric.
pub(super) type Described = (&'static str, &'static str);

/// The metrics of one scrape. Each metrics module adds a method for its own metrics.
#[derive(Default)]
pub(super) struct MetricWriter(pub(super) Vec<Family>);

/// The value of one series. Its type gives the type of the metric, even if that has no series.
pub(super) trait Sample {
    const SERIES: fn(Vec<(Labels, Number)>) -> Series;

    fn number(self) -> Number;
}

/// A total since the node started.
pub(super) struct Counter<N>(pub(super) N);

/// A current value.
pub(super) struct Gauge<N>(pub(super) N);

impl<N: Into<Number>> Sample for Counter<N> {
    const SERIES: fn(Vec<(Labels, Number)>) -> Series = Series::Counters;

    fn number(self) -> Number {
        self.0.into()
    }
}

impl<N: Into<Number>> Sample for Gauge<N> {
    const SERIES: fn(Vec<(Labels, Number)>) -> Series = Series::Gauges;

    fn number(self) -> Number {
        self.0.into()
    }
}

impl MetricWriter {
    pub(super) fn put<S: Sample>(&mut self, name: &'static str, help: &'static str, sample: S) {
        self.0.push(Family::new(name, help, S::SERIES(vec![(Labels::new(), sample.number())])));
    }

    pub(super) fn gauge(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.put(name, help, Gauge(value));
    }

    pub(super) fn float_gauge(&mut self, name: &'static str, help: &'static str, value: f64) {
        self.put(name, help, Gauge(value));
    }

    pub(super) fn counter(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.put(name, help, Counter(value));
    }

    /// Adds a metric with one sample per value of `label`, unless there are none.
    pub(super) fn family(
        &mut self,
        described: Described,
        label: &'static str,
        samples: impl Iterator<Item = (impl Into<String>, impl Sample)>,
    ) {
        self.labelled(described, samples.map(|(value, sample)| ([(label, value)], sample)));
    }

    /// Adds a metric whose samples have `N` labels, unless there are no samples.
    pub(super) fn labelled<const N: usize>(
        &mut self,
        described: Described,
        samples: impl Iterator<Item = ([(&'static str, impl Into<String>); N], impl Sample)>,
    ) {
        let mut samples = samples.peekable();
        if samples.peek().is_some() {
            self.declared(described, samples);
        }
    }

    /// Like [`labelled`](Self::labelled), but declares the metric even without samples.
    pub(super) fn declared<S: Sample, const N: usize>(
        &mut self,
        described: Described,
        samples: impl Iterator<Item = ([(&'static str, impl Into<String>); N], S)>,
    ) {
        let (name, help) = described;
        let series = samples.map(|(labels, sample)| {
            (labels.map(|(name, value)| (name, value.into())).into(), sample.number())
        });
        self.0.push(Family::new(name, help, S::SERIES(series.collect())));
    }
}
