//! The document that the Avro and Protobuf decoders write.

use std::fmt::{Debug, Display};
use std::io::Write;

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::SignedDuration;
use sprawl_core::streams::{Document, DocumentWriter, Part, Tag};

use crate::error::Violation;
use crate::input::EPOCH;

/// Field names and defaults make the JSON larger than the message. It may have this size,
const JSON_BYTES_BASE_MAX: usize = 256 << 10;
/// and this much more for each byte of the message,
const JSON_BYTES_PER_BYTE_MAX: usize = 256;
/// up to this size.
const JSON_BYTES_MAX: usize = 32 << 20;
/// The size of a decimal that is written as a number. The conversion is quadratic.
const DECIMAL_BYTES_MAX: usize = 64;
/// The scale of a decimal that is written without an exponent.
const PLAIN_SCALE_MAX: usize = 64;

/// A document under construction. Writes to a `Vec` cannot fail, so their results are dropped.
pub(crate) struct Output {
    /// `None` discards everything, for a decoder that only validates.
    json: Option<DocumentWriter>,
    bytes_max: usize,
    /// Whether dates are text, and the milliseconds of times have a fraction.
    is_exact: bool,
}

impl Output {
    pub(crate) fn discarding() -> Self {
        Self { json: None, bytes_max: 0, is_exact: false }
    }

    pub(crate) fn for_body(body: &[u8]) -> Self {
        let allowance = body.len().saturating_mul(JSON_BYTES_PER_BYTE_MAX);
        Self {
            json: Some(DocumentWriter::with_capacity(body.len() * 2 + 64)),
            bytes_max: allowance.min(JSON_BYTES_MAX - JSON_BYTES_BASE_MAX) + JSON_BYTES_BASE_MAX,
            is_exact: false,
        }
    }

    pub(crate) fn exact(self) -> Self {
        Self { is_exact: true, ..self }
    }

    /// Fails once the text is too large. Decoders call it for every value.
    pub(crate) fn check_size(&self) -> Result<(), Violation> {
        match &self.json {
            Some(json) if json.bytes() > self.bytes_max => Err(Violation::new(format_args!(
                "the message is larger than {} bytes as JSON",
                self.bytes_max
            ))),
            _ => Ok(()),
        }
    }

    pub(crate) fn finish(self) -> Result<Document<'static>, Violation> {
        self.check_size()?;
        Ok(self.json.unwrap_or_default().finish())
    }

    pub(crate) fn raw(&mut self, text: &str) {
        if let Some(json) = &mut self.json {
            json.text().extend_from_slice(text.as_bytes());
        }
    }

    pub(crate) fn document(&mut self, document: &Document<'_>) {
        if let Some(json) = &mut self.json {
            json.push(document.root());
        }
    }

    /// Returns the length of the text so far; `None` if it is discarded.
    pub(crate) fn position(&self) -> Option<usize> {
        self.json.as_ref().map(DocumentWriter::position)
    }

    /// Returns the last value, which starts at `position`.
    pub(crate) fn since(&self, position: usize) -> Part<'_> {
        self.json.as_ref().map_or(Part::plain(""), |json| json.since(position))
    }

    /// Tags the value that starts at `position` with its branch of a union.
    pub(crate) fn name_branch(&mut self, position: usize, name: String) {
        if let Some(json) = &mut self.json {
            json.tag(position, Tag::Branch(name));
        }
    }

    /// Writes the comma before every member of an array or object but the first.
    pub(crate) fn separator(&mut self, index: usize) {
        if index > 0 {
            self.raw(",");
        }
    }

    pub(crate) fn key(&mut self, index: usize, name: &str) {
        self.separator(index);
        self.string(name);
        self.raw(":");
    }

    /// Writes an integer or a boolean.
    pub(crate) fn literal(&mut self, value: impl Display) {
        if let Some(json) = &mut self.json {
            let _ = write!(json.text(), "{value}");
        }
    }

    pub(crate) fn float(&mut self, value: impl Into<f64> + Debug + Copy) {
        match value.into() {
            f64::INFINITY => self.string("Infinity"),
            f64::NEG_INFINITY => self.string("-Infinity"),
            wide if wide.is_nan() => self.string("NaN"),
            // Unlike `Display`, `Debug` uses an exponent for very large and very small values.
            _ => self.literal(format_args!("{value:?}")),
        }
    }

    /// Writes nanoseconds since the Unix epoch as milliseconds.
    pub(crate) fn time(&mut self, nanos: i128) {
        if !self.is_exact || nanos % 1_000_000 == 0 {
            return self.literal(nanos.div_euclid(1_000_000));
        }
        let sign = if nanos < 0 { "-" } else { "" };
        let nanos = nanos.unsigned_abs();
        let text = format!("{sign}{}.{:06}", nanos / 1_000_000, nanos % 1_000_000);
        self.raw(text.trim_end_matches('0'));
    }

    /// Writes days since the Unix epoch.
    pub(crate) fn date(&mut self, days: i32) -> Result<(), Violation> {
        if self.is_exact {
            let start = EPOCH.checked_add(SignedDuration::from_hours(24 * i64::from(days)));
            let start = start.map_err(|_| Violation::new("the date is out of range"))?;
            self.literal(format_args!("\"{}\"", start.date()));
        } else {
            self.literal(days);
        }
        Ok(())
    }

    pub(crate) fn string(&mut self, text: &str) {
        if let Some(json) = &mut self.json {
            let _ = serde_json::to_writer(json.text(), text);
        }
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        if self.json.is_some() {
            self.string(&BASE64_STANDARD.encode(bytes));
        }
    }

    /// Writes `unscaled`, a big-endian two's complement integer, divided by ten to the `scale`.
    pub(crate) fn decimal(&mut self, unscaled: &[u8], scale: i32) {
        if self.json.is_none() || unscaled.len() > DECIMAL_BYTES_MAX {
            return self.bytes(unscaled);
        }
        let negative = unscaled.first().is_some_and(|byte| *byte >= 0x80);
        let digits = magnitude(unscaled, negative);
        let sign = if negative { "-" } else { "" };
        match usize::try_from(scale) {
            Ok(0) => self.literal(format_args!("{sign}{digits}")),
            Ok(scale @ 1..=PLAIN_SCALE_MAX) => {
                let padded = format!("{digits:0>width$}", width = scale + 1);
                let (whole, fraction) = padded.split_at(padded.len() - scale);
                self.literal(format_args!("{sign}{whole}.{fraction}"));
            }
            _ => self.literal(format_args!("{sign}{digits}e{}", -i64::from(scale))),
        }
    }
}

/// Returns the decimal digits of the absolute value of a two's complement integer.
fn magnitude(bytes: &[u8], negative: bool) -> String {
    // The least significant digit comes first.
    let mut digits = vec![0];
    let mut multiply_add = |factor: u32, mut carry: u32| {
        for digit in &mut digits {
            carry += *digit * factor;
            *digit = carry % 10;
            carry /= 10;
        }
        while carry > 0 {
            digits.push(carry % 10);
            carry /= 10;
        }
    };
    for &byte in bytes {
        multiply_add(256, u32::from(if negative { !byte } else { byte }));
    }
    multiply_add(1, u32::from(negative));
    let digits = digits.into_iter().rev();
    digits.flat_map(|d| char::from_digit(d, 10)).collect()
}
