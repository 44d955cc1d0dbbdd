//! The parser of logical replication records.

use sprawl_connectors::pgoutput::{Record, Value, parse};

fn examples() -> Vec<(&'static [u8], Record<'static>)> {
    let change = |old, new| Record::Change { relation: 7, old, new };
    vec![
        (b"B\0\0\0\0\0\0\x01\0timetime\0\0\0\x09", Record::Begin { commit_lsn: 256, xid: 9 }),
        (b"C\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01\x30timetime", Record::Commit { end_lsn: 304 }),
        (
            b"R\0\0\0\x07public\0orders\0d\0\x01\x01id\0\0\0\0\x17\xff\xff\xff\xff",
            Record::Relation { relation: 7, columns: vec![("id", 23)] },
        ),
        (
            b"I\0\0\0\x07N\0\x02t\0\0\0\x02\xc3\xa9n",
            change(None, Some(vec![Value::Text("é"), Value::Null])),
        ),
        (
            b"U\0\0\0\x07K\0\x02t\0\0\0\x011nN\0\x02t\0\0\0\x012u",
            change(
                Some(vec![Value::Text("1"), Value::Null]),
                Some(vec![Value::Text("2"), Value::Unchanged]),
            ),
        ),
        (b"D\0\0\0\x07O\0\x01t\0\0\0\0", change(Some(vec![Value::Text("")]), None)),
    ]
}

#[test]
fn parses_each_kind_of_record() {
    for (bytes, record) in examples() {
        assert_eq!(parse(bytes), Ok(record));
    }
}

#[test]
fn truncated_or_extended_record_is_an_error() {
    for (bytes, _) in examples() {
        assert!((0..bytes.len()).all(|length| parse(&bytes[..length]).is_err()));
        assert!(parse(&[bytes, b"\0"].concat()).is_err());
    }
}

#[test]
fn counts_and_lengths_are_not_trusted() {
    assert!(parse(b"I\0\0\0\x07N\0\x01t\xff\xff\xff\xffshort").is_err());
    assert!(parse(&[b"I\0\0\0\x07N\xff\xff".as_slice(), &[b'n'; 0xffff]].concat()).is_err());
}
