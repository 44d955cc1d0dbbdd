//! The parts of a plan that shrinking and mutation may remove or change.

/// What of a plan may become smaller, by JSON pointers.
pub(crate) struct Parts {
    /// Lists, each with how many elements are left at least.
    pub(crate) lists: &'static [(&'static str, usize)],
    /// What may be absent.
    pub(crate) options: &'static [&'static str],
    /// Numbers, each with the least that makes sense.
    pub(crate) numbers: &'static [(&'static str, u64)],
    /// Lists of whose elements each number may become smaller.
    pub(crate) magnitudes: &'static [&'static str],
    /// Pauses, which are less work when they are longer; `*` stands for each element of a list.
    pub(crate) pauses: &'static [&'static str],
}
