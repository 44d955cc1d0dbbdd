//! Conformance test that every `ObjectStore` implementation must pass.

use bytes::Bytes;

use crate::archive::objects::{LISTED_MAX, ObjectError, ObjectStore};

/// Runs all checks. `prefix` must end with a slash, and the store must hold nothing under it.
///
/// # Panics
///
/// Panics if a check fails.
pub async fn check(store: &dyn ObjectStore, prefix: &str) {
    let name = |last: &str| format!("{prefix}{last}");
    let absent = store.get(&name("none"), 0..10).await;
    assert_eq!(absent, Err(ObjectError::Absent), "a missing object is reported as absent");
    assert_eq!(store.list(prefix, "").await, Ok(Vec::new()));

    let content = Bytes::from((0..200_000_u32).flat_map(u32::to_le_bytes).collect::<Vec<_>>());
    let end = content.len() as u64;
    store.put(&name("a/1"), content.clone()).await.expect("put succeeds");
    for part in [0..end, 0..1, 700..90_000, end - 5..end, end - 5..end + 100] {
        let expected = content.slice(part.start as usize..part.end.min(end) as usize);
        let read = store.get(&name("a/1"), part.clone()).await;
        assert_eq!(read, Ok((expected, end)), "bytes {part:?}");
    }
    assert_eq!(store.get(&name("a/1"), end + 5..end + 10).await, Ok((Bytes::new(), end)));
    let other = Bytes::from_static(b"other");
    store.put(&name("a/1"), other.clone()).await.expect("put overwrites an existing object");
    assert_eq!(store.get(&name("a/1"), 0..100).await, Ok((other.clone(), 5)));

    for last in ["b/2", "a/3", "a/2", "ab"] {
        store.put(&name(last), other.clone()).await.expect("put succeeds");
    }
    let list = async |below: &str, after: &str| {
        let after = if after.is_empty() { String::new() } else { name(after) };
        let found = store.list(&name(below), &after).await.expect("list succeeds");
        found.iter().map(|one| one.trim_start_matches(prefix).to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(list("", "").await, ["a/1", "a/2", "a/3", "ab", "b/2"]);
    assert_eq!(list("a/", "").await, ["a/1", "a/2", "a/3"]);
    assert_eq!(list("a/", "a/1").await, ["a/2", "a/3"]);
    assert_eq!(list("c/", "").await, Vec::<String>::new());
    let all = store.list("", "").await.expect("list succeeds");
    assert!(all.contains(&name("a/1")) && all.is_sorted(), "{all:?}");

    store.remove(&name("a/1")).await.expect("remove succeeds");
    store.remove(&name("a/1")).await.expect("removing a missing object succeeds");
    assert_eq!(store.get(&name("a/1"), 0..1).await, Err(ObjectError::Absent));
    for last in ["a/2", "a/3", "ab", "b/2"] {
        store.remove(&name(last)).await.expect("remove succeeds");
    }
    assert_eq!(store.list(prefix, "").await, Ok(Vec::new()));

    // More objects than fit in one page of a listing.
    let all: Vec<String> =
        (0..=LISTED_MAX.normal()).map(|number| name(&format!("{number:05}"))).collect();
    for name in &all {
        store.put(name, other.clone()).await.expect("put succeeds");
    }
    let first = store.list(prefix, "").await.expect("list succeeds");
    assert_eq!(first, all[..LISTED_MAX.normal()]);
    let rest = store.list(prefix, &first[LISTED_MAX.normal() - 1]).await.expect("list succeeds");
    assert_eq!(rest, all[LISTED_MAX.normal()..]);
    for name in &all {
        store.remove(name).await.expect("remove succeeds");
    }
}
