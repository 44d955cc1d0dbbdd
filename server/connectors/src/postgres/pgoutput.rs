//! A parser for version 1 of `pgoutput`, PostgreSQL's logical replication format.
//!
//! It borrows from its input, does not recurse, and checks every count and length against the
//! remaining bytes.

/// PostgreSQL's limit for the columns of a row.
const COLUMNS_MAX: usize = 1_664;

/// One record of the replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// The start of a committed transaction.
    Begin {
        /// The position at which the transaction's commit record starts.
        commit_lsn: u64,
        /// The transaction's id.
        xid: u32,
    },
    /// The end of a transaction.
    Commit {
        /// The position after the commit record.
        end_lsn: u64,
    },
    /// The columns that a table has in the following changes.
    Relation {
        /// The table's object id.
        relation: u32,
        /// Each column's name and the object id of its type.
        columns: Vec<(&'a str, u32)>,
    },
    /// An insert (only `new`), an update, or a delete (only `old`).
    Change {
        /// The table's object id.
        relation: u32,
        /// The old key or the whole old row. An update may omit it if the key is unchanged.
        old: Option<Vec<Value<'a>>>,
        /// The new row.
        new: Option<Vec<Value<'a>>>,
    },
    /// A `TRUNCATE` of published tables.
    Truncate,
    /// The description of a type or of a transaction's origin.
    Annotation,
}

/// The value of one column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    /// SQL's `NULL`, or a column that is not part of an old key.
    Null,
    /// A large value that an update did not change, and that the log therefore omits.
    Unchanged,
    /// The value in its type's text form.
    Text(&'a str),
}

/// The reason why bytes are not a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("PostgreSQL sent a malformed replication record: {0}")]
pub struct MalformedRecord(&'static str);

/// Parses one record.
///
/// # Errors
///
/// The bytes are not exactly one record, or hold text that is not UTF-8.
pub fn parse(bytes: &[u8]) -> Result<Record<'_>, MalformedRecord> {
    let mut input = Input(bytes);
    let record = match input.byte()? {
        b'B' => {
            let commit_lsn = u64::from_be_bytes(input.array()?);
            let _time = input.take(8)?;
            Record::Begin { commit_lsn, xid: input.u32()? }
        }
        b'C' => {
            let _flags_and_commit_lsn = input.take(9)?;
            let end_lsn = u64::from_be_bytes(input.array()?);
            let _time = input.take(8)?;
            Record::Commit { end_lsn }
        }
        b'R' => input.relation()?.0,
        tag @ (b'I' | b'U' | b'D') => input.change(tag)?,
        b'T' => return Ok(Record::Truncate),
        b'Y' | b'O' => return Ok(Record::Annotation),
        _ => return Err(MalformedRecord("unknown record type")),
    };
    if input.0.is_empty() { Ok(record) } else { Err(MalformedRecord("trailing bytes")) }
}

/// Returns the object ids of the tables that a change or a truncation concerns. The start of a
/// change is enough.
pub(super) fn changed_relations(bytes: &[u8]) -> Result<Vec<u32>, MalformedRecord> {
    let mut input = Input(bytes);
    if input.byte()? != b'T' {
        return Ok(vec![input.u32()?]);
    }
    let count = input.u32()?;
    let _options = input.byte()?;
    (0..count).map(|_| input.u32()).collect()
}

/// Returns the columns of the replica identity in the bytes of a [`Record::Relation`].
pub(super) fn replica_identity(bytes: &[u8]) -> Result<Vec<String>, MalformedRecord> {
    let mut input = Input(bytes);
    let _tag = input.byte()?;
    Ok(input.relation()?.1.into_iter().map(str::to_owned).collect())
}

/// The bytes that are still to be parsed.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    /// Returns the record, and the columns of the replica identity.
    fn relation(&mut self) -> Result<(Record<'a>, Vec<&'a str>), MalformedRecord> {
        let relation = self.u32()?;
        let _schema = self.name()?;
        let _table = self.name()?;
        let _replica_identity = self.byte()?;
        let mut columns = Vec::new();
        let mut identity = Vec::new();
        for _ in 0..self.column_count()? {
            let flags = self.byte()?;
            let name = self.name()?;
            if flags & 1 != 0 {
                identity.push(name);
            }
            columns.push((name, self.u32()?));
            let _type_modifier = self.u32()?;
        }
        Ok((Record::Relation { relation, columns }, identity))
    }

    fn change(&mut self, tag: u8) -> Result<Record<'a>, MalformedRecord> {
        let relation = self.u32()?;
        let (old, new) = match (tag, self.byte()?) {
            (b'I' | b'U', b'N') => (None, Some(self.row()?)),
            (b'D', b'K' | b'O') => (Some(self.row()?), None),
            (b'U', b'K' | b'O') => {
                let old = self.row()?;
                if self.byte()? != b'N' {
                    return Err(MalformedRecord("an update has no new row"));
                }
                (Some(old), Some(self.row()?))
            }
            _ => return Err(MalformedRecord("unknown row type")),
        };
        Ok(Record::Change { relation, old, new })
    }

    fn row(&mut self) -> Result<Vec<Value<'a>>, MalformedRecord> {
        (0..self.column_count()?).map(|_| self.value()).collect()
    }

    fn value(&mut self) -> Result<Value<'a>, MalformedRecord> {
        match self.byte()? {
            b'n' => Ok(Value::Null),
            b'u' => Ok(Value::Unchanged),
            b't' => {
                let length = self.u32()? as usize;
                self.text(length).map(Value::Text)
            }
            _ => Err(MalformedRecord("unknown value type")),
        }
    }

    fn column_count(&mut self) -> Result<usize, MalformedRecord> {
        let count = usize::from(u16::from_be_bytes(self.array()?));
        if count <= COLUMNS_MAX { Ok(count) } else { Err(MalformedRecord("too many columns")) }
    }

    fn name(&mut self) -> Result<&'a str, MalformedRecord> {
        let name = self.text(self.0.iter().take_while(|byte| **byte != 0).count())?;
        let _terminator = self.byte()?;
        Ok(name)
    }

    fn text(&mut self, length: usize) -> Result<&'a str, MalformedRecord> {
        str::from_utf8(self.take(length)?).map_err(|_| MalformedRecord("text is not UTF-8"))
    }

    fn u32(&mut self) -> Result<u32, MalformedRecord> {
        self.array().map(u32::from_be_bytes)
    }

    fn byte(&mut self) -> Result<u8, MalformedRecord> {
        self.array().map(u8::from_be_bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedRecord> {
        Ok(self.take(N)?.try_into().expect("the slice has N bytes"))
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], MalformedRecord> {
        self.0.split_off(..length).ok_or(MalformedRecord("unexpected end"))
    }
}
