//! Requires that a simulation can shrink each size constant of the simulated code. A run stores
//! only hundreds of messages, so the code behind a fixed size never runs.

use std::collections::BTreeSet;

use super::assert_clean;
use super::source::{Source, read, tree, words};

/// The constants that stay fixed, by reason and file.
const EXEMPTIONS: &str = "tools/tidy/fixed-sizes.toml";
const FOLDERS: [&str; 12] = [
    "core/src/broker/",
    "core/src/cluster/",
    "core/src/streams/",
    "core/src/tasks/",
    "io/src/",
    "server/backups/src/",
    "server/http/src/",
    "server/jobs/src/",
    "server/kafka/src/",
    "server/mirrors/src/",
    "server/mqtt/src/",
    "server/service/src/",
];
/// Words in the names of numbers that bound nothing, or that a setting replaces.
const OTHER_NUMBERS: [&str; 17] = [
    "BIT",
    "BITS",
    "DEFAULT",
    "DIVISOR",
    "FACTOR",
    "FLAG",
    "FORMAT",
    "HEADER",
    "LEVEL",
    "MASK",
    "MILLIS",
    "MS",
    "OVERHEAD",
    "PERCENT",
    "POLYNOMIAL",
    "SHIFT",
    "TAG",
];
/// The largest size that a run can reach as it is.
const REACHABLE_MAX: u64 = 16;

/// The path of a file, and the name of a constant in it.
type Place = (String, String);

struct Constant<'a> {
    name: &'a str,
    value: &'a str,
}

impl Constant<'_> {
    fn is_large_size(&self) -> bool {
        let is_reachable = self.value.parse::<u64>().is_ok_and(|value| value <= REACHABLE_MAX);
        !is_reachable && !self.name.split('_').any(|word| OTHER_NUMBERS.contains(&word))
    }
}

/// Returns the code of a simulated file without its tests, and nothing for other files.
fn simulated_code(source: &Source) -> &str {
    let is_test = source.path.contains("/testing/") || source.path.ends_with("tests.rs");
    if is_test || !FOLDERS.iter().any(|folder| source.path.starts_with(folder)) {
        return "";
    }
    source.code.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default()
}

fn integer_constants(code: &str) -> Vec<Constant<'_>> {
    let parse = |at: usize| {
        let (declaration, _) = code[at..].strip_prefix("const ")?.split_once(';')?;
        let (name, rest) = declaration.split_once(": ")?;
        let (kind, value) = rest.split_once(" =")?;
        let is_integer = ["usize", "u64", "u32", "u16"].contains(&kind) && !name.contains(' ');
        is_integer.then_some(Constant { name, value: value.trim() })
    };
    words(code, "const").filter_map(parse).collect()
}

/// Returns the size constants that are plain integers instead of a `Limit`.
fn fixed_sizes(sources: &[Source]) -> BTreeSet<Place> {
    let mut fixed = BTreeSet::new();
    for source in sources {
        for constant in integer_constants(simulated_code(source)) {
            if constant.is_large_size() {
                fixed.insert((source.path.clone(), constant.name.to_owned()));
            }
        }
    }
    fixed
}

fn exemptions(text: &str) -> BTreeSet<Place> {
    let reasons: toml::Table = text.parse().expect("the exemptions are valid TOML");
    let mut places = BTreeSet::new();
    for files in reasons.values() {
        for (path, names) in files.as_table().expect("a reason is a table of files") {
            for name in names.as_array().expect("a file has a list of constants") {
                let name = name.as_str().expect("a constant's name is a string");
                places.insert((path.clone(), name.to_owned()));
            }
        }
    }
    places
}

fn violations(sources: &[Source], exempt: &BTreeSet<Place>) -> Vec<String> {
    let fixed = fixed_sizes(sources);
    let unlisted = fixed.difference(exempt).map(|(path, name)| {
        format!("{path}: make {name} a small_limits::Limit, or list it in {EXEMPTIONS}")
    });
    let stale = exempt
        .difference(&fixed)
        .map(|(path, name)| format!("{EXEMPTIONS}: {path} has no fixed size {name}; remove it"));
    unlisted.chain(stale).collect()
}

#[test]
fn size_constants_can_be_shrunk() {
    assert_clean(&violations(&tree(), &exemptions(&read(EXEMPTIONS))));
}

#[test]
fn detects_fixed_size_and_stale_exemption() {
    let count = |text: &str, exempt: &str| {
        violations(&[Source::new("io/src/a.rs", text)], &exemptions(exempt)).len()
    };
    let fixed = "const PAGE_MAX: usize = 1 << 10;";
    let shrunk = r#"const PAGE_MAX: Limit<usize> = Limit::new(1 << 10, "page", &[2]);"#;
    let listed = "format.'io/src/a.rs' = ['PAGE_MAX']";
    assert_eq!([count(fixed, ""), count(fixed, listed)], [1, 0]);
    assert_eq!([count(shrunk, ""), count(shrunk, listed)], [0, 1]);
    assert_eq!(count("const TRIES_MAX: u32 = 3; const WAIT_MS: u64 = 500;", ""), 0);
}
