//! The typed metrics of one scrape, from which the text formats and OTLP are encoded.

/// The names and values of a series' labels.
pub type Labels = Vec<(&'static str, String)>;

/// A metric, and all of its series.
#[derive(Clone, Debug, PartialEq)]
pub struct Family {
    /// The name, without a counter's `_total`.
    pub name: &'static str,
    /// The description.
    pub help: &'static str,
    /// The values, by labels.
    pub series: Series,
}

/// The series of a metric, which all have its type. Exhaustive, so that no encoder can omit a type.
#[derive(Clone, Debug, PartialEq)]
pub enum Series {
    /// Totals since the node started.
    Counters(Vec<(Labels, Number)>),
    /// Current values.
    Gauges(Vec<(Labels, Number)>),
    /// Distributions since the node started.
    Histograms(Vec<(Labels, Histogram)>),
}

/// The value of a counter or gauge.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// A count.
    Integer(u64),
    /// A measurement.
    Float(f64),
}

/// A distribution of observed values.
#[derive(Clone, Debug, PartialEq)]
pub struct Histogram {
    /// The sum of the values.
    pub sum: f64,
    /// The inclusive upper bound of each bucket, and its own count. The last bound is infinite.
    pub buckets: Vec<(f64, u64)>,
}

impl Family {
    /// Creates a metric.
    #[must_use]
    pub fn new(name: &'static str, help: &'static str, series: Series) -> Self {
        Self { name, help, series }
    }

    /// Returns whether the metric has no series.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match &self.series {
            Series::Counters(all) | Series::Gauges(all) => all.is_empty(),
            Series::Histograms(all) => all.is_empty(),
        }
    }
}

impl From<u64> for Number {
    fn from(value: u64) -> Self {
        Self::Integer(value)
    }
}

impl From<f64> for Number {
    fn from(value: f64) -> Self {
        Self::Float(value)
    }
}

impl Histogram {
    /// Creates an empty histogram from finite bounds in ascending order.
    #[must_use]
    pub fn new(bounds: &[f64]) -> Self {
        let bounds = bounds.iter().copied().chain([f64::INFINITY]);
        Self { sum: 0.0, buckets: bounds.map(|bound| (bound, 0)).collect() }
    }

    /// Records a value.
    pub fn observe(&mut self, value: f64) {
        let bucket = self.buckets.partition_point(|(bound, _)| *bound < value);
        self.buckets[bucket].1 += 1;
        self.sum += value;
    }

    /// Returns the number of recorded values.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count).sum()
    }
}
