//! Avro's rules for schema resolution.

use std::collections::{HashMap, HashSet, VecDeque};
use std::mem::discriminant;

use super::model::{AvroSchema, Field, Kind, Node};
use crate::error::{Violation, join};
use crate::limits::{COMPARISONS_MAX, INCOMPATIBILITIES_MAX};

/// The pairs of types that one check visits. Each pair holds its path while it waits.
const PAIRS_MAX: usize = 50_000;

impl AvroSchema {
    pub(crate) fn incompatibilities(&self, writer: &Self) -> Vec<Violation> {
        let mut check = Check {
            reader: self,
            writer,
            pending: VecDeque::new(),
            seen: HashSet::new(),
            comparisons: 0,
            problems: Vec::new(),
        };
        check.schedule(self.root, writer.root, String::new());
        while let Some((reader, writer, path)) = check.pending.pop_front() {
            check.compare(reader, writer, &path);
            if check.comparisons > COMPARISONS_MAX || check.seen.len() > PAIRS_MAX {
                check.problems.push(Violation::too_complex());
                break;
            }
        }
        check.problems
    }
}

/// A breadth-first walk over pairs of types, so that long chains of types take no stack.
struct Check<'a> {
    reader: &'a AvroSchema,
    writer: &'a AvroSchema,
    pending: VecDeque<(usize, usize, String)>,
    seen: HashSet<(usize, usize)>,
    comparisons: usize,
    problems: Vec<Violation>,
}

impl Check<'_> {
    fn compare(&mut self, reader_node: usize, writer_node: usize, path: &str) {
        let reader = &self.reader.nodes[reader_node];
        let writer = &self.writer.nodes[writer_node];
        self.comparisons += 1 + reader.aliases.len();
        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(branches)) => {
                for branch in branches {
                    self.schedule(reader_node, *branch, path.to_owned());
                }
            }
            (Kind::Union(branches), _) => match self.branch(branches, writer) {
                Some(branch) => self.schedule(branch, writer_node, path.to_owned()),
                None => {
                    self.report(path, format!("the reader's union lacks {}", writer.describe()));
                }
            },
            _ if !resolves(reader, writer) => {
                let reader = reader.describe();
                let writer = writer.describe();
                self.report(
                    path,
                    format!("the reader's {reader} cannot read the writer's {writer}"),
                );
            }
            (Kind::Array(reader), Kind::Array(writer)) | (Kind::Map(reader), Kind::Map(writer)) => {
                self.schedule(*reader, *writer, join(path, "[]"));
            }
            (Kind::Record(reader), Kind::Record(writer)) => self.records(reader, writer, path),
            (Kind::Fixed { size, .. }, Kind::Fixed { size: written, .. }) if size != written => {
                self.report(path, format!("the reader's size is {size}, the writer's {written}"));
            }
            (Kind::Bytes { scale: Some(scale) }, Kind::Bytes { scale: Some(written) })
            | (Kind::Fixed { scale: Some(scale), .. }, Kind::Fixed { scale: Some(written), .. })
                if scale != written =>
            {
                self.report(path, format!("the reader's scale is {scale}, the writer's {written}"));
            }
            (Kind::Enum { symbols, default: None }, Kind::Enum { symbols: written, .. }) => {
                self.comparisons += symbols.len() + written.len();
                let known: HashSet<_> = symbols.iter().collect();
                if let Some(symbol) = written.iter().find(|symbol| !known.contains(symbol)) {
                    self.report(path, format!("the reader's enum lacks {symbol} and a default"));
                }
            }
            _ => {}
        }
    }

    fn records(&mut self, reader: &[Field], writer: &[Field], path: &str) {
        self.comparisons += writer.len();
        let written: HashMap<_, _> = writer.iter().map(|f| (&f.name, f.node)).collect();
        for field in reader {
            self.comparisons += 1 + field.aliases.len();
            let path = join(path, &field.name);
            let mut names = [&field.name].into_iter().chain(&field.aliases);
            match (names.find_map(|name| written.get(name)), &field.default) {
                (Some(node), _) => self.schedule(field.node, *node, path),
                (None, Some(default)) => {
                    if !self.reader.is_valid_default(field.node, default, &mut self.comparisons) {
                        let kind = self.reader.nodes[field.node].describe();
                        self.report(&path, format!("the reader's default is not a valid {kind}"));
                    }
                }
                (None, None) => {
                    self.report(&path, "the writer lacks it, and the reader has no default".into());
                }
            }
        }
    }

    /// Returns the branch of the reader's union that reads `writer`, preferring the same name.
    fn branch(&mut self, branches: &[usize], writer: &Node) -> Option<usize> {
        let nodes = &self.reader.nodes;
        self.comparisons += branches.iter().map(|b| 1 + nodes[*b].aliases.len()).sum::<usize>();
        let matching = branches.iter().copied().filter(|b| resolves(&nodes[*b], writer));
        matching.min_by_key(|branch| nodes[*branch].name != writer.name)
    }

    fn schedule(&mut self, reader: usize, writer: usize, path: String) {
        self.comparisons += 1;
        if self.seen.insert((reader, writer)) {
            self.pending.push_back((reader, writer, path));
        }
    }

    fn report(&mut self, path: &str, message: String) {
        if self.problems.len() < INCOMPATIBILITIES_MAX {
            self.problems.push(Violation::new(message).in_field(path));
        }
    }
}

/// Compares the kinds and the names of two types, but not their contents.
pub(super) fn resolves(reader: &Node, writer: &Node) -> bool {
    let names_match = match (&reader.name, &writer.name) {
        (Some(name), Some(written)) => {
            name.name() == written.name() || reader.aliases.contains(written)
        }
        _ => true,
    };
    let promotes = matches!(
        (&writer.kind, &reader.kind),
        (Kind::Int, Kind::Long { .. })
            | (Kind::Int | Kind::Long { .. }, Kind::Float | Kind::Double)
            | (Kind::Float, Kind::Double)
            | (Kind::String, Kind::Bytes { .. })
            | (Kind::Bytes { .. }, Kind::String)
    );
    promotes || (names_match && discriminant(&reader.kind) == discriminant(&writer.kind))
}
