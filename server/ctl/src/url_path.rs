//! Builds the path and query of a request from names that can contain any character.

use reqwest::Url;

/// Builds a percent-encoded path, with the parameters that have a value.
pub(crate) fn build(segments: &[&str], parameters: &[(&str, Option<&str>)]) -> String {
    let mut url = Url::parse("http://node").expect("a valid URL");
    url.path_segments_mut().expect("an HTTP URL has a path").extend(segments);
    for (name, value) in parameters.iter().filter_map(|(name, value)| Some((name, (*value)?))) {
        url.query_pairs_mut().append_pair(name, value);
    }
    url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()))
}

/// Accepts the names that can be a segment of a path.
pub(crate) fn segment(text: &str) -> Result<String, &'static str> {
    // URL parsers resolve dot segments, and some drop tabs and line breaks.
    if matches!(text, "" | "." | "..") || text.contains(['\t', '\n', '\r']) {
        return Err("this name cannot be part of a URL");
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_percent_encoded() {
        assert_eq!(build(&["sessions", "a/b %?#"], &[]), "/sessions/a%2Fb%20%25%3F%23");
        let query = [("filter", Some("a/+/#")), ("after", None)];
        assert_eq!(build(&["mqtt", "retained"], &query), "/mqtt/retained?filter=a%2F%2B%2F%23");
    }
}
