//! Lays out one frame of `top` as lines of text.

use serde_json::Value;

use crate::models;
use crate::output::{self, plain, row};
use crate::units::{amount, byte_rate, known, percent, share, size};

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

/// One table of a frame.
struct Table {
    titles: Vec<String>,
    rows: Vec<Vec<String>>,
    /// The line that replaces a table without rows.
    notice: String,
}

/// Lays out the metrics, and shortens the longest tables to fit into `height` lines.
pub(super) fn render(metrics: &Value, height: usize) -> Vec<Line> {
    let metrics = models::ClusterMetrics::read(metrics);
    let mut lines = summary(&metrics);
    let tables = tables(&metrics);
    let mut counts: Vec<usize> = tables.iter().map(|table| table.rows.len()).collect();
    // Each table also takes a blank line and a title.
    let room = height.saturating_sub(lines.len() + 2 * tables.len());
    while counts.iter().sum::<usize>() > room
        && let Some(longest) = counts.iter_mut().max()
    {
        *longest -= 1;
    }
    for (table, count) in tables.into_iter().zip(counts) {
        lines.push(Line::new(""));
        lines.extend(lay_out(table, count));
    }
    lines
}

fn tables(metrics: &models::ClusterMetrics) -> [Table; 4] {
    let models::ClusterMetrics { nodes, topics, subscriptions, recommendations, .. } = metrics;
    let notice = |is_reported: bool, name: &str, if_empty: &str| {
        if is_reported { if_empty.to_owned() } else { format!("{name} are not available") }
    };
    [
        Table {
            titles: row![
                "NODE", "ZONE", "MSG/S", "IN", "OUT/S", "CPU", "MEM", "DISK", "NETWORK", "CONNS",
                "CORES", "MEMORY"
            ],
            rows: nodes.iter().flatten().map(node_row).collect(),
            notice: notice(nodes.is_some(), "nodes", "no nodes"),
        },
        Table {
            titles: row!["TOPIC", "MSG/S", "IN", "OUT/S"],
            rows: topics.iter().flatten().map(topic_row).collect(),
            notice: notice(topics.is_some(), "topics", "no active topics"),
        },
        Table {
            titles: row!["SUBSCRIPTION", "OUT/S", "ACK/S", "BACKLOG"],
            rows: subscriptions.iter().flatten().map(subscription_row).collect(),
            notice: notice(subscriptions.is_some(), "subscriptions", "no active subscriptions"),
        },
        Table {
            titles: row!["ADVICE", "CONFIDENCE", ""],
            rows: recommendations.iter().flatten().map(advice_row).collect(),
            notice: notice(recommendations.is_some(), "recommendations", "no advice"),
        },
    ]
}

fn node_row(node: &models::NodeMetrics) -> Vec<String> {
    row![
        node.node,
        node.zone,
        amount(node.message_rate),
        byte_rate(node.byte_rate),
        amount(node.delivery_rate),
        percent(node.cpu),
        percent(node.memory),
        percent(node.disk),
        byte_rate(node.network),
        amount(node.connections),
        cores(&node.process),
        memory(&node.process)
    ]
}

fn topic_row(topic: &models::TopicMetrics) -> Vec<String> {
    row![
        topic.topic,
        amount(topic.message_rate),
        byte_rate(topic.byte_rate),
        amount(topic.delivery_rate)
    ]
}

fn subscription_row(load: &models::SubscriptionMetrics) -> Vec<String> {
    row![load.subscription, amount(load.delivery_rate), amount(load.ack_rate), amount(load.backlog)]
}

fn advice_row(advice: &models::Recommendation) -> Vec<String> {
    row![advice.action, share(advice.confidence), advice.summary]
}

fn cores(process: &models::ProcessSample) -> String {
    let allowed = amount(process.cpu_allowed_cores);
    known(process.cpu_used_cores, |used| format!("{used:.2} of {allowed}"))
}

fn memory(process: &models::ProcessSample) -> String {
    let allowed = known(process.memory_allowed_bytes, size);
    known(process.memory_used_bytes, |used| format!("{} of {allowed}", size(used)))
}

fn summary(metrics: &models::ClusterMetrics) -> Vec<Line> {
    let cluster = &metrics.cluster;
    let published = amount(cluster.message_rate);
    let delivered = amount(cluster.delivery_rate);
    let acked = amount(cluster.ack_rate);
    let backlog = amount(cluster.backlog);
    let cpu = percent(cluster.cpu);
    let memory = percent(cluster.memory);
    let disk = percent(cluster.disk);
    let time = plain(&metrics.time);
    let bytes = byte_rate(cluster.byte_rate);
    let mut lines = vec![
        Line::new(&format!("{time}  cpu {cpu}  memory {memory}  disk {disk}")),
        Line::new(&format!(
            "in {published}/s ({bytes})  out {delivered}/s  acked {acked}/s  backlog {backlog}"
        )),
    ];
    lines.extend(chart(&metrics.history.series.message_rate));
    if metrics.partial {
        lines.push(Line::new(&format!("no answer from {}", plain(&metrics.missing_nodes))));
    }
    lines
}

/// Draws the latest message rates as bars, unless all of them are zero.
fn chart(rates: &[Option<f64>]) -> Option<Line> {
    let rates = &rates[rates.len().saturating_sub(CHART_POINTS_MAX)..];
    let peak = rates.iter().flatten().copied().reduce(f64::max).filter(|it| *it > 0.0)?;
    let top = BARS.len() - 1;
    let bar = |rate: f64| BARS[((rate / peak * top as f64).round() as usize).min(top)];
    let bars: String = rates.iter().map(|rate| rate.map_or(' ', bar)).collect();
    Some(Line::new(&format!("{}  peak {}/s", bars.trim_start(), amount(Some(peak)))))
}

/// Lays out the first `count` rows.
fn lay_out(table: Table, count: usize) -> Vec<Line> {
    let Table { mut titles, mut rows, notice } = table;
    if rows.is_empty() {
        return vec![Line::new(&notice)];
    }
    if count < rows.len() {
        titles[0] += &format!(" ({count} of {})", rows.len());
    }
    rows.truncate(count);
    rows.insert(0, titles);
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
        let lines = render(&json!({"nodes": [{"process": process}]}), usize::MAX);
        assert!(lines[4].text.contains("0.25 of 1.5  3.0 MiB of 1.0 GiB"), "{lines:?}");
        assert_eq!(cores(&models::ProcessSample::default()), "-");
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
