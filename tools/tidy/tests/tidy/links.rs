//! Checks the relative links of all Markdown files, and the manual's index.

use std::collections::BTreeSet;
use std::fs;

use super::assert_clean;
use super::source::{read, root};

const INDEX: &str = "docs/README.md";
/// The decision records have an index of their own.
const RECORDS: &str = "docs/internals/adr/";
const FOLDERS: [&str; 9] = [
    "clients",
    "core",
    "deploy",
    "docs",
    "io",
    "proptest-regressions",
    "server",
    "sim-tests",
    "tools",
];
/// Folders that hold build output or other projects' files.
const GENERATED: [&str; 4] = ["build", "dist", "node_modules", "target"];

/// Lists the Markdown files below a folder.
fn pages(folder: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(folder)).expect("read the folder") {
        let entry = entry.expect("read directory entry");
        let name = entry.file_name().into_string().expect("file names are UTF-8");
        if name.starts_with('.') || GENERATED.contains(&name.as_str()) {
            continue;
        }
        let path = format!("{folder}/{name}");
        if entry.file_type().expect("read file type").is_dir() {
            found.extend(pages(&path));
        } else if entry.path().extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found
}

/// Removes the text between each pair of delimiters.
fn outside(text: &str, delimiter: &str) -> String {
    text.split(delimiter).step_by(2).collect()
}

/// Returns the anchors that GitHub gives to a page's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for heading in outside(text, "```").lines().filter(|line| line.starts_with('#')) {
        let mut anchor = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        anchor.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let mut unique = anchor.clone();
        let mut repeats = 0;
        while !found.insert(unique) {
            repeats += 1;
            unique = format!("{anchor}-{repeats}");
        }
    }
    found
}

/// Turns a path that is relative to `page` into one from the workspace root.
fn resolve(page: &str, relative: &str) -> String {
    if relative.is_empty() {
        return page.to_owned();
    }
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in relative.split('/').filter(|part| *part != ".") {
        if part == ".." && parts.last().is_some_and(|last| *last != "..") {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// Lists the relative links of a page, each as a path from the workspace root and an anchor.
fn links(page: &str, text: &str) -> Vec<(String, String)> {
    let prose = outside(&outside(text, "```"), "`");
    let targets = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets
        .filter(|target| !target.contains(':'))
        .map(|target| target.split_once('#').unwrap_or((target, "")))
        .map(|(path, anchor)| (resolve(page, path), anchor.to_owned()))
        .collect()
}

fn broken_links(page: &str, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (path, anchor) in links(page, text) {
        if path.starts_with("..") || !root().join(&path).exists() {
            found.push(format!("{page}: {path} does not exist"));
        } else if !anchor.is_empty() && !anchors(&read(&path)).contains(&anchor) {
            found.push(format!("{page}: {path} has no heading #{anchor}"));
        }
    }
    found
}

/// Reports a page of the manual to which its index has no link.
fn unlisted(page: &str) -> Option<String> {
    let records = format!("{RECORDS}README.md");
    let index = if page.starts_with(RECORDS) && page != records { records.as_str() } else { INDEX };
    let is_listed = links(index, &read(index)).iter().any(|(path, _)| path == page);
    (page != INDEX && !is_listed).then(|| format!("{index} does not list {page}"))
}

#[test]
fn relative_links_and_anchors_resolve() {
    let mut all = vec!["README.md".to_owned(), "SECURITY.md".to_owned()];
    all.extend(FOLDERS.into_iter().flat_map(pages));
    assert!(all.len() > 50, "{all:?}");
    assert_clean(&all.iter().flat_map(|page| broken_links(page, &read(page))).collect::<Vec<_>>());
}

#[test]
fn every_page_is_in_the_index() {
    assert_clean(&pages("docs").iter().filter_map(|page| unlisted(page)).collect::<Vec<_>>());
}

#[test]
fn detects_broken_link() {
    let count = |text| broken_links(INDEX, text).len();
    assert_eq!(count("[a](../README.md#quick-start) [b](#guide) [c](https://example.org)"), 0);
    assert_eq!(count("`a[0](b)`\n```\n[a](absent.md)\n```"), 0);
    assert_eq!(count("[`a`](absent.md) [b](#absent) [c](../README.md#absent) [d](../..)"), 4);
}

#[test]
fn detects_unlisted_page() {
    assert!(unlisted("docs/guide/http.md").is_none());
    assert!(unlisted("docs/guide/absent.md").is_some());
    assert!(unlisted(&format!("{RECORDS}absent.md")).is_some());
}

#[test]
fn anchors_drop_punctuation_and_number_repeats() {
    let found = anchors("# P4a. The `min_isr`\n## Limits\n```\n# comment\n```\n### Limits\n");
    assert_eq!(Vec::from_iter(found), ["limits", "limits-1", "p4a-the-min_isr"]);
}
