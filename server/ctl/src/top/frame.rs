//! Lays out one frame of `top` as lines of text.

use serde_json::Value;

use crate::output::{self, plain};
use crate::units::{amount, byte_rate, known, percent, share, size};

/// The title of a column, its field, and the format of its values.
type Column = (&'static str, &'static str, fn(&Value) -> String);

const NODES: &[Column] = &[
    ("NODE", "node", plain),
    ("ZONE", "zone", plain),
    ("MSG/S", "message_rate", amount),
    ("IN", "byte_rate", byte_rate),
    ("OUT/S", "delivery_rate", amount),
    ("CPU", "cpu", percent),
    ("MEM", "memory", percent),
    ("DISK", "disk", percent),
    ("NETWORK", "network", byte_rate),
    ("CONNS", "connections", amount),
    ("CORES", "process", cores),
    ("MEMORY", "process", memory),
];
const TOPICS: &[Column] = &[
    ("TOPIC", "topic", plain),
    ("MSG/S", "message_rate", amount),
    ("IN", "byte_rate", byte_rate),
    ("OUT/S", "delivery_rate", amount),
];
const SUBSCRIPTIONS: &[Column] = &[
    ("SUBSCRIPTION", "subscription", plain),
    ("OUT/S", "delivery_rate", amount),
    ("ACK/S", "ack_rate", amount),
    ("BACKLOG", "backlog", amount),
];
const ADVICE: &[Column] =
    &[("ADVICE", "action", plain), ("CONFIDENCE", "confidence", share), ("", "summary", plain)];

/// The tables of a frame: the field of the metrics, the columns, and the text if there is no row.
const TABLES: [(&str, &[Column], &str); 4] = [
    ("nodes", NODES, "no nodes"),
    ("topics", TOPICS, "no active topics"),
    ("subscriptions", SUBSCRIPTIONS, "no active subscriptions"),
    ("recommendations", ADVICE, "no advice"),
];

/// The bars of the chart, lowest first.
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// The number of seconds in the chart.
const CHART_POINTS_MAX: usize = 60;

/// One line of a frame. On a terminal, its text has no control characters.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) text: String,
    pub(super) is_title: bool,
}

impl Line {
    fn new(text: &str) -> Self {
        Self { text: output::cell(text), is_title: false }
    }
}

/// Lays out the metrics, and shortens the longest tables to fit into `height` lines.
pub(super) fn render(metrics: &Value, height: usize) -> Vec<Line> {
    let mut lines = summary(metrics);
    let mut counts = TABLES.map(|(field, ..)| items(&metrics[field]).len());
    // Each table also takes a blank line and a title.
    let room = height.saturating_sub(lines.len() + 2 * TABLES.len());
    while counts.iter().sum::<usize>() > room
        && let Some(longest) = counts.iter_mut().max()
    {
        *longest -= 1;
    }
    for ((field, columns, empty), count) in TABLES.into_iter().zip(counts) {
        lines.push(Line::new(""));
        match metrics[field].as_array() {
            None => lines.push(Line::new(&format!("{field} are not available"))),
            Some(all) if all.is_empty() => lines.push(Line::new(empty)),
            Some(all) => lines.extend(table(all, count, columns)),
        }
    }
    lines
}

fn cores(process: &Value) -> String {
    let allowed = amount(&process["cpu_allowed_cores"]);
    known(&process["cpu_used_cores"], |used| format!("{used:.2} of {allowed}"))
}

fn memory(process: &Value) -> String {
    let allowed = known(&process["memory_allowed_bytes"], size);
    known(&process["memory_used_bytes"], |used| format!("{} of {allowed}", size(used)))
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn summary(metrics: &Value) -> Vec<Line> {
    let cluster = &metrics["cluster"];
    let [published, delivered, acked, backlog] =
        ["message_rate", "delivery_rate", "ack_rate", "backlog"].map(|it| amount(&cluster[it]));
    let [cpu, memory, disk] = ["cpu", "memory", "disk"].map(|it| percent(&cluster[it]));
    let time = plain(&metrics["time"]);
    let bytes = byte_rate(&cluster["byte_rate"]);
    let mut lines = vec![
        Line::new(&format!("{time}  cpu {cpu}  memory {memory}  disk {disk}")),
        Line::new(&format!(
            "in {published}/s ({bytes})  out {delivered}/s  acked {acked}/s  backlog {backlog}"
        )),
    ];
    lines.extend(chart(items(&metrics["history"]["series"]["message_rate"])));
    if metrics["partial"] == true {
        lines.push(Line::new(&format!("no answer from {}", plain(&metrics["missing_nodes"]))));
    }
    lines
}

/// Draws the latest message rates as bars, unless all of them are zero.
fn chart(rates: &[Value]) -> Option<Line> {
    let rates = &rates[rates.len().saturating_sub(CHART_POINTS_MAX)..];
    let peak = rates.iter().filter_map(Value::as_f64).reduce(f64::max).filter(|it| *it > 0.0)?;
    let top = BARS.len() - 1;
    let bar = |rate: f64| BARS[((rate / peak * top as f64).round() as usize).min(top)];
    let bars: String = rates.iter().map(|rate| rate.as_f64().map_or(' ', bar)).collect();
    Some(Line::new(&format!("{}  peak {}/s", bars.trim_start(), amount(&peak.into()))))
}

/// Lays out the first `count` items.
fn table(all: &[Value], count: usize, columns: &[Column]) -> Vec<Line> {
    let mut titles: Vec<String> = columns.iter().map(|(title, ..)| (*title).to_owned()).collect();
    if count < all.len() {
        titles[0] += &format!(" ({count} of {})", all.len());
    }
    let row = |item: &Value| columns.iter().map(|(_, field, show)| show(&item[field])).collect();
    let rows: Vec<_> = [titles].into_iter().chain(all.iter().take(count).map(row)).collect();
    let lines = output::table_lines(&rows).into_iter().enumerate();
    lines.map(|(index, text)| Line { text, is_title: index == 0 }).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn node_shows_its_use_and_its_allowance() {
        let process = json!({
            "cpu_used_cores": 0.251,
            "cpu_allowed_cores": 1.5,
            "memory_used_bytes": 3 << 20,
            "memory_allowed_bytes": 1 << 30,
        });
        let lines = table(&[json!({"process": process})], 1, NODES);
        assert!(lines[1].text.contains("0.25 of 1.5  3.0 MiB of 1.0 GiB"), "{lines:?}");
        assert_eq!(cores(&Value::Null), "-");
    }

    #[test]
    fn longest_table_is_shortened_to_fit() {
        let metrics = json!({
            "partial": true,
            "missing_nodes": ["n2"],
            "nodes": [{"node": "n1", "cpu": 12.34}],
            "topics": vec![json!({"topic": "t", "byte_rate": 2048}); 30],
            "subscriptions": [],
            "history": {"series": {"message_rate": [null, 0, null, 70, 40]}},
        });
        let lines: Vec<String> = render(&metrics, 20).into_iter().map(|line| line.text).collect();
        assert_eq!(lines.len(), 20);
        assert_eq!(lines[2..4], ["▁ █▅  peak 70/s", "no answer from n2"]);
        assert!(lines[6].starts_with("n1") && lines[6].contains("12.3%"), "{lines:#?}");
        assert!(lines[8].starts_with("TOPIC (7 of 30)") && lines[9].contains("2.0 KiB/s"));
        assert_eq!(
            lines[17..],
            ["no active subscriptions", "", "recommendations are not available"]
        );
    }
}
