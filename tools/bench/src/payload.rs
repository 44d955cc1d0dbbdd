//! Generates payloads: random text that does not compress, or realistic JSON events.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
const WORDS: [&str; 16] = [
    "blue", "cable", "desk", "front", "garden", "gift", "kettle", "lamp", "large", "leave",
    "morning", "parcel", "please", "steel", "window", "wool",
];

/// The content of the payloads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Payload {
    /// Random text of 64 letters. LZ4 cannot compress it, and no compressor gets below 75 %.
    Random,
    /// An order event with varied fields. It needs a payload size of at least 1 KiB.
    Json,
}

/// A cycle of distinct payloads of the same size.
pub(crate) struct PayloadPool {
    text: String,
    bytes: usize,
}

impl PayloadPool {
    /// Generates `count` payloads of exactly `bytes` each.
    pub(crate) fn new(kind: Payload, bytes: usize, count: usize, seed: u64) -> Self {
        let text = match kind {
            Payload::Random => random_text(seed, count * bytes),
            Payload::Json => {
                let mut rng = ChaCha8Rng::seed_from_u64(seed);
                (0..count).map(|_| order_event(&mut rng, bytes)).collect()
            }
        };
        Self { text, bytes }
    }

    /// Returns the payload of message `number`.
    pub(crate) fn get(&self, number: usize) -> &str {
        &self.text[number * self.bytes % self.text.len()..][..self.bytes]
    }
}

/// Generates the text of [`Payload::Random`].
pub(crate) fn random_text(seed: u64, bytes: usize) -> String {
    let mut random = vec![0; bytes];
    ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut random);
    random.into_iter().map(|byte| char::from(ALPHABET[usize::from(byte % 64)])).collect()
}

/// Generates an event whose free-text note pads it to `bytes`.
fn order_event(rng: &mut ChaCha8Rng, bytes: usize) -> String {
    let items: Vec<Value> = (0..2 + below(rng, 4)).map(|_| order_item(rng)).collect();
    let customer = json!({
        "id": below(rng, 10_000_000),
        "email": format!("{}.{}{}@example.com", word(rng), word(rng), below(rng, 1_000)),
        "returning": below(rng, 3) > 0,
    });
    let shipping = json!({
        "street": format!("{} {} road", 1 + below(rng, 400), word(rng)),
        "city": pick(rng, &["Austin", "Berlin", "Lagos", "Lima", "Mumbai", "Osaka"]),
        "postal_code": format!("{:05}", below(rng, 100_000)),
        "coupon": null,
    });
    let hour = below(rng, 24);
    let minute = below(rng, 60);
    let second = below(rng, 60);
    let mut event = json!({
        "event_id": hex_id(rng),
        "trace_id": hex_id(rng),
        "type": pick(rng, &["order.created", "order.paid", "order.shipped", "order.returned"]),
        "time": format!("2026-01-15T{hour:02}:{minute:02}:{second:02}.{:03}Z", below(rng, 1_000)),
        "client": pick(rng, &["android/14.2.0", "ios/14.1.3", "web/2026.1"]),
        "currency": pick(rng, &["EUR", "INR", "JPY", "USD"]),
        "customer": customer,
        "shipping": shipping,
        "items": items,
        "note": "",
    });
    let padding = bytes.checked_sub(event.to_string().len()).expect("an event fits the payload");
    let mut note = String::new();
    while note.len() < padding {
        note.push_str(word(rng));
        note.push(' ');
    }
    note.truncate(padding);
    event["note"] = note.into();
    event.to_string()
}

fn order_item(rng: &mut ChaCha8Rng) -> Value {
    json!({
        "sku": format!("SKU-{:08}", below(rng, 100_000_000)),
        "name": format!("{} {}", word(rng), word(rng)),
        "quantity": 1 + below(rng, 5),
        "price": below(rng, 50_000) as f64 / 100.0,
    })
}

fn hex_id(rng: &mut ChaCha8Rng) -> String {
    format!("{:016x}{:016x}", rng.next_u64(), rng.next_u64())
}

fn word(rng: &mut ChaCha8Rng) -> &'static str {
    pick(rng, &WORDS)
}

fn pick(rng: &mut ChaCha8Rng, choices: &[&'static str]) -> &'static str {
    choices[below(rng, choices.len())]
}

fn below(rng: &mut ChaCha8Rng, limit: usize) -> usize {
    rng.next_u32() as usize % limit
}

/// Generates JSON events of about 250 bytes, which compress well.
pub(crate) fn page_views(seed: u64, count: usize) -> Vec<String> {
    let rng = &mut ChaCha8Rng::seed_from_u64(seed);
    let event = |_| {
        json!({
            "type": "page_view",
            "user": below(rng, 1_000_000),
            "session": format!("{:016x}", rng.next_u64()),
            "url": format!("https://shop.example.com/{}/{}", word(rng), word(rng)),
            "agent": "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko)",
            "duration_ms": below(rng, 60_000),
            "returning": below(rng, 3) > 0,
        })
    };
    (0..count).map(event).map(|event| event.to_string()).collect()
}
