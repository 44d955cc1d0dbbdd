//! GET /topics/{topic}/search: scans a part of a partition for a text.
//!
//! A request does a bounded amount of work and returns where it stopped. The node thus keeps no
//! state for a search, and a client cancels one by sending no further request.

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use memchr::memmem;
use serde::Serialize;
use sprawl_core::broker::log::{self, BadEntry};
use sprawl_core::broker::request::FetchFrom;
use sprawl_core::ids::{Offset, TopicName};
use sprawl_server_service::messages::fetch::{FetchRequest, MESSAGES_MAX};
use sprawl_server_service::monitor::blocking;
use sprawl_server_service::schemas::decoding::{DecodedPayload, encoded_payloads};
use sprawl_server_service::{Caller, Page, Service};
use tokio::time::Instant;
use utoipa::ToSchema;

use super::fetch::corrupt_entry;
use crate::api::codec::query::{PathParam, Query};
use crate::api::codec::{decode, schema};
use crate::api::json;
use crate::message::Message;
use crate::problem::{Kind, Problem};

/// The maximum length of the text in bytes.
const TEXT_BYTES_MAX: usize = 1_024;
/// The characters of JSON around which spaces and line breaks are only layout.
const PUNCTUATION: &[u8] = b"{}[],:";
/// The maximum number of reads for one request.
const READS_MAX: usize = 100;
/// The time after which a request starts no further read.
const SCAN_TIME_MAX: Duration = Duration::from_millis(500);

/// The matches in a part of a partition.
#[derive(Serialize, ToSchema)]
struct SearchResult {
    /// The matches in offset order, decoded if they have a schema.
    messages: Vec<Message>,
    /// Number of messages that were searched.
    scanned: u64,
    /// Number of those that name a schema but could not be decoded, and were searched as bytes.
    undecoded: u64,
    /// Unique partition id. It changes when the topic is deleted and created again.
    partition_id: u64,
    /// Offset to pass in the next request. The search is complete when it reaches `end_offset`.
    next_offset: u64,
    /// Offset that the next published message will get.
    end_offset: u64,
}

#[derive(Clone)]
struct Search {
    topic: TopicName,
    partition: u32,
    /// The text, in lower case.
    needle: Vec<u8>,
    /// The same text without its layout, if it has punctuation of JSON.
    compact_needle: Option<Vec<u8>>,
    matches_max: usize,
}

/// Searches a part of a partition for a text.
#[utoipa::path(
    get, path = "/topics/{topic}/search", tag = "messages",
    params(
        ("text" = Option<String>, Query,
            description = "Text to find in the id, key, headers or payload, ignoring case and \
                 the layout of JSON. `name: value` finds a field or a header. Without it, every \
                 message matches"),
        ("partition" = Option<u32>, Query, description = "Partition number. Defaults to 0"),
        ("offset" = inline(Option<schema::Position>), Query,
            description = "First offset to search. Defaults to 0"),
        ("partition_id" = inline(Option<schema::Position>), Query,
            description = "The `partition_id` of the previous response"),
        ("max" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Maximum number of matches, from 1 to 1000. Defaults to 100"),
    ),
    responses(
        (status = 200, description = "The matches, possibly none", body = SearchResult),
        (status = 409, description = "The offset is beyond the end, or the topic was re-created"),
        (status = 500, description = "Stored data is corrupt"),
        (status = 503),
    )
)]
pub(crate) async fn search_messages(
    State(service): State<Service>,
    caller: Caller,
    topic: PathParam,
    mut query: Query,
) -> Result<Response, Problem> {
    let topic: TopicName = topic.topic(&service, &caller)?;
    let text = query.take("text").unwrap_or_default();
    if text.len() > TEXT_BYTES_MAX {
        let detail = format!("text: must not be longer than {TEXT_BYTES_MAX} bytes");
        return Err(Problem::new(Kind::Impossible, detail));
    }
    let partition = query.number("partition", 0)?;
    let matches_max = query.max()?;
    let from = query.offset("offset")?.unwrap_or(Offset(0));
    let partition_id: Option<u64> = query.optional("partition_id")?;
    query.finish("text, partition, offset, partition_id, max")?;
    let needle = lower_case(text.as_bytes());
    let search =
        Search { topic, partition, compact_needle: compact_needle(&needle), needle, matches_max };
    let deadline = Instant::now() + SCAN_TIME_MAX;
    let mut result = search.read(&service, &caller, from, partition_id).await?;
    for _ in 1..READS_MAX {
        // Matches end the request, so that its response is no larger than one read.
        let is_over = !result.messages.is_empty() || result.next_offset >= result.end_offset;
        if is_over || Instant::now() >= deadline {
            break;
        }
        let from = Offset(result.next_offset);
        let id = Some(result.partition_id);
        // The client keeps its progress, and meets a lasting error with its next request.
        let Ok(mut next) = search.read(&service, &caller, from, id).await else { break };
        next.scanned += result.scanned;
        next.undecoded += result.undecoded;
        result = next;
        if result.next_offset <= from.0 {
            break;
        }
    }
    Ok(json(StatusCode::OK, &result))
}

impl Search {
    /// Searches one page. It is an ordinary fetch, with the same permission and quotas.
    async fn read(
        &self,
        service: &Service,
        caller: &Caller,
        from: Offset,
        partition_id: Option<u64>,
    ) -> Result<SearchResult, Problem> {
        let request = FetchRequest {
            topic: self.topic.clone(),
            partition: self.partition,
            from: FetchFrom::offset(from),
            partition_id,
            count_max: MESSAGES_MAX,
            wait: Duration::ZERO,
        };
        let page = service.messages().fetch(caller, request).await?;
        let payloads = encoded_payloads(&self.topic, &page.records);
        let decoded = service.schemas().decode_payloads(caller, payloads).await;
        let search = self.clone();
        let result = blocking(move || search.scan(&page, decoded)).await;
        let interrupted = || Problem::new(Kind::NotReady, "the search was interrupted");
        result.ok_or_else(interrupted)?.map_err(corrupt_entry)
    }

    fn scan(
        &self,
        page: &Page,
        decoded: Vec<Option<DecodedPayload>>,
    ) -> Result<SearchResult, BadEntry> {
        let mut messages = Vec::new();
        let mut next = page.next;
        let mut scanned = 0;
        let mut undecoded = 0;
        for (record, decoded) in page.records.iter().zip(decoded) {
            if messages.len() == self.matches_max {
                next = record.header().offset;
                break;
            }
            let text = decoded.as_ref().and_then(|one| Some(one.json.as_ref().ok()?.get()));
            scanned += 1;
            undecoded += u64::from(decoded.is_some() && text.is_none());
            if record.message()?.is_some_and(|message| self.matches(&message, text)) {
                let mut message = Message::of(&self.topic, page.partition, record)?;
                if let Some(decoded) = decoded {
                    message.set_decoded(decoded.schema_id, decoded.json);
                }
                messages.push(message);
            }
        }
        Ok(SearchResult {
            messages,
            scanned,
            undecoded,
            partition_id: page.partition_id.0,
            next_offset: next.0,
            end_offset: page.end.0,
        })
    }

    fn matches(&self, message: &log::Message, decoded: Option<&str>) -> bool {
        let has = |bytes: &[u8]| {
            let text = lower_case(bytes);
            memmem::find(&text, &self.needle).is_some()
                || self.compact_needle.as_ref().is_some_and(|needle| has_compact(&text, needle))
        };
        let mut headers = message.headers.iter();
        let payload = decoded.map(str::as_bytes).or(message.payload.as_deref()).unwrap_or_default();
        has(payload)
            || unescaped(payload).as_deref().is_some_and(has)
            || message.key.as_deref().is_some_and(has)
            || message.id.as_ref().is_some_and(|id| has(id.as_str().as_bytes()))
            || headers.any(|(name, value)| {
                has(&[name.as_bytes(), b": ", value.as_deref().unwrap_or_default()].concat())
            })
    }
}

/// Returns a text without its layout, unless no layout can lie within it.
fn compact_needle(needle: &[u8]) -> Option<Vec<u8>> {
    needle.iter().any(|byte| PUNCTUATION.contains(byte)).then(|| compact(needle))
}

/// Returns whether JSON has a compact text. A text without quotes matches across them.
fn has_compact(json: &[u8], needle: &[u8]) -> bool {
    let mut text = compact(json);
    if !needle.contains(&b'"') {
        text.retain(|byte| *byte != b'"');
    }
    memmem::find(&text, needle).is_some()
}

/// Removes the white space around punctuation.
fn compact(json: &[u8]) -> Vec<u8> {
    let mut text: Vec<u8> = Vec::with_capacity(json.len());
    for byte in json {
        if PUNCTUATION.contains(byte) {
            text.truncate(text.trim_ascii_end().len());
        }
        let follows_punctuation = text.last().is_some_and(|last| PUNCTUATION.contains(last));
        if !(byte.is_ascii_whitespace() && follows_punctuation) {
            text.push(*byte);
        }
    }
    text
}

/// Decodes the escapes in the strings of JSON, if it has any. Many encoders escape all but ASCII.
fn unescaped(json: &[u8]) -> Option<Vec<u8>> {
    memchr::memchr(b'\\', json)?;
    let mut plain = Vec::new();
    let mut rest = json;
    while let Some(quote) = memchr::memchr(b'"', rest) {
        let Some((text, length)) = decode::leading_string(&rest[quote..]) else { break };
        plain.extend_from_slice(&rest[..=quote]);
        plain.extend_from_slice(text.as_bytes());
        plain.push(b'"');
        rest = &rest[quote + length..];
    }
    plain.extend_from_slice(rest);
    Some(plain)
}

/// Converts the text within `bytes` to lower case, each character by itself.
fn lower_case(bytes: &[u8]) -> Vec<u8> {
    if bytes.is_ascii() {
        return bytes.to_ascii_lowercase();
    }
    let text = String::from_utf8_lossy(bytes);
    // Sigma has two lower-case forms.
    text.chars().flat_map(char::to_lowercase).collect::<String>().replace('ς', "σ").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_of_json_does_not_matter() {
        let finds = |json: &str, text: &str| {
            has_compact(json.as_bytes(), &compact_needle(text.as_bytes()).expect("punctuation"))
        };
        for json in
            [r#"{"region":"eu west","n":[1,2]}"#, "{\"region\" : \"eu west\",\n \"n\": [ 1, 2 ]}"]
        {
            for text in [r#""region": "eu west""#, r#""region":"eu"#, "region: eu", "n: [1, 2]"] {
                assert!(finds(json, text), "{text} in {json}");
            }
            for text in [r#""region": "eu""#, "region: euwest", "region: us"] {
                assert!(!finds(json, text), "{text} in {json}");
            }
        }
    }

    #[test]
    fn spellings_of_a_text_are_equal() {
        let plain = unescaped(br#"{"n":"M\u00fcller \"a\/b\"","cut":"\"#).expect("escapes");
        assert_eq!(plain, r#"{"n":"Müller "a/b"","cut":"\"#.as_bytes());
        assert_eq!(lower_case("ΟΔΟΣ".as_bytes()), lower_case("οδος".as_bytes()));
    }
}
