//! The form by which schemas are compared when a client asks for normalization.

use crate::schema::{Format, Schema};

impl Schema {
    /// Returns the [canonical](Self::canonical) text, in which the order of Protobuf's imports,
    /// options and adjacent fields does not matter either. It need not be a valid schema.
    pub fn normalized(&self) -> String {
        let mut lines: Vec<&str> = self.canonical().lines().collect();
        if self.format() == Format::Protobuf {
            // Payloads name a message by its position, and an enum's first value is its default.
            let mut is_enum = false;
            for run in lines.chunk_by_mut(|a, b| a.ends_with(';') && b.ends_with(';')) {
                let options = run.iter().take_while(|line| line.trim().starts_with("option "));
                let fixed = if is_enum { run.len().min(options.count() + 1) } else { 0 };
                run[fixed..].sort_unstable();
                is_enum = run[0].trim().starts_with("enum ");
            }
        }
        lines.join("\n")
    }
}
