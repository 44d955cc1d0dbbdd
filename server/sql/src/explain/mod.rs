//! Describes a plan in words, one line for each step.

mod render;

use sprawl_core::streams::plan::{
    Aggregate, AggregateFunction, Aggregation, Join, JoinKind, Selected, Source, Window,
};
use sprawl_core::streams::{Expr, Plan, Unnest, Value};
use sprawl_core::tasks::jobs::UNLIMITED_RETENTION;

pub(crate) use self::render::column_name;
use self::render::{identifier, render, render_list};
use crate::error::{printable, shortened};
use crate::statement::{CreateJob, Direction, JobKind, Query, Start};
use crate::units::format_duration;

/// The maximum size of a line. The description is stored with its job.
const LINE_BYTES_MAX: usize = 800;

/// Describes a job.
pub(crate) fn explain_job(job: &CreateJob) -> String {
    let plan = &job.plan;
    let options = &job.options;
    let start = if options.start == Start::Earliest { "the beginning" } else { "the end" };
    let mut steps = Steps::new(plan, format!("Read topic {} from {start}", plan.source.topic));
    if plan.source.time.is_some() {
        let idle = format_duration(options.idle_timeout.as_millis() as i64);
        steps.push(format!("{}; a partition is idle after {idle}", watermark(plan)));
    }
    let key = match (&plan.key[..], &plan.aggregation) {
        ([], None) => "the message key".to_owned(),
        ([], Some(_)) => "a constant".to_owned(),
        (key, _) => render_list(key, &steps.names),
    };
    if job.kind == JobKind::Table {
        let has_expiry = plan.window().is_some() && options.retention != UNLIMITED_RETENTION;
        let expiry = has_expiry.then(|| {
            let retention = format_duration(options.retention.as_millis() as i64);
            format!(", and a closed window for {retention}")
        });
        steps.push(format!("Keep the newest row for each key{}", expiry.unwrap_or_default()));
    }
    if let Some(ttl) = plan.state_ttl {
        steps.push(format!("Forget a key after {} without input", format_duration(ttl)));
    }
    if plan.retains_for_mqtt {
        steps.push("Retain the newest result of each key for MQTT".to_owned());
    }
    let has_key = job.kind == JobKind::Table || plan.aggregation.is_none() || !plan.key.is_empty();
    let key = if has_key { format!(", keyed by {key}") } else { String::new() };
    steps.push(format!("Write to topic {}{key}", options.topic));
    steps.push(format!("Write late and failed rows to topic {}", options.errors_topic));
    let plural = if options.parallelism == 1 { "" } else { "s" };
    steps.push(format!("Run as {} task{plural}", options.parallelism));
    steps.lines.join("\n")
}

/// Describes a query.
pub(crate) fn explain_query(query: &Query) -> String {
    let plan = &query.plan;
    let bound = |word, value: &Option<Value>| {
        let text = |value: &Value| render(&Expr::Literal(value.clone()), &[]);
        value.as_ref().map(|value| format!(" {word} key {}", text(value))).unwrap_or_default()
    };
    let read = match &query.table {
        Some(table) => {
            format!(
                "Read table {}{}{}",
                table.name,
                bound("from", &table.from),
                bound("to", &table.to)
            )
        }
        None if query.is_live => format!("Follow topic {}", plan.source.topic),
        None => format!("Read topic {} up to its current end", plan.source.topic),
    };
    let mut steps = Steps::new(plan, read);
    if query.is_live && plan.source.time.is_some() {
        steps.push(watermark(plan));
    }
    if !query.order.is_empty() {
        let descending = query.order.iter().map(|direction| *direction == Direction::Descending);
        steps.push(format!("Sort by {}", steps.order(plan.key.iter().zip(descending))));
    }
    if let Some(limit) = query.limit {
        steps.push(format!("Stop after row {limit}"));
    }
    steps.lines.join("\n")
}

/// The lines so far, and the names of the columns of the row that the last step yields.
struct Steps {
    lines: Vec<String>,
    names: Vec<String>,
}

impl Steps {
    /// Describes the steps that jobs and queries share.
    fn new(plan: &Plan, read: String) -> Self {
        let prefix = if plan.join.is_some() { "left." } else { "" };
        let mut steps = Self { lines: Vec::new(), names: names(&plan.source, prefix) };
        steps.push(read);
        if plan.follows_changes {
            steps.push("Follow the updates and deletes of each message key".to_owned());
        }
        if let Some(Unnest { array, is_left }) = &plan.unnest {
            let otherwise = if *is_left { ", or keep it once if there is none" } else { "" };
            let array = render(array, &steps.names);
            steps.push(format!("Repeat each row for each element of {array}{otherwise}"));
        }
        let time = plan.source.time.as_ref().map(|time| render(time, &steps.names));
        let time = time.unwrap_or_default();
        if let Some(join) = &plan.join {
            steps.join(join, &time);
        }
        if let Some(filter) = &plan.filter {
            steps.push(format!("Keep rows where {}", render(filter, &steps.names)));
        }
        if let Some(aggregation) = &plan.aggregation {
            steps.aggregate(aggregation, &time);
        }
        let columns = plan.select.iter().map(|item| match item {
            Selected::AllFields(index) => render(&Expr::Column(*index), &steps.names),
            Selected::Named(name, expr) => match (identifier(name), render(expr, &steps.names)) {
                (name, text) if name == text => name,
                (name, text) => format!("{text} AS {name}"),
            },
        });
        steps.push(format!("Select {}", columns.collect::<Vec<_>>().join(", ")));
        if let Some(distinct) = plan.distinct.as_ref() {
            let order = steps
                .order(distinct.order.iter().map(|(key, is_descending)| (key, *is_descending)));
            let order = if order.is_empty() { order } else { format!(", the first by {order}") };
            steps.push(format!(
                "Keep one row for each {}{order}",
                render_list(&distinct.on, &steps.names)
            ));
        }
        let others = plan.branches().skip(1).map(|other| {
            Self::new(other, format!("Add the rows of topic {}", other.source.topic))
                .lines
                .join("; ")
        });
        // Together they get the room of a few lines, so that the description stays small.
        let bytes_max = LINE_BYTES_MAX.min(4 * LINE_BYTES_MAX / plan.branches().count());
        steps.lines.extend(others.map(|line| cut(line, bytes_max)));
        steps
    }

    /// Describes sort keys, each with whether it is descending.
    fn order<'a>(&self, keys: impl Iterator<Item = (&'a Expr, bool)>) -> String {
        let keys = keys.map(|(key, is_descending)| {
            render(key, &self.names) + if is_descending { " descending" } else { "" }
        });
        keys.collect::<Vec<_>>().join(", ")
    }

    fn join(&mut self, join: &Join, left_time: &str) {
        let right = names(&join.source, "right.");
        let keys = join.left_key.iter().zip(&join.right_key).map(|(left_key, right_key)| {
            format!("{} = {}", render(left_key, &self.names), render(right_key, &right))
        });
        let keys = keys.collect::<Vec<_>>().join(" AND ");
        let verb = if join.is_left { "Left join" } else { "Join" };
        let topic = &join.source.topic;
        let mut line = match join.kind {
            JoinKind::Table => {
                format!("{verb} the newest row of each key of topic {topic} on {keys}")
            }
            JoinKind::Interval { lower, upper } => {
                let time = render_list(join.source.time.as_slice(), &right);
                let lower = format_duration(lower);
                let upper = format_duration(upper);
                let bounds = format!("{time} {lower} to {upper} after {left_time}");
                format!("{verb} topic {topic} on {keys}, with {bounds}")
            }
        };
        self.names.extend(right);
        line.extend(
            join.condition.iter().map(|rest| format!(", if {}", render(rest, &self.names))),
        );
        self.push(line);
    }

    fn aggregate(&mut self, aggregation: &Aggregation, time: &str) {
        let keys = match &aggregation.keys[..] {
            [] => "all rows".to_owned(),
            keys => format!("by {}", render_list(keys, &self.names)),
        };
        let window = aggregation.window.map(|window| format!(" in {} on {time}", describe(window)));
        self.push(format!("Group {keys}{}", window.unwrap_or_default()));
        let keys = aggregation.keys.iter().map(|key| match key {
            Expr::Operator(..) => format!("({})", render(key, &self.names)),
            _ => render(key, &self.names),
        });
        let bounds = ["window_start", "window_end"].map(str::to_owned);
        let calls = aggregation.aggregates.iter().map(|aggregate| call(aggregate, &self.names));
        self.names = keys.chain(bounds).chain(calls).map(|name| shortened(&name, 200)).collect();
        if let Some(having) = &aggregation.having {
            self.push(format!("Keep groups where {}", render(having, &self.names)));
        }
    }

    fn push(&mut self, line: String) {
        self.lines.push(cut(printable(&line), LINE_BYTES_MAX));
    }
}

fn cut(mut line: String, bytes_max: usize) -> String {
    if line.len() > bytes_max {
        line.truncate(line.floor_char_boundary(bytes_max - '…'.len_utf8()));
        line.push('…');
    }
    line
}

fn names(source: &Source, prefix: &str) -> Vec<String> {
    let name = |column| match column_name(column) {
        "*" => format!("{prefix}*"),
        name => format!("{prefix}{}", identifier(name)),
    };
    source.columns.iter().map(name).collect()
}

fn watermark(plan: &Plan) -> String {
    format!("Accept rows up to {} late", format_duration(plan.grace))
}

fn describe(window: Window) -> String {
    match window {
        Window::Hopping { size, slide } if size == slide => {
            format!("tumbling windows of {}", format_duration(size))
        }
        Window::Hopping { size, slide } => {
            format!("hopping windows of {} every {}", format_duration(size), format_duration(slide))
        }
        Window::Session { gap } => format!("sessions with a gap of {}", format_duration(gap)),
    }
}

fn call(aggregate: &Aggregate, names: &[String]) -> String {
    let Aggregate { function, argument } = aggregate;
    let opening = match function {
        AggregateFunction::Count if crate::bind::is_list(aggregate) => {
            return render(argument, names);
        }
        AggregateFunction::Count if *argument == Expr::Literal(Value::Int(1)) => {
            return "COUNT(*)".to_owned();
        }
        AggregateFunction::Count => "COUNT(",
        AggregateFunction::CountDistinct => "COUNT(DISTINCT ",
        AggregateFunction::Sum => "SUM(",
        AggregateFunction::Avg => "AVG(",
        AggregateFunction::Min => "MIN(",
        AggregateFunction::Max => "MAX(",
    };
    format!("{opening}{})", render(argument, names))
}
