//! Loads the workspace's source files, and separates code from comments and literals.

use std::fs;
use std::path::{Path, PathBuf};

/// One source file.
pub(super) struct Source {
    /// The path from the workspace root, separated by `/`.
    pub(super) path: String,
    /// The unmodified text.
    pub(super) text: String,
    /// With literals and comments blanked out.
    pub(super) code: String,
    /// With literals blanked out.
    pub(super) prose: String,
}

impl Source {
    pub(super) fn new(path: &str, text: &str) -> Self {
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
            code: blank(text, true),
            prose: blank(text, false),
        }
    }

    /// Formats a violation at byte position `at` as `path:line: message`.
    pub(super) fn violation(&self, at: usize, what: &str) -> String {
        let line = self.code[..at].matches('\n').count() + 1;
        format!("{}:{line}: {what}", self.path)
    }

    /// Whether the file is part of a member's integration tests.
    pub(super) fn is_test(&self) -> bool {
        self.path.contains("/tests/")
    }

    /// Whether the file is source code of the broker or the simulator.
    pub(super) fn is_product(&self) -> bool {
        self.path.contains("/src/") && !self.path.starts_with("tools/")
    }

    /// Whether the file is library code of the node, in any crate under `server`.
    pub(super) fn is_server_library(&self) -> bool {
        let binaries = ["server/src/bin/", "server/ctl/"];
        self.path.starts_with("server/")
            && self.path.contains("/src/")
            && !binaries.iter().any(|root| self.path.starts_with(root))
    }
}

/// The root of the workspace.
pub(super) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Reads a file, given its path from the workspace root.
pub(super) fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// All Rust files of the members outside `clients`, sorted by path.
pub(super) fn tree() -> Vec<Source> {
    let mut paths = Vec::new();
    for folder in ["core", "io", "server", "sim-tests", "tools"] {
        walk(folder, &mut paths);
    }
    paths.sort();
    paths.iter().map(|path| Source::new(path, &read(path))).collect()
}

fn walk(folder: &str, paths: &mut Vec<String>) {
    let entries = fs::read_dir(root().join(folder)).unwrap_or_else(|e| panic!("{folder}: {e}"));
    for entry in entries {
        let entry = entry.expect("read directory entry");
        let name = entry.file_name().into_string().expect("file names are UTF-8");
        let path = format!("{folder}/{name}");
        let kind = entry.file_type().expect("read file type");
        if kind.is_dir() && name != "target" && name != "node_modules" {
            walk(&path, paths);
        } else if path.ends_with(".rs") {
            paths.push(path);
        }
    }
}

/// Replaces literals, and optionally comments, with spaces. Byte positions are preserved.
pub(super) fn blank(text: &str, comments_too: bool) -> String {
    let mut out = text.as_bytes().to_vec();
    let mut at = 0;
    while at < text.len() {
        let (length, what) = token(&text[at..]);
        if what == TokenKind::Literal || (what == TokenKind::Comment && comments_too) {
            for byte in &mut out[at..at + length] {
                if *byte != b'\n' {
                    *byte = b' ';
                }
            }
        }
        at += length;
    }
    String::from_utf8(out).expect("only whole characters are replaced")
}

#[derive(PartialEq, Eq)]
enum TokenKind {
    Code,
    Comment,
    Literal,
}

/// Returns the length and kind of the first token of `rest`. A run of plain code is one token.
fn token(rest: &str) -> (usize, TokenKind) {
    let plain = plain_code(rest);
    if plain > 0 {
        return (plain, TokenKind::Code);
    }
    if rest.starts_with("//") {
        return (rest.find('\n').unwrap_or(rest.len()), TokenKind::Comment);
    }
    if rest.starts_with("/*") {
        return (block_comment(rest), TokenKind::Comment);
    }
    let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
    let after = &rest[word..];
    let hashes = after.len() - after.trim_start_matches('#').len();
    let quoted = after[hashes..].starts_with('"');
    match &rest[..word] {
        "r" | "br" | "cr" if quoted => {
            let end = format!("\"{}", "#".repeat(hashes));
            let body = &after[hashes + 1..];
            let length = body.find(&end).map_or(body.len(), |at| at + end.len());
            (word + hashes + 1 + length, TokenKind::Literal)
        }
        "" | "b" | "c" if after.starts_with('"') => {
            (word + literal(after, '"'), TokenKind::Literal)
        }
        "" | "b" if is_character(after) => (word + literal(after, '\''), TokenKind::Literal),
        "" => (after.chars().next().map_or(0, char::len_utf8), TokenKind::Code),
        _ => (word, TokenKind::Code),
    }
}

/// Returns the length of the code before anything that could start a comment or a literal.
fn plain_code(rest: &str) -> usize {
    // Most tests run this over the whole tree, and a debug build does not inline an iterator.
    let bytes = rest.as_bytes();
    let mut end = 0;
    while end < bytes.len() && !matches!(bytes[end], b'/' | b'"' | b'\'') {
        end += 1;
    }
    // A prefix such as `br#` belongs to its literal.
    let before_hashes = rest[..end].trim_end_matches('#');
    before_hashes.trim_end_matches(|c: char| c.is_alphanumeric() || c == '_').len()
}

/// Whether a quote starts a character literal rather than a lifetime.
fn is_character(rest: &str) -> bool {
    let mut characters = rest.chars();
    characters.next() == Some('\'')
        && characters.next().is_some_and(|c| c == '\\' || characters.next() == Some('\''))
}

fn literal(rest: &str, quote: char) -> usize {
    let mut escaped = false;
    for (at, c) in rest.char_indices().skip(1) {
        if c == quote && !escaped {
            return at + c.len_utf8();
        }
        escaped = c == '\\' && !escaped;
    }
    rest.len()
}

fn block_comment(rest: &str) -> usize {
    let mut depth = 0;
    let mut at = 0;
    while at < rest.len() {
        let tail = &rest.as_bytes()[at..];
        if tail.starts_with(b"/*") {
            depth += 1;
            at += 2;
        } else if tail.starts_with(b"*/") {
            depth -= 1;
            at += 2;
            if depth == 0 {
                return at;
            }
        } else {
            at += 1;
        }
    }
    rest.len()
}

/// The positions at which `word` occurs in `code` as a whole word.
pub(super) fn words<'a>(code: &'a str, word: &'a str) -> impl Iterator<Item = usize> + 'a {
    let part_of_word = |c: char| c.is_alphanumeric() || c == '_';
    code.match_indices(word).map(|(at, _)| at).filter(move |&at| {
        !code[..at].ends_with(part_of_word) && !code[at + word.len()..].starts_with(part_of_word)
    })
}

/// Lists every path that starts with `root`, with its position. `use` groups are expanded.
pub(super) fn paths(code: &str, root: &str) -> Vec<(usize, String)> {
    let mut all = Vec::new();
    for at in words(code, root).filter(|&at| !code[..at].ends_with("super::")) {
        if let Some(rest) = code[at + root.len()..].strip_prefix("::") {
            branch(root, rest, at, &mut all);
        }
    }
    all
}

/// Parses one branch of a `use` tree after `prefix::`, and returns the remaining text.
fn branch<'a>(prefix: &str, rest: &'a str, at: usize, all: &mut Vec<(usize, String)>) -> &'a str {
    let rest = rest.trim_start();
    if let Some(mut group) = rest.strip_prefix('{') {
        loop {
            group = branch(prefix, group, at, all).trim_start();
            match group.strip_prefix(',') {
                Some(next) if next.trim_start().starts_with('}') => group = next.trim_start(),
                Some(next) => {
                    group = next;
                    continue;
                }
                None => {}
            }
            return group.strip_prefix('}').unwrap_or("");
        }
    }
    let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
    let path = format!("{prefix}::{}", &rest[..end]);
    match rest[end..].strip_prefix("::") {
        Some(deeper) if end > 0 => branch(&path, deeper, at, all),
        Some(_) | None => {
            all.push((at, path));
            let after = rest[end..].trim_start();
            // `use a::b as c` and `a::*`
            let after = after.strip_prefix('*').unwrap_or(after);
            match after.strip_prefix("as ") {
                Some(renamed) => renamed.trim_start_matches(|c: char| c.is_alphanumeric()),
                None => after,
            }
        }
    }
}

#[test]
fn literals_and_comments_are_separated_from_code() {
    for (text, code, prose) in [
        ("a // b\nc", "a     \nc", "a // b\nc"),
        ("a /* b /* c */ d */ e", "a                   e", "a /* b /* c */ d */ e"),
        (r#"f("x \" // y", 'z')"#, "f(           ,    )", "f(           ,    )"),
        (r##"r#"a " b"# + br"c""##, "           +      ", "           +      "),
        ("fn f<'a>(x: &'a str) {}", "fn f<'a>(x: &'a str) {}", "fn f<'a>(x: &'a str) {}"),
        (r"['\'', '\\', b'x'] r#type", "[    ,     ,     ] r#type", "[    ,     ,     ] r#type"),
        ("\"ü\"x", "    x", "    x"),
    ] {
        assert_eq!(blank(text, true), code, "{text}");
        assert_eq!(blank(text, false), prose, "{text}");
    }
    assert_eq!(words("cat concat cat_ (cat)", "cat").collect::<Vec<_>>(), [0, 17]);
}
