//! Well-formed requests of every supported version, for tests and fuzzing.

use bytes::BufMut;

use super::apis::{APIS, Api};
use super::schema::Field;

/// Returns a frame, without its length prefix, for each version of each supported API.
#[must_use]
pub fn sample_requests() -> Vec<Vec<u8>> {
    let frame = |api: &Api, version: i16| {
        let mut bytes = [api.key as i16, version].map(i16::to_be_bytes).concat();
        // The correlation id, an empty client id, and no tagged fields.
        bytes.put_bytes(0, 4 + 2 + usize::from(api.is_flexible(version)));
        [bytes, sample_body(api, version)].concat()
    };
    APIS.iter().flat_map(|api| api.versions.clone().map(move |it| frame(api, it))).collect()
}

/// Builds a request from its layout. No string, array or set of tagged fields in it is empty.
pub(super) fn sample_body(api: &Api, version: i16) -> Vec<u8> {
    let is_flexible = api.is_flexible(version);
    let mut sample = SampleRequest { bytes: Vec::new(), version, is_flexible };
    sample.put_struct(api.request);
    sample.bytes
}

struct SampleRequest {
    bytes: Vec<u8>,
    version: i16,
    is_flexible: bool,
}

impl SampleRequest {
    fn put_struct(&mut self, fields: &[Field]) {
        fields.iter().for_each(|field| self.put_field(*field));
        if self.is_flexible {
            let count_at = self.bytes.len();
            self.bytes.push(1);
            for field in fields {
                if let Field::Tagged(tag, Field::Since(first, inner)) = field
                    && self.version >= *first
                {
                    self.bytes[count_at] += 1;
                    // The size is wrong, which the decoder does not notice.
                    self.bytes.extend([*tag as u8, 0]);
                    self.put_field(**inner);
                }
            }
            self.bytes.extend([99, 2, 0xff, 0xff]);
        }
    }

    fn put_field(&mut self, field: Field) {
        match field {
            Field::Fixed(size) => self.bytes.put_bytes(0x7f, size),
            Field::Text | Field::Blob => {
                self.put_length(3, if matches!(field, Field::Text) { 2 } else { 4 });
                self.bytes.extend(b"abc");
            }
            Field::Array(element) => {
                self.put_length(2, 4);
                (0..2).for_each(|_| self.put_field(*element));
            }
            Field::Structs(fields) => {
                self.put_length(2, 4);
                (0..2).for_each(|_| self.put_struct(fields));
            }
            Field::Optional(inner) => {
                self.bytes.push(1);
                self.put_field(*inner);
            }
            Field::Struct(fields) => self.put_struct(fields),
            Field::Since(first, inner) if self.version >= first => self.put_field(*inner),
            Field::Until(last, inner) if self.version <= last => self.put_field(*inner),
            Field::Since(..) | Field::Until(..) | Field::Tagged(..) => {}
        }
    }

    fn put_length(&mut self, length: u8, width: usize) {
        match self.is_flexible {
            true => self.bytes.push(length + 1),
            false => self.bytes.put_uint(length.into(), width),
        }
    }
}
