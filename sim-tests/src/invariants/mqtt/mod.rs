//! The checkers of `--mqtt` plans. They use only the packets that MQTT clients sent and received.

mod connections;
mod deliveries;
mod echoes;
mod inventory;
mod lifetimes;
mod retained;

pub(crate) use connections::{ConnectionHistory, ConnectionIndex};
pub(crate) use deliveries::{DeliveryHistory, SubscriptionIndex};
pub(crate) use echoes::{Arrival, Change, Echo, EchoHistory, Subscription};
pub(crate) use inventory::{ExpectedRetained, Inventory};
pub(crate) use lifetimes::{Absence, Window};
pub(crate) use retained::{RetainedHistory, RetainedValues};
