//! Import cycles between sibling modules.

use std::collections::{BTreeMap, BTreeSet};

use super::assert_clean;
use super::source::{Source, paths, tree};

/// The folders whose direct children may not import each other in a cycle.
const LAYERED: [&str; 8] = [
    "core/src",
    "core/src/broker",
    "core/src/cluster",
    "io/src",
    "server/src",
    "server/http/src",
    "server/http/src/api",
    "sim-tests/src",
];

/// For each child of a folder, the siblings that it imports, with one place where it does.
type Graph = BTreeMap<String, BTreeMap<String, String>>;

/// The module path of a file or folder, from its crate's root.
fn module_path(path: &str) -> Vec<&str> {
    let parts = path.trim_end_matches(".rs").split('/').skip_while(|part| *part != "src").skip(1);
    parts.filter(|part| !["mod", "lib", "main"].contains(part)).collect()
}

/// Resolves a path that starts with `crate` or `super`, as written in `module`.
fn resolve<'a>(module: &[&'a str], path: &'a str) -> Vec<&'a str> {
    let mut resolved = module.to_vec();
    for segment in path.split("::") {
        match segment {
            "crate" => resolved.clear(),
            "super" => drop(resolved.pop()),
            name => resolved.push(name),
        }
    }
    resolved
}

/// The modules that the root file of a folder re-exports names from, by name.
fn re_exports(sources: &[Source], folder: &str, child: &str) -> BTreeSet<String> {
    let roots = ["mod", "lib", "main"].map(|name| format!("{folder}/{name}.rs"));
    let roots = sources.iter().filter(|source| roots.contains(&source.path));
    let found = roots.flat_map(|source| paths(&source.code, child));
    found.filter_map(|(_, path)| path.rsplit("::").next().map(str::to_owned)).collect()
}

fn imports(sources: &[Source], folder: &str) -> Graph {
    let parent = module_path(folder);
    // A `legacy` module converts to the types of the modules that call it.
    let is_inside = |source: &&Source| {
        let rest = source.path.strip_prefix(&format!("{folder}/"));
        rest.is_some_and(|rest| !rest.starts_with("bin/") && !rest.starts_with("legacy/"))
    };
    let files: Vec<(&Source, Vec<&str>)> =
        sources.iter().filter(is_inside).map(|file| (file, module_path(&file.path))).collect();
    let children: BTreeSet<&str> =
        files.iter().filter_map(|(_, module)| module.get(parent.len()).copied()).collect();
    let mut owners = BTreeMap::new();
    for child in &children {
        owners.extend(re_exports(sources, folder, child).into_iter().map(|name| (name, *child)));
    }
    owners.extend(children.iter().map(|child| ((*child).to_owned(), *child)));

    let mut graph = Graph::new();
    for (file, module) in &files {
        let Some(from) = module.get(parent.len()) else { continue };
        let code = file.code.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        for (at, path) in paths(code, "crate").into_iter().chain(paths(code, "super")) {
            let target = resolve(module, &path);
            let name = target.strip_prefix(parent.as_slice()).and_then(<[_]>::first);
            if let Some(to) = name.and_then(|name| owners.get(*name)).filter(|to| *to != from) {
                let edges = graph.entry((*from).to_owned()).or_default();
                edges.entry((*to).to_owned()).or_insert_with(|| file.violation(at, &path));
            }
        }
    }
    graph
}

fn reaches(graph: &Graph, from: &str, to: &str) -> bool {
    let mut pending = vec![from];
    let mut seen = BTreeSet::new();
    while let Some(module) = pending.pop() {
        if seen.insert(module) {
            pending.extend(graph.get(module).into_iter().flatten().map(|(next, _)| next.as_str()));
        }
    }
    seen.contains(to)
}

/// Every import that is part of a cycle.
fn cycles(sources: &[Source], folder: &str) -> Vec<String> {
    let graph = imports(sources, folder);
    let mut found = Vec::new();
    for (from, edges) in &graph {
        for (to, place) in edges.iter().filter(|(to, _)| reaches(&graph, to, from)) {
            found.push(format!("{place}: {from} and {to} import each other, directly or not"));
        }
    }
    found
}

#[test]
fn sibling_modules_form_no_import_cycle() {
    let sources = tree();
    for folder in LAYERED {
        assert!(!imports(&sources, folder).is_empty(), "found no imports in {folder}");
        assert_clean(&cycles(&sources, folder));
    }
}

#[test]
fn detects_an_import_cycle() {
    let count = |last: &str| {
        let sources = [
            Source::new("io/src/lib.rs", "pub use a::First;"),
            Source::new("io/src/a.rs", "use crate::{b::Second, a::Own};"),
            Source::new("io/src/b/inner.rs", "fn f() { super::super::c::g() }"),
            Source::new("io/src/c.rs", last),
        ];
        cycles(&sources, "io/src").len()
    };
    assert_eq!(count("// crate::a::First"), 0);
    assert_eq!(count("#[cfg(test)]\nmod tests { use crate::a::First; }"), 0);
    assert_eq!(count("use crate::a::First;"), 3);
    assert_eq!(count("use crate::First;"), 3);
    assert_eq!(count("use super::b;"), 2);
}
