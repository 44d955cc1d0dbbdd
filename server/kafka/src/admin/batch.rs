//! Helpers for requests that name several topics or resources.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use futures_util::{StreamExt as _, stream};

/// The maximum number of operations that one request runs at once.
const CONCURRENT_OPERATIONS_MAX: usize = 16;

/// Runs an operation on each item, and returns the results in the order of the items.
pub(super) async fn run_each<T, F: Future>(
    items: Vec<T>,
    operation: impl FnMut(T) -> F,
) -> Vec<F::Output> {
    stream::iter(items).map(operation).buffered(CONCURRENT_OPERATIONS_MAX).collect().await
}

/// Keeps the first item with each key, together with whether the key is repeated.
pub(super) fn distinct<T, K: Ord>(items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<(T, bool)> {
    let mut positions = BTreeMap::<K, usize>::new();
    let mut kept: Vec<(T, bool)> = Vec::new();
    for item in items {
        match positions.entry(key(&item)) {
            Entry::Occupied(position) => kept[*position.get()].1 = true,
            Entry::Vacant(position) => {
                position.insert(kept.len());
                kept.push((item, false));
            }
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_keys_are_reported_once() {
        let kept = distinct(vec!["b1", "a1", "b2", "b3"], |item| item.chars().next());
        assert_eq!(kept, [("b1", true), ("a1", false)]);
    }
}
