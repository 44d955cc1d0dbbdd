//! Renders a timeline as a self-contained HTML page, with the data embedded as JSON.

use serde::Serialize;

use super::{PoisonError, Story, Told};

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

/// The placeholder for the data in `page.html`.
const PLACE: &str = "/*STORY*/null";

/// Renders the page.
pub(crate) fn page(heading: &Heading, story: &Story) -> String {
    #[derive(Serialize)]
    struct Whole<'a> {
        heading: &'a Heading,
        #[serde(flatten)]
        told: &'a Told,
    }
    let nothing = Told::default();
    let told = story.told.as_ref().map(|told| told.lock().unwrap_or_else(PoisonError::into_inner));
    let whole = Whole { heading, told: told.as_deref().unwrap_or(&nothing) };
    let data = serde_json::to_string(&whole).expect("a timeline serializes to JSON");
    // Escape `</`, so that no text can close the enclosing script element.
    include_str!("page.html").replacen(PLACE, &data.replace("</", "<\\/"), 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_ends_the_script_that_it_stands_in() {
        let heading = Heading {
            command: "cargo sim replay 1".to_owned(),
            commit: "1a2b3c4".to_owned(),
            violations: vec![("NoPanic".to_owned(), "</script><b>".to_owned())],
            plan: serde_json::Value::Null,
            chain: String::new(),
        };
        let page = page(&heading, &Story::default());
        assert!(page.contains("<\\/script><b>"), "the text is escaped");
        assert_eq!(page.matches("</script>").count(), 1, "the page has exactly one closing script tag");
        assert!(!page.contains(PLACE));
    }
}
