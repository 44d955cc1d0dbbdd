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

/// The marker for the data in `page.html`.
const DATA_MARKER: &str = "/*TIMELINE*/null";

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
    // Escape `</`, so that no text can close the enclosing script element.
    include_str!("page.html").replacen(DATA_MARKER, &data.replace("</", "<\\/"), 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn embedded_text_cannot_close_the_script_element() {
        let heading = Heading {
            command: "cargo sim replay 1".to_owned(),
            commit: "1a2b3c4".to_owned(),
            violations: vec![("NoPanic".to_owned(), "</script><b>".to_owned())],
            plan: serde_json::Value::Null,
            chain: String::new(),
        };
        let page = render_page(&heading, &Timeline::default());
        assert!(page.contains("<\\/script><b>"), "the text is escaped");
        assert_eq!(
            page.matches("</script>").count(),
            1,
            "the page has exactly one closing script tag"
        );
        assert!(!page.contains(DATA_MARKER));
    }
}
