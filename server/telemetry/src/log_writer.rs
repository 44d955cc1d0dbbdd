//! Adds the ids of the current trace and span to log lines.

use std::io::{self, Write};

use opentelemetry::Context;
use opentelemetry::trace::TraceContextExt as _;

/// Writes log lines to standard error. While a traced operation runs on the thread, a line ends
/// with the fields `trace_id` and `span_id`. Each write must be one whole line.
#[derive(Debug)]
pub struct LogWriter {
    /// Whether each line is a JSON object.
    pub is_json: bool,
}

impl LogWriter {
    fn with_ids(&self, line: &[u8]) -> Option<Vec<u8>> {
        super::tracer()?;
        let (trace, span) = Context::map_current(|context| {
            let span = context.span();
            let ids = span.span_context();
            ids.is_valid().then(|| (ids.trace_id(), ids.span_id()))
        })?;
        let (end, fields) = if self.is_json {
            ("}\n", format!(r#","trace_id":"{trace}","span_id":"{span}""#))
        } else {
            ("\n", format!(" trace_id={trace} span_id={span}"))
        };
        Some([line.strip_suffix(end.as_bytes())?, fields.as_bytes(), end.as_bytes()].concat())
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        io::stderr().write_all(self.with_ids(line).as_deref().unwrap_or(line))?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}
