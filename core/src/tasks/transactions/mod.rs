//! The transaction coordinator: the epochs of transactional producers, and the outcomes of their
//! transactions (`docs/internals/design/transactions.md`).

mod coordinator;
mod ids;
mod markers;
mod protocol;
mod row;
mod transaction;

pub use coordinator::{TRANSACTIONAL_IDS_MAX, TransactionCoordinator};
pub use protocol::{
    InitProducer, Outcome, PARTICIPANTS_MAX, Participant, TRANSACTION_TIMEOUT_MAX,
    TRANSACTIONS_PARTITIONS, TRANSACTIONS_TOPIC, TransactionAction, TransactionError,
    TransactionReply, TransactionRequest, TransactionSummary, transactions_topic,
    transactions_topic_config,
};
pub use row::ID_EXPIRY;
