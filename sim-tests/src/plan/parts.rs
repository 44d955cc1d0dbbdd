//! The parts of a plan that shrinking and mutation may remove or change.

/// The parts of a plan that may be shrunk, as JSON pointers. The shrinker finds the fields that a
/// plan may omit by itself.
pub(crate) struct ShrinkableParts {
    /// Lists and maps, each with its minimum length.
    pub(crate) lists: &'static [(&'static str, usize)],
    /// Values that may be set to null.
    pub(crate) options: &'static [&'static str],
    /// Numbers, each with its minimum.
    pub(crate) numbers: &'static [(&'static str, u64)],
    /// Lists in whose elements every number may be reduced.
    pub(crate) magnitudes: &'static [&'static str],
    /// Client pauses, which are lengthened to reduce the workload. `*` matches every element of a
    /// list.
    pub(crate) pauses: &'static [&'static str],
}
