//! The conversion of a job's results to the schema of its output topic.

use super::Pipeline;
use crate::streams::document::{BRANCH_HEADER, Document};
use crate::streams::extensions::Environment;
use crate::streams::limit_error::LimitError;
use crate::streams::results::{Reason, Rejected, ResultRow};
use crate::streams::row_error::RowError;

impl Pipeline {
    /// The results that have not been taken.
    pub(crate) fn results(&self) -> &[ResultRow] {
        &self.output.results
    }

    /// Replaces the JSON of each result by its encoding. A result without one becomes an error row.
    pub(crate) fn encode_results(&mut self, schema: u32, env: &Environment<'_>) {
        let counters = &mut self.progress.counters;
        let limit = self.result_bytes_max;
        for mut row in std::mem::take(&mut self.output.results) {
            let encode = |json| {
                let json = str::from_utf8(json).expect("JSON is UTF-8");
                env.encode(schema, Document::of_payload(json, &row.headers).root())
            };
            let encoded = row.json.as_deref().map(encode).transpose();
            let exceeds_limit = encoded.is_ok();
            let error = match encoded {
                Ok(json) if json.as_ref().is_none_or(|encoded| encoded.len() <= limit) => {
                    row.headers.retain(|(name, _)| name != BRANCH_HEADER);
                    self.output.results.push(ResultRow { json, ..row });
                    continue;
                }
                Ok(_) => RowError::Limit(LimitError::ResultRow { bytes_max: limit }).to_string(),
                Err(error) => error.to_string(),
            };
            counters.rows_out -= 1;
            let rejected = Rejected {
                reason: Reason::Failed,
                error,
                exceeds_limit,
                input: None,
                values: row.json,
            };
            self.output.reject(rejected, counters);
        }
    }
}
