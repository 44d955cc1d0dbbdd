//! Reads verified entries for other replicas, and never ends inside an atomic batch (rule A1).

use bytes::Bytes;
use sprawl_core::broker::log::{Record, drop_partial_batch};
use sprawl_core::broker::replication::SINGLE_ENTRY;
use sprawl_core::error::ReadFailure;
use sprawl_core::ids::{EntryIndex, PartitionId};
use sprawl_core::small_limits::Limit;

use crate::storage::{ReadError, Storage};

/// The size of each further read that looks for the end of a batch.
const CONTINUATION_BYTES: Limit<usize> = Limit::new(256 << 10, "scan-bytes", &[1, 1_000]);

/// Reads about `bytes_max` bytes of entries from `from` on, and then to the end of the last batch.
/// A batch that cannot be read whole is left out. Fails only if no entry precedes the error.
pub async fn whole_batches<S: Storage>(
    storage: &S,
    partition: PartitionId,
    from: EntryIndex,
    bytes_max: usize,
) -> Result<Vec<Record>, ReadError> {
    let mut records = read(storage, partition, from, bytes_max.max(1)).await?;
    if bytes_max == SINGLE_ENTRY {
        return Ok(records);
    }
    let mut failure = None;
    while let Some(last) = records.last().filter(|last| last.is_continued()) {
        let next = last.header().index.next();
        match read(storage, partition, next, CONTINUATION_BYTES.get()).await {
            Ok(more) if more.first().is_some_and(|first| first.header().index == next) => {
                let rest = more.iter().take_while(|record| record.is_continued()).count();
                records.extend(more.into_iter().take(rest + 1));
            }
            Ok(_) => {
                failure = Some(missing(partition, next));
                break;
            }
            Err(error) => {
                failure = Some(error);
                break;
            }
        }
    }
    let next = |pair: &[Record]| {
        Some(pair[0].header().index.next()).filter(|next| *next != pair[1].header().index)
    };
    let failure = records.windows(2).find_map(next).map(|at| missing(partition, at)).or(failure);
    drop_partial_batch(&mut records);
    match failure {
        Some(failure) if records.is_empty() => Err(failure),
        Some(_) | None => Ok(records),
    }
}

fn missing(partition: PartitionId, index: EntryIndex) -> ReadError {
    ReadFailure { partition, index, reason: "the entry is missing".to_owned() }.into()
}

/// Reads and verifies about `bytes_max` bytes of entries, regardless of their batches.
pub(crate) async fn read<S: Storage>(
    storage: &S,
    partition: PartitionId,
    from: EntryIndex,
    bytes_max: usize,
) -> Result<Vec<Record>, ReadError> {
    Ok(valid_prefix(partition, storage.scan(partition, from, bytes_max).await?)?)
}

/// Decodes entries up to the first corrupt one. Fails only if the very first entry is corrupt.
fn valid_prefix(
    partition: PartitionId,
    entries: Vec<(EntryIndex, Bytes)>,
) -> Result<Vec<Record>, ReadFailure> {
    let mut records = Vec::with_capacity(entries.len());
    for (index, bytes) in entries {
        let reason = match Record::open(partition, bytes) {
            Ok(record) if record.header().index == index => {
                records.push(record);
                continue;
            }
            Ok(record) => format!("found entry {} instead", record.header().index),
            Err(error) => error.to_string(),
        };
        return match records.is_empty() {
            true => Err(ReadFailure { partition, index, reason }),
            false => Ok(records),
        };
    }
    Ok(records)
}

#[cfg(test)]
#[cfg(not(madsim))]
mod tests {
    use sprawl_core::broker::log::{Body, ControlRecord, Header, Timing};
    use sprawl_core::ids::{Epoch, Offset};
    use sprawl_core::time::WallTime;

    use super::*;
    use crate::storage::sample;

    #[tokio::test]
    async fn read_continues_to_the_end_of_a_batch_and_omits_an_incomplete_one() {
        let (storage, _folder) = sample::batches((1..=20).filter(|index| *index != 13)).await;
        for (from, bytes_max, count) in [
            (1, 1, 5),
            (1, 1 << 20, 5),
            (1, 3 << 19, 10),
            (1, usize::MAX, 10),
            (11, SINGLE_ENTRY, 1),
        ] {
            let read =
                whole_batches(&storage, sample::PARTITION, EntryIndex(from), bytes_max).await;
            assert_eq!(read.expect("a read").len(), count, "{bytes_max} bytes from {from}");
        }
        let broken = whole_batches(&storage, sample::PARTITION, EntryIndex(11), 1).await;
        assert!(matches!(broken, Err(ReadError::Unreadable(at, _)) if at.index == EntryIndex(13)));
    }

    #[test]
    fn read_stops_before_a_corrupt_entry() {
        let partition = PartitionId(1);
        let entry = |index: u64| {
            let index = EntryIndex(index);
            let header = Header {
                epoch: Epoch(1),
                index,
                offset: Offset(0),
                time: WallTime(1),
                is_message: false,
                timing: Timing::default(),
            };
            let body = Body::Note(ControlRecord::Trim { below: Offset(0) });
            (index, Record::seal(partition, header, &body).bytes().clone())
        };
        let first = entry(1);
        let misplaced = (EntryIndex(2), entry(3).1);
        let read = |entries: Vec<(EntryIndex, Bytes)>| {
            valid_prefix(partition, entries)
                .map(|records| records.len())
                .map_err(|damage| damage.index)
        };
        assert_eq!(read(vec![first.clone(), entry(2), entry(3)]), Ok(3));
        assert_eq!(read(vec![first.clone(), misplaced.clone(), entry(3)]), Ok(1));
        assert_eq!(read(vec![misplaced, entry(3)]), Err(EntryIndex(2)));
        assert_eq!(read(vec![(EntryIndex(1), first.1.slice(1..))]), Err(EntryIndex(1)));
    }
}
