//! The checkers of `--kafka` plans. They use only the requests and responses of clients.

mod generations;
mod readers;
mod records;
mod shares;
mod topic_state;

pub(crate) use generations::GenerationHistory;
pub(crate) use readers::{EVEN_IDS, RESULTS, Reader};
pub(crate) use records::{
    EVENTS, FetchedRecord, OUTPUTS, RECENT, RecordHistory, SPLIT, TABLE, TopicPartition,
    TransactionIndex,
};
pub(crate) use shares::{SHARE_LOCK, ShareDelivery, ShareHistory};
pub(crate) use topic_state::TopicState;
