//! Parses the OpenMetrics text of this node's `/metrics`, so that OTLP needs no list of metrics.

/// The names and values of a series' labels.
pub(super) type Labels<'a> = Vec<(&'a str, String)>;

/// A metric, and all of its series.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Family<'a> {
    /// The name, without a counter's `_total`.
    pub(super) name: &'a str,
    pub(super) help: String,
    /// The OpenMetrics type, such as `counter`.
    pub(super) kind: &'a str,
    /// The series of a counter or gauge, with their values as written.
    pub(super) numbers: Vec<(Labels<'a>, &'a str)>,
    pub(super) histograms: Vec<(Labels<'a>, Histogram)>,
}

/// One series of a histogram.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Histogram {
    pub(super) sum: f64,
    /// The upper bound and cumulative count of each bucket. The last bound is infinite.
    pub(super) buckets: Vec<(f64, u64)>,
}

/// Returns the families that have at least one series.
pub(super) fn parse(text: &str) -> Vec<Family<'_>> {
    let mut families = Vec::new();
    for line in text.lines() {
        // Only `# EOF` yields nothing.
        let _ = match line.strip_prefix("# ") {
            Some(descriptor) => add_descriptor(&mut families, descriptor),
            None => families.last_mut().and_then(|family| family.add_sample(line)),
        };
    }
    families.retain(|family| !family.numbers.is_empty() || !family.histograms.is_empty());
    families
}

fn add_descriptor<'a>(families: &mut Vec<Family<'a>>, line: &'a str) -> Option<()> {
    let (keyword, rest) = line.split_once(' ')?;
    let (name, value) = rest.split_once(' ')?;
    if families.last().is_none_or(|family| family.name != name) {
        families.push(Family { name, ..Family::default() });
    }
    let family = families.last_mut()?;
    match keyword {
        "HELP" => family.help = unescape(value, None).0,
        "TYPE" => family.kind = value,
        _ => {}
    }
    Some(())
}

impl<'a> Family<'a> {
    fn add_sample(&mut self, line: &'a str) -> Option<()> {
        let (name, rest) = line.split_at(line.find(['{', ' '])?);
        let (mut labels, rest) = parse_labels(rest)?;
        let (suffix, value) = (name.strip_prefix(self.name)?, rest.split_whitespace().next()?);
        match (self.kind, suffix) {
            (_, "_created") | ("histogram", "_count") => {}
            ("histogram", "_sum") => self.histogram(labels)?.sum = value.parse().ok()?,
            ("histogram", _) => {
                let (_, bound) = labels.remove(labels.iter().position(|label| label.0 == "le")?);
                self.histogram(labels)?.buckets.push((bound.parse().ok()?, value.parse().ok()?));
            }
            _ => self.numbers.push((labels, value)),
        }
        Some(())
    }

    /// Returns the series with these labels. The samples of a series are consecutive.
    fn histogram(&mut self, labels: Labels<'a>) -> Option<&mut Histogram> {
        if self.histograms.last().is_none_or(|last| last.0 != labels) {
            self.histograms.push((labels, Histogram::default()));
        }
        self.histograms.last_mut().map(|last| &mut last.1)
    }
}

/// Parses an optional `{name="value",…}`, and returns the text after it too.
fn parse_labels(text: &str) -> Option<(Labels<'_>, &str)> {
    let mut labels = Vec::new();
    let Some(mut rest) = text.strip_prefix('{') else { return Some((labels, text)) };
    while !rest.starts_with('}') {
        let (name, quoted) = rest.split_once("=\"")?;
        let (value, after) = unescape(quoted, Some('"'));
        labels.push((name, value));
        rest = after.trim_start_matches(',');
    }
    Some((labels, &rest[1..]))
}

/// Unescapes `text` up to the first unescaped `end`, and returns the text after that too.
fn unescape(text: &str, end: Option<char>) -> (String, &str) {
    let (mut value, mut chars) = (String::new(), text.chars());
    while let Some(one) = chars.next().filter(|one| Some(*one) != end) {
        match one {
            '\\' => value.extend(chars.next().map(|next| if next == 'n' { '\n' } else { next })),
            _ => value.push(one),
        }
    }
    (value, chars.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_and_histograms_are_grouped_by_series() {
        let text = [
            "# HELP sent Sent bytes.",
            "# TYPE sent counter",
            r#"sent_total{route="/a/{b}",note="x\", y\n"} 7"#,
            "# TYPE unused gauge",
            "# TYPE wait histogram",
            r#"wait_sum{a="1"} 2.5"#,
            r#"wait_count{a="1"} 3"#,
            r#"wait_bucket{le="0.5",a="1"} 1"#,
            r#"wait_bucket{le="+Inf",a="1"} 3"#,
            r#"wait_sum{a="2"} 0.0"#,
            "# EOF",
        ]
        .join("\n");
        let families = parse(&text);
        let [sent, wait] = families.as_slice() else { panic!("{families:?}") };
        assert_eq!((sent.name, sent.kind, sent.help.as_str()), ("sent", "counter", "Sent bytes."));
        let labels = vec![("route", "/a/{b}".to_owned()), ("note", "x\", y\n".to_owned())];
        assert_eq!(sent.numbers, [(labels, "7")]);
        let first = Histogram { sum: 2.5, buckets: vec![(0.5, 1), (f64::INFINITY, 3)] };
        assert_eq!(wait.histograms[0], (vec![("a", "1".to_owned())], first));
        assert_eq!(wait.histograms.len(), 2);
    }
}
