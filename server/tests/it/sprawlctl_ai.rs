//! `sprawlctl ai` and `sprawlctl top`: backtests of files, and the reports of a running node.

use std::f64::consts::TAU;
use std::process::Output;

use serde_json::{Value, json};

use crate::http::{get, request};
use crate::process::{Node, SPRAWLCTL, command, eventually, reserve_port, run};
use crate::sprawlctl::{ctl, lines, stderr_of};

/// The row of `series` that holds a burst.
const BURST: usize = 500;

/// Returns the regular load of a row, which has a period of 24 rows.
fn load(row: usize) -> f64 {
    (100.0 + 50.0 * (TAU * row as f64 / 24.0).sin()).round()
}

/// Returns hourly rows without a header.
fn series(rows: usize) -> String {
    let line = |row| {
        let value = if row == BURST { 900.0 } else { load(row) };
        format!("2014-04-{:02} {:02}:00:00,{value}\n", 1 + row / 24, row % 24)
    };
    (0..rows).map(line).collect()
}

fn backtest(contents: impl AsRef<[u8]>, arguments: &[&str]) -> Output {
    let folder = tempfile::tempdir().expect("create temp dir");
    let file = folder.path().join("series.csv");
    std::fs::write(&file, contents).expect("write the file");
    run(command(SPRAWLCTL).args(["ai", "backtest"]).arg(file).args(arguments))
}

#[track_caller]
fn json_lines(output: &Output) -> Vec<Value> {
    assert!(output.status.success(), "{}", stderr_of(output));
    lines(output).iter().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[track_caller]
fn backtest_rows(contents: &str) -> Vec<Value> {
    json_lines(&backtest(contents, &["--horizon", "6h", "--output", "json"]))
}

/// Runs a command whose arguments have no spaces; returns its output with single spaces.
#[track_caller]
fn text(at: &str, arguments: &str) -> String {
    let output = run(ctl(at).args(arguments.split(' ')));
    assert!(output.status.success(), "{arguments}: {}", stderr_of(&output));
    words(&output)
}

fn words(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_fails(output: &Output, cause: &str) {
    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert!(stderr_of(output).contains(cause), "{output:?}");
}

#[test]
fn backtest_forecasts_the_period_and_flags_the_burst() {
    let rows = backtest_rows(&series(600));
    assert_eq!(rows.len(), 600);
    let first = json!({"timestamp": "2014-04-01 00:00:00", "value": 100.0, "anomaly": false,
        "forecast": null, "lower": null, "upper": null});
    assert_eq!(rows[0], first);
    let flagged: Vec<usize> = (0..600).filter(|row| rows[*row]["anomaly"] == true).collect();
    assert_eq!(flagged, [BURST]);
    for (index, row) in rows.iter().enumerate().take(BURST).skip(400) {
        let [lower, forecast, upper] =
            ["lower", "forecast", "upper"].map(|field| row[field].as_f64().expect("a forecast"));
        assert!(lower <= forecast && forecast <= upper, "{row}");
        assert!((forecast - load(index + 6)).abs() < 10.0, "{row}");
    }
    let summary = words(&backtest(series(600), &[]));
    for part in ["rows 600 step 1h", "mean error", "anomalies 1", "spike The value rose to 900"] {
        assert!(summary.contains(part), "{summary}");
    }
}

#[test]
fn backtest_does_not_look_ahead() {
    let all = backtest_rows(&series(600));
    for count in [1, 20, 40, 200, BURST] {
        assert_eq!(backtest_rows(&series(count)), all[..count]);
    }
}

#[test]
fn backtest_reads_a_spreadsheet_export() {
    let plain = series(100);
    let saved = plain.replace(',', "\";\"").replace('\n', ",0\"\r\n\r\n\"");
    let saved = format!("\u{feff}Time;Load\r\n\"{}", saved.trim_end_matches('"'));
    assert_eq!(backtest_rows(&saved), backtest_rows(&plain));
}

#[test]
fn backtest_keeps_repeated_and_disordered_rows() {
    let contents = series(100) + "2014-04-05 03:00:00,101\n2014-04-02 00:00:00,102\n";
    let rows = backtest_rows(&contents);
    assert_eq!(
        json!([rows.len(), rows[100]["value"], rows[101]["value"]]),
        json!([102, 101.0, 102.0])
    );
}

#[test]
fn backtest_explains_bad_input() {
    let bad_row = series(3) + "\n2014-04-01 03:00:00,high\n";
    assert_fails(&backtest(bad_row, &["--output", "json"]), "series.csv: line 5: 'high'");
    assert_fails(&backtest(b"time,\xb0C\n1,2\n", &[]), "--encoding");
    assert_fails(&backtest("", &[]), "no rows");
    assert_fails(&backtest("3,1\n2,1\n1,1\n", &[]), "newest first");
    assert_fails(&backtest(series(3), &["--horizon", "0"]), "at least 1ms");
}

#[test]
fn ai_reports_on_a_new_node_and_changes_thresholds() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    assert!(text(at, "ai").starts_with("status learning"));
    assert!(text(at, "ai predictions --horizon 5m").contains("message_rate learning 5m - - -"));
    let predictions = json_lines(&run(ctl(at).args(["ai", "predictions", "--output", "json"])));
    let resources: Vec<&Value> = predictions.iter().map(|it| &it["resource"]).collect();
    assert_eq!(json!(resources), json!(["cpu", "memory", "network", "disk", "message_rate"]));
    assert_eq!(text(at, "ai anomalies"), "no anomalies");
    assert!(text(at, "ai recommendations").starts_with("nodes: 1 now"));
    assert!(text(at, "ai train").starts_with("refitted"));

    let changed =
        text(at, "ai thresholds set cpu-scale-up-threshold=70 enable_dynamic_adjustment=no");
    assert!(changed.contains("cpu_scale_up_threshold 70 70 api"), "{changed}");
    assert_eq!(get(at, "/ai/thresholds").json()["enable_dynamic_adjustment"], false);
    assert!(text(at, "ai thresholds reload").contains("cpu_scale_up_threshold 70 70 api"));
    text(at, "ai thresholds set cpu_scale_up_threshold=none");
    assert!(text(at, "ai thresholds").contains("cpu_scale_up_threshold 80 80 default"));
    assert_fails(&run(ctl(at).args(["ai", "thresholds", "set", "colour=1"])), "colour");
    assert_fails(&run(ctl(at).args(["ai", "thresholds", "set", "colour"])), "NAME=VALUE");
}

#[test]
fn top_prints_plain_frames_to_a_pipe() {
    let folder = tempfile::tempdir().expect("create temp dir");
    let node = Node::start(&folder.path().join("data"));
    let at = &node.address;
    let frame = eventually("the topic is busy", || {
        request(at, "POST", "/publish", r#"{"topic":"orders","payload":"x"}"#);
        Some(text(at, "top --once")).filter(|frame| frame.contains(" orders "))
    });
    assert!(frame.contains("NODE ZONE MSG/S") && !frame.contains('\x1b'), "{frame}");
    assert_eq!(text(at, "top --count 3 --interval 100ms").matches("NODE ZONE").count(), 3);
    let frames = json_lines(&run(ctl(at).args(["top", "--once", "--output", "json"])));
    assert!(frames.len() == 1 && frames[0]["nodes"][0]["node"].is_string(), "{frames:?}");
    assert!(frames[0]["recommendations"].is_array(), "{frames:?}");
}

#[test]
fn top_fails_without_a_node() {
    assert_fails(&run(ctl(&format!("127.0.0.1:{}", reserve_port())).arg("top")), "cannot reach");
}
