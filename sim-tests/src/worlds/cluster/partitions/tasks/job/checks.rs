//! Compares what a job has written with the batch evaluation.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::Value;
use sprawl_core::broker::log;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::Offset;
use sprawl_core::streams::{Environment, InputMessage, NoExtensions, QueryRun};
use sprawl_core::tasks::jobs::JobProgress;
use sprawl_core::time::WallTime;
use sprawl_sql::Statement;

use super::batch::{Batch, Choices, Outcome, columns_text};
use super::expression::{Expr, Field};
use super::input::{Body, END_TIME, ID_HEADER, Message, Side};
use super::query::{Shape, Source, Window};
use super::{JobPlan, Verdict, topic};
use crate::invariants::wording::{counted, list, optional};

impl JobPlan {
    /// Checks the errors topic. Returns the watermark that each late message has met, by its id.
    pub(super) fn check_errors(&self, errors: &[log::Message]) -> Verdict<BTreeMap<i64, i64>> {
        let mut reports: BTreeMap<i64, Vec<(&str, &str)>> = BTreeMap::new();
        for error in errors {
            let text = header(error, "sprawl-error").unwrap_or_default();
            let reason = header(error, "sprawl-error-reason").unwrap_or_default();
            // The job `copy` passes no headers on.
            let id = header(error, ID_HEADER).and_then(|id| id.parse().ok());
            let Some(id) = id.or_else(|| parse(error.payload.as_ref()?)["id"].as_i64()) else {
                return Err(("JobErrorsOnce", format!("an error names no message: {text}")));
            };
            reports.entry(id).or_default().push((reason, text));
        }
        let batch = Batch {
            plan: self,
            messages: &self.messages,
            late: &BTreeMap::new(),
            closes_all: false,
        };
        let readings = 1 + usize::from(self.query.is_table && self.replaced_at_ms.is_some());
        let mut late = BTreeMap::new();
        for message in &self.messages {
            let found = reports.remove(&message.id).unwrap_or_default();
            let is_right = match found[..] {
                _ if message.body == Body::Undecodable => {
                    (1..=readings).contains(&found.len())
                        && found.iter().all(|(reason, _)| *reason == "undecodable")
                }
                _ if batch.fails(message) => matches!(found[..], [("failed", _)]),
                [("late", text)] => {
                    late.insert(message.id, self.check_lateness(message, text)?);
                    true
                }
                _ => found.is_empty(),
            };
            if !is_right {
                let detail = format!("message {} has {}", message.id, errors_text(&found));
                return Err(("JobErrorsOnce", detail));
            }
        }
        Ok(late)
    }

    /// Checks that an error shows nothing of its row, and adds the id of the message that it names.
    pub(super) fn identify_hidden(
        &self,
        mut error: log::Message,
        offsets: &BTreeMap<i64, Offset>,
    ) -> Verdict<log::Message> {
        let text = header(&error, "sprawl-error").unwrap_or_default();
        if error.key.is_some()
            || error.payload.as_ref().is_some_and(|payload| !payload.is_empty())
            || error.headers.iter().any(|(name, _)| !name.starts_with("sprawl-"))
            || !text.contains("left out")
        {
            return Err(("JobErrorsHideRows", format!("an error shows its row: {error:?}")));
        }
        let names = |message: &&Message| {
            let (side, partition) = message.lane(self.partitions);
            let has = |name, value: String| header(&error, name) == Some(value.as_str());
            has("sprawl-source-topic", side.topic().to_owned())
                && has("sprawl-source-partition", partition.to_string())
                && has("sprawl-source-offset", offsets[&message.id].0.to_string())
        };
        let Some(id) = self.messages.iter().find(names).map(|message| message.id) else {
            return Err(("JobErrorsOnce", format!("an error names no message: {error:?}")));
        };
        error.headers.push((ID_HEADER.to_owned(), Some(id.to_string().into())));
        Ok(error)
    }

    /// Returns the results that a reader of the output ends up with.
    pub(super) fn fold(&self, output: &[log::Message]) -> Verdict<Vec<Outcome>> {
        let query = &self.query;
        let shows_order = query.values.first() == Some(&Expr::Field(Side::Left, Field::Id))
            && query.interval().is_none()
            && query.source != Source::Union;
        let is_rebuilt = query.is_table && self.replaced_at_ms.is_some();
        // The tasks of such a join divide its keys, so only equal join keys keep their order.
        let is_divided = self.tasks > 1 && query.has_join() && !query.left_changes;
        let mut newest_ids = BTreeMap::new();
        // The text of a row rounds its numbers, so only the payloads show a small change.
        let mut newest_payloads: BTreeMap<_, Option<&Bytes>> = BTreeMap::new();
        let mut results: Vec<Outcome> = Vec::new();
        for message in output {
            let key = message.key.as_ref().map(|key| String::from_utf8_lossy(key).into_owned());
            let name = key.clone().unwrap_or_default();
            let payload = message.payload.as_ref();
            let row = payload.map(row_text);
            if let Some(payload) = payload
                && shows_order
                && !is_rebuilt
            {
                let id = parse(payload)["c0"].as_i64();
                let input = self.messages.iter().find(|one| is_divided && Some(one.id) == id);
                let join_key = input.and_then(Message::row).map(|row| (row.k, row.v, &row.s));
                if newest_ids.insert((key.clone(), join_key), id).is_some_and(|newest| newest > id)
                {
                    return Err((
                        "JobsKeepKeyOrder",
                        format!("the results of {name} are out of order"),
                    ));
                }
            }
            let mut old = None;
            if query.emits_changes() || is_rebuilt {
                results.retain(|(known, _)| *known != key);
                old = newest_payloads.insert(key.clone(), payload).flatten();
            }
            if old == payload && (query.is_table || row.is_none()) && !is_rebuilt {
                return Err((
                    "JobResultsOnce",
                    format!("a result for the key {name} changes nothing"),
                ));
            }
            results.extend(row.map(|row| (key, row)));
        }
        Ok(results)
    }

    /// Runs the SELECT as a one-off query, unless only a table gives it its meaning.
    pub(super) fn check_one_off(&self, view: &View) -> Verdict {
        let query = &self.query;
        let is_stream_of_rows = query.shape == Shape::Rows && !query.is_table;
        if !is_stream_of_rows && !matches!(query.shape, Shape::Groups { .. }) {
            return Ok(());
        }
        let Statement::Select(select) = self.compile(&query.sql(None))? else {
            panic!("not a query")
        };
        let env = Environment::new(view, &NoExtensions);
        let mut run = QueryRun::once(select.plan, Vec::new(), 100_000);
        for side in [Side::Right, Side::Left] {
            for message in self.messages.iter().filter(|message| message.side == side) {
                let input = InputMessage {
                    topic: topic(side.topic()),
                    partition: 0,
                    offset: Offset(0),
                    stored: WallTime(0),
                    message: message.encode(),
                };
                run.push(&input, &env).expect("the state is small");
            }
        }
        let batch = Batch {
            plan: self,
            messages: &self.messages,
            late: &BTreeMap::new(),
            closes_all: true,
        };
        compare_rows("the one-off query", &run.finish(&env).rows, batch.results())
    }

    /// Returns the watermark in the error of a late message, if the input allows it.
    fn check_lateness(&self, message: &Message, error: &str) -> Verdict<i64> {
        let lane = message.lane(self.partitions);
        let earlier = self.messages.iter().take_while(|one| one.id < message.id);
        let rows = earlier.filter(|one| one.lane(self.partitions) == lane).filter_map(Message::row);
        let newest = rows.map(|row| row.ts).filter(|time| *time <= END_TIME).max();
        let time = message.row().map_or(0, |row| row.ts);
        let window = if self.query.interval().is_none() { self.query.window() } else { None };
        let lowest = match window {
            // The version that the message replaces can be the late one.
            _ if self.query.left_changes => i64::MIN,
            Some(Window::Hop { slide, size }) => time + 1 + (size - time - 1).rem_euclid(slide),
            Some(Window::Session { .. }) | None => time + 1,
        };
        let watermark = error.rsplit([' ', ';']).find_map(|word| word.parse::<i64>().ok());
        let watermark = watermark.filter(|at| *at >= lowest && Some(at + self.grace) <= newest);
        watermark.ok_or_else(|| {
            ("TimelyRowIsNotLate", format!("message {} is in time, but {error}", message.id))
        })
    }
}

pub(super) fn compare(what: &str, mut found: Vec<Outcome>, expected: Vec<Choices>) -> Verdict {
    let mut missing = Vec::new();
    for choices in expected {
        match found.iter().position(|one| choices.iter().flatten().any(|choice| choice == one)) {
            Some(index) => drop(found.remove(index)),
            None if choices.contains(&None) => {}
            None => missing.extend(choices.into_iter().flatten().next()),
        }
    }
    let detail = match (listed(&missing), listed(&found)) {
        (None, None) => return Ok(()),
        (Some(missing), None) => format!("{what} lacks {missing}"),
        (None, Some(extra)) => format!("{what} wrongly has {extra}"),
        (Some(missing), Some(extra)) => format!("{what} lacks {missing}, and wrongly has {extra}"),
    };
    Err(("JobMatchesBatch", detail))
}

/// Like [`compare`], for rows without message keys.
pub(super) fn compare_rows(what: &str, rows: &[Bytes], mut expected: Vec<Choices>) -> Verdict {
    expected.iter_mut().flatten().flatten().for_each(|(key, _)| *key = None);
    compare(what, rows.iter().map(|row| (None, row_text(row))).collect(), expected)
}

/// Describes where a task stands, to follow the words "is stuck".
pub(super) fn progress_text(progress: &JobProgress) -> String {
    let positions = progress.inputs.iter().map(|input| {
        format!("{}/{} at offset {} of {}", input.topic, input.partition, input.offset, input.end)
    });
    let failure = match &progress.failure {
        Some(failure) => format!("has failed with \"{failure}\""),
        None => "has not failed".to_owned(),
    };
    format!(
        "with {}: it has read {} and written {}, has {} left to deliver, has {}, and {failure}",
        list(positions),
        counted(progress.counters.rows_in, "row"),
        progress.counters.rows_out,
        counted(progress.outbox_bytes, "byte"),
        optional(progress.watermark.map(|time| format!("the watermark {time}")), "no watermark")
    )
}

/// Describes the errors of a message, each a reason and a text. Equal errors are counted.
fn errors_text(errors: &[(&str, &str)]) -> String {
    if errors.is_empty() {
        return "no error, but must have one".to_owned();
    }
    let mut counts: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for error in errors {
        *counts.entry(*error).or_default() += 1;
    }
    list(counts.into_iter().map(|((reason, text), count)| {
        format!("{} with the reason '{reason}' ({text})", counted(count, "error"))
    }))
}

/// Describes the first result and counts the others. Returns `None` if there is no result.
fn listed(results: &[Outcome]) -> Option<String> {
    let (key, row) = results.first()?;
    let key = key.as_ref().map_or(String::new(), |key| format!(" for the key {key}"));
    match results.len() - 1 {
        0 => Some(format!("({row}){key}")),
        more => Some(format!("({row}){key} and {more} more")),
    }
}

fn row_text(payload: &Bytes) -> String {
    let row = parse(payload);
    columns_text((0..).map_while(|index: u32| row.get(format!("c{index}"))))
}

fn parse(payload: &Bytes) -> Value {
    serde_json::from_slice(payload).unwrap_or_default()
}

fn header<'a>(message: &'a log::Message, name: &str) -> Option<&'a str> {
    let (_, value) = message.headers.iter().find(|(known, _)| known == name)?;
    str::from_utf8(value.as_deref()?).ok()
}
