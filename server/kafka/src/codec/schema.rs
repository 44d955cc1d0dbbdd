//! The bounds check of a request: a walk over its layout that allocates nothing.

use super::error::CodecError;
use sprawl_core::records::{Reader, nullable_length};

/// The maximum number of array elements and tagged fields in one request. A decoded element can be
/// many times larger than its encoding.
pub(super) const REQUEST_ELEMENTS_MAX: usize = 100_000;

/// The layout of a field. The walk accepts null for each field with a length, and the decoder then
/// rejects it where the protocol does.
#[derive(Clone, Copy, Debug)]
pub(super) enum Field {
    /// An integer or a boolean of this many bytes.
    Fixed(usize),
    /// A string.
    Text,
    /// A byte string.
    Blob,
    /// An array of primitive values.
    Array(&'static Field),
    /// An array of structures. In flexible versions, each one ends with tagged fields.
    Structs(&'static [Field]),
    /// One structure.
    Struct(&'static [Field]),
    /// A byte that is 1 if the field follows.
    Optional(&'static Field),
    /// A tagged field that the decoder knows.
    Tagged(usize, &'static Field),
    /// A field that exists in this version and later ones.
    Since(i16, &'static Field),
    /// A field that exists in this version and earlier ones.
    Until(i16, &'static Field),
}

/// A walk over one request.
pub(super) struct Walker<'a> {
    pub(super) reader: Reader<'a>,
    version: i16,
    /// Whether the version has compact lengths and tagged fields.
    is_flexible: bool,
    elements_left: usize,
}

impl<'a> Walker<'a> {
    pub(super) fn new(input: &'a [u8], version: i16, is_flexible: bool) -> Self {
        Self { reader: Reader(input), version, is_flexible, elements_left: REQUEST_ELEMENTS_MAX }
    }

    /// Skips a structure, including its tagged fields.
    ///
    /// The decoder ignores the declared size of the tags that it knows, so the walk does too.
    pub(super) fn skip_struct(&mut self, fields: &[Field]) -> Result<(), CodecError> {
        for field in fields {
            self.skip_field(*field)?;
        }
        if self.is_flexible {
            let count = self.unsigned_varint()?;
            for _ in 0..self.charge(count)? {
                let tag = self.unsigned_varint()?;
                let size = self.unsigned_varint()?;
                match fields.iter().find(|it| matches!(it, Field::Tagged(own, _) if *own == tag)) {
                    Some(Field::Tagged(_, known)) => self.skip_field(**known)?,
                    _ => self.skip(size)?,
                }
            }
        }
        Ok(())
    }

    fn skip_field(&mut self, field: Field) -> Result<(), CodecError> {
        match field {
            Field::Fixed(size) => self.skip(size),
            Field::Text if !self.is_flexible => {
                self.reader.string().map(|_| ()).ok_or(CodecError::Length)
            }
            Field::Text | Field::Blob => {
                let length = self.length()?;
                self.skip(length)
            }
            Field::Array(element) => (0..self.count()?).try_for_each(|_| self.skip_field(*element)),
            Field::Structs(fields) => (0..self.count()?).try_for_each(|_| self.skip_struct(fields)),
            Field::Struct(fields) => self.skip_struct(fields),
            Field::Optional(inner) => match self.reader.take(1).ok_or(CodecError::Length)? {
                [1] => self.skip_field(*inner),
                _ => Ok(()),
            },
            Field::Since(first, inner) if self.version >= first => self.skip_field(*inner),
            Field::Until(last, inner) if self.version <= last => self.skip_field(*inner),
            Field::Since(..) | Field::Until(..) | Field::Tagged(..) => Ok(()),
        }
    }

    /// Reads the length of an array, and charges for its elements.
    pub(super) fn count(&mut self) -> Result<usize, CodecError> {
        let count = self.length()?;
        self.charge(count)
    }

    /// Reads a 32-bit or compact length.
    pub(super) fn length(&mut self) -> Result<usize, CodecError> {
        let declared = match self.is_flexible {
            true => self.reader.unsigned_varint().map(|length| i64::from(length) - 1),
            false => self.reader.int32().map(i64::from),
        };
        declared.and_then(nullable_length).ok_or(CodecError::Length)
    }

    fn charge(&mut self, count: usize) -> Result<usize, CodecError> {
        // Every element takes at least one byte.
        if count > self.reader.0.len() {
            return Err(CodecError::Length);
        }
        let left = self.elements_left.checked_sub(count);
        self.elements_left = left.ok_or(CodecError::TooManyElements(REQUEST_ELEMENTS_MAX))?;
        Ok(count)
    }

    fn unsigned_varint(&mut self) -> Result<usize, CodecError> {
        self.reader.unsigned_varint().map(|value| value as usize).ok_or(CodecError::Length)
    }

    fn skip(&mut self, length: usize) -> Result<(), CodecError> {
        self.reader.take(length).map(|_| ()).ok_or(CodecError::Length)
    }
}
