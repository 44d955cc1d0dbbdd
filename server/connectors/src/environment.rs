//! The operator's settings for all connectors of a node.

use crate::allow_list::AllowList;
use crate::secrets::Secrets;

/// The destinations and secrets that connectors may use on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Environment {
    /// The allowed destinations.
    pub allow_list: AllowList,
    /// The secrets.
    pub secrets: Secrets,
}
