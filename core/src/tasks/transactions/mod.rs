//! The transaction coordinator: the epochs of transactional producers, and the outcomes of their
//! transactions (`docs/internals/design/transactions.md`).
//!
//! Each transactional id has one row in the coordinator's table. The partitions and groups that a
//! transaction writes to are its *participants*, which learn about it from *markers*:
//!
//! 1. `Init` raises the producer's epoch, and aborts what an earlier producer left open.
//! 2. `Add` stores new participants, and sends them a `Begin` marker.
//! 3. `End` stores the outcome. The commit of that write is the commit point of the transaction.
//! 4. Every participant gets a `Commit` or `Abort` marker. Once all have confirmed theirs, the next
//!    transaction may begin.
//!
//! No marker leaves before the row that calls for it is committed, and a stored outcome never
//! changes. A new leader thus only has to send the markers of each row again, and all participants
//! get the same outcome.
//!
//! Read `row` for the states, `transaction` for the requests of one id, and `markers` for delivery.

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
