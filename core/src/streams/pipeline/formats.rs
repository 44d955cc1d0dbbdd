//! The conversion of a job's results to the schema of its output topic.

use std::collections::BTreeSet;

use super::Pipeline;
use crate::streams::document::{BRANCH_HEADER, Document, DocumentWriter, Part};
use crate::streams::encode::Members;
use crate::streams::extensions::Environment;
use crate::streams::limit_error::LimitError;
use crate::streams::plan::Plan;
use crate::streams::results::{Reason, Rejected, ResultRow};
use crate::streams::row_error::RowError;
use crate::streams::row_type::DataType;
use crate::streams::value::Value;

impl Pipeline {
    /// The results that have not been taken.
    pub(crate) fn results(&self) -> &[ResultRow] {
        &self.output.results
    }

    /// Replaces the JSON of each result by its encoding. A result without one becomes an error row.
    pub(crate) fn encode_results(&mut self, schema: u32, env: &Environment<'_>) {
        let counters = &mut self.progress.counters;
        let limit = self.result_bytes_max;
        let text_columns = json_text_columns(&self.plan);
        for mut row in std::mem::take(&mut self.output.results) {
            let encode = |json| {
                let json = str::from_utf8(json).expect("JSON is UTF-8");
                let document = Document::of_payload(json, &row.headers);
                if text_columns.is_empty() {
                    return env.encode(schema, document.root());
                }
                let document = document.with_json_nulls(&row.headers);
                env.encode(schema, with_json_as_text(document.root(), &text_columns).root())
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

fn json_text_columns(plan: &Plan) -> BTreeSet<&str> {
    let row_type = plan.row_type.iter().filter(|_| plan.writes_json_as_text);
    let fields = row_type.flat_map(|row| &row.fields);
    fields.filter(|one| one.data_type == DataType::Json).map(|one| one.name.as_str()).collect()
}

/// Replaces the values of some columns by their JSON. An encoder would write the string `"5"` like
/// the number 5, and JSON `null` like NULL.
fn with_json_as_text<'a>(row: Part<'a>, columns: &BTreeSet<&str>) -> Document<'a> {
    // The encoder reports a row that is no object, or has a name that is not Unicode.
    let Ok(values) = row.members::<Vec<_>>() else { return row.into() };
    let mut members = Members::default();
    for (name, value) in values {
        let is_null = value.json() == "null" && !value.has_tags();
        let document = if columns.contains(name.as_str()) && !is_null {
            Value::Text(value.explicit_json().into_owned()).to_document()
        } else {
            value.into()
        };
        members.insert(name, document);
    }
    let mut out = DocumentWriter::default();
    members.finish(&mut out);
    out.finish()
}
