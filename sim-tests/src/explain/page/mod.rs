//! Renders a timeline as a self-contained HTML page, with the data embedded as JSON.

use serde::Serialize;

use super::{PoisonError, Timeline, TimelineData};

/// The information shown above the timeline.
#[derive(Serialize)]
pub(crate) struct Heading {
    /// The command that replays the run.
    pub(crate) command: String,
    /// The git commit of the simulator.
    pub(crate) commit: String,
    /// The violated invariants, each with its first violation.
    pub(crate) violations: Vec<(String, String)>,
    /// The plan.
    pub(crate) plan: serde_json::Value,
    /// The chain hash over all events.
    pub(crate) chain: String,
}

/// The page's markup, with markers for its style, its data and its scripts.
const TEMPLATE: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPTS: [&str; 4] = [
    include_str!("run.js"),
    include_str!("chart.js"),
    include_str!("story.js"),
    include_str!("controls.js"),
];

/// Renders the page.
pub(crate) fn render_page(heading: &Heading, timeline: &Timeline) -> String {
    #[derive(Serialize)]
    struct PageData<'a> {
        heading: &'a Heading,
        #[serde(flatten)]
        timeline: &'a TimelineData,
    }
    let empty = TimelineData::default();
    let recorded = timeline
        .data
        .as_ref()
        .map(|recorded| recorded.lock().unwrap_or_else(PoisonError::into_inner));
    let page_data = PageData { heading, timeline: recorded.as_deref().unwrap_or(&empty) };
    let data = serde_json::to_string(&page_data).expect("a timeline serializes to JSON");
    // Without `<`, no text can close the script element, or open a comment that hides its end.
    let script =
        format!("const timeline = {};\n{}", data.replace('<', "\\u003c"), SCRIPTS.concat());
    TEMPLATE.replacen("/*STYLE*/", STYLE, 1).replacen("/*SCRIPT*/", &script, 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn embedded_text_cannot_close_the_script_element() {
        let heading = Heading {
            command: "cargo sim replay 1".to_owned(),
            commit: "1a2b3c4".to_owned(),
            violations: vec![("NoPanic".to_owned(), "</script><!--<b>".to_owned())],
            plan: serde_json::Value::Null,
            chain: String::new(),
        };
        let page = render_page(&heading, &Timeline::default());
        assert!(page.contains(r"\u003c/script>\u003c!--\u003cb>"), "the text is escaped");
        assert_eq!(
            page.matches("</script>").count(),
            1,
            "the page has exactly one closing script tag"
        );
        assert!(!page.contains("/*SCRIPT*/") && !page.contains("/*STYLE*/"));
        assert!(!page.contains("innerHTML"), "the scripts insert text only as text");
    }
}
