//! The size limits of requests and batches. All are lower on a node with little memory.

use sprawl_core::broker::log::PAYLOAD_BYTES_MAX;
use sprawl_server_service::memory::room_for_one_body;
use sprawl_server_service::settings::Limits;

/// Clients fill requests up to this default of Kafka, and do not ask the broker for its limit.
const REQUEST_BYTES_DEFAULT: usize = 100 << 20;
/// The limit on the batches of a topic without `max.message.bytes`.
const BATCH_BYTES_DEFAULT: usize = 10 << 20;
/// The size to which any batch may decompress: the default of the Java producer's whole buffer.
const EXPANDED_BYTES_MIN: usize = 32 << 20;
/// The factor by which a larger batch may expand. Kafka's default of 1 MiB then fills an entry.
const EXPANSION_MAX: usize = 64;

/// The size limits of one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeLimits {
    /// The value of `--kafka-max-request-size`.
    request_limit: Option<usize>,
    /// The maximum size of one HTTP body.
    body_bytes_max: usize,
    /// The maximum size of all buffered requests.
    bodies_bytes_max: usize,
}

impl SizeLimits {
    pub(super) fn new(limits: &Limits, request_limit: Option<usize>) -> Self {
        let Limits { body_bytes_max, bodies_bytes_max, .. } = *limits;
        Self { request_limit, body_bytes_max, bodies_bytes_max }
    }

    /// Returns the maximum size of a request.
    pub(crate) fn request_bytes_max(&self) -> usize {
        let wanted = self.request_limit.unwrap_or(REQUEST_BYTES_DEFAULT);
        wanted.min(self.bodies_bytes_max)
    }

    /// Explains that a request exceeds [`request_bytes_max`](Self::request_bytes_max).
    pub(crate) fn describe_oversized(&self, bytes: usize) -> String {
        let limit = self.request_bytes_max();
        let option = match limit < self.request_limit.unwrap_or(REQUEST_BYTES_DEFAULT) {
            true => "--memory-limit",
            false => "--kafka-max-request-size",
        };
        format!("the request has {bytes} bytes, above the limit of {limit}; raise {option}")
    }

    /// Explains that a batch exceeds [`expanded_bytes_max`](Self::expanded_bytes_max).
    pub(crate) fn describe_overexpanded(&self, limit: usize) -> String {
        let remedy = if limit >= PAYLOAD_BYTES_MAX {
            "send smaller ones"
        } else if limit >= self.batch_room() {
            "send smaller ones, or raise --memory-limit"
        } else {
            "send smaller ones, or raise the topic's max.message.bytes"
        };
        format!("a batch has more than {limit} bytes after decompression; {remedy}")
    }

    /// Returns whether a request counts towards the budget of large ones.
    pub(crate) fn is_large_request(&self, bytes: usize) -> bool {
        bytes > BATCH_BYTES_DEFAULT.min(self.batch_room())
    }

    /// Returns the maximum size of a batch in a topic with this `max.message.bytes`.
    pub(crate) fn batch_bytes_max(&self, of_topic: Option<u32>) -> usize {
        // Deployments of earlier releases have raised this limit with that of HTTP.
        let default = BATCH_BYTES_DEFAULT.max(self.body_bytes_max);
        of_topic.map_or(default, |bytes| bytes as usize).min(self.batch_room())
    }

    /// Returns the size to which a batch of `sent_bytes` may decompress.
    pub(crate) fn expanded_bytes_max(&self, of_topic: Option<u32>, sent_bytes: usize) -> usize {
        // A batch that the node takes uncompressed, it also takes compressed.
        let uncompressed = self.batch_bytes_max(of_topic).max(self.batch_bytes_max(None));
        let expanded = EXPANDED_BYTES_MIN.max(sent_bytes.saturating_mul(EXPANSION_MAX));
        expanded.max(uncompressed).min(self.batch_room())
    }

    /// Returns the memory that a decoded batch may take. With many small records, that is several
    /// times its size, and could exceed even an idle client's quota.
    pub(crate) fn footprint_max(&self) -> usize {
        self.bodies_bytes_max - self.batch_room()
    }

    /// Returns the size up to which a batch and its request both fit in an idle client's quota of
    /// buffered bytes. A larger one would wait for ever.
    pub(crate) fn batch_room(&self) -> usize {
        let room = PAYLOAD_BYTES_MAX.min(self.bodies_bytes_max / 3);
        // A large `--body-max-size` can raise the quota beyond the memory limit.
        room.min(room_for_one_body())
    }

    /// Lowers a value of `max.message.bytes` to the size for which this node has memory.
    pub(super) fn effective_batch_limit(&self, configured: String) -> String {
        let room = self.batch_room();
        let is_above = configured.parse::<usize>().is_ok_and(|bytes| bytes > room);
        if is_above && room < PAYLOAD_BYTES_MAX { room.to_string() } else { configured }
    }
}
