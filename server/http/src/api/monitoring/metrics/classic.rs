//! The classic Prometheus text format, version 0.0.4, for tools that cannot parse OpenMetrics.
//!
//! Both formats have the same samples. The classic one names a counter by its sample, with the
//! suffix `_total`, and has no end marker.

use std::collections::BTreeSet;

/// The media type of the classic format.
pub(super) const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Returns whether an `Accept` header lists plain text, but not OpenMetrics.
pub(super) fn is_requested(accept: &str) -> bool {
    accept.contains("text/plain") && !accept.contains("application/openmetrics-text")
}

/// Converts OpenMetrics text that has only counters, gauges and histograms, and no exemplars.
pub(super) fn from_openmetrics(text: &str) -> String {
    let counters: BTreeSet<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"))
        .collect();
    let mut classic = String::with_capacity(text.len());
    for line in text.lines().filter(|line| *line != "# EOF") {
        let mut words = line.splitn(4, ' ');
        match [words.next(), words.next(), words.next(), words.next()] {
            [Some("#"), Some(keyword), Some(name), Some(rest)] if counters.contains(name) => {
                classic.extend(["# ", keyword, " ", name, "_total ", rest]);
            }
            _ => classic.push_str(line),
        }
        classic.push('\n');
    }
    classic
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_counters_are_renamed() {
        let gauge = "# HELP b Size of a counter\n# TYPE b gauge\nb 2\n";
        let text = format!("# HELP a Calls made\n# TYPE a counter\na_total 1\n{gauge}# EOF\n");
        let counter = "# HELP a_total Calls made\n# TYPE a_total counter\na_total 1\n";
        assert_eq!(from_openmetrics(&text), format!("{counter}{gauge}"));
    }

    #[test]
    fn openmetrics_is_preferred() {
        assert!(is_requested("text/plain;version=0.0.4;q=1,*/*;q=0.1"));
        assert!(!is_requested("application/openmetrics-text;version=1.0.0,text/plain;q=0.5"));
        assert!(!is_requested("*/*"));
    }
}
