//! The change of the catalog that stores a connector and creates its topics.

use sprawl_core::cluster::metadata::{CatalogChange, View};
use sprawl_core::cluster::topic::TopicConfig;
use sprawl_core::ids::TopicName;
use sprawl_core::tasks::connectors::{SourceTable, connector_topic_config};
use sprawl_server_service::ServiceError;

use super::dead_letter::check_accepts_any_payload;
use super::definition::{ConnectorSettings, Definition};
use super::source_topics;

/// The maximum number of connectors in a cluster. Each buffers one batch on its node.
const CONNECTORS_MAX: usize = 64;

pub(super) fn plan_creation(
    view: &View,
    new: &Definition,
    tables: &[Option<SourceTable>],
) -> Result<(CatalogChange, Definition), ServiceError> {
    if let Some(old) = Definition::find(view, &new.log) {
        if old.settings == new.settings {
            return Ok((CatalogChange::default(), old));
        }
        let detail = format!("connector \"{}\" exists with other settings", new.name());
        return Err(ServiceError::Conflict(detail));
    }
    if Definition::all(view).count() >= CONNECTORS_MAX {
        let detail = format!("the cluster has {CONNECTORS_MAX} connectors, which is the maximum");
        return Err(ServiceError::Conflict(detail));
    }
    plan_definition(view, None, new, tables)
}

/// Checks the topics of a new or edited connector, and stores it with those that are missing.
pub(super) fn plan_definition(
    view: &View,
    old: Option<&Definition>,
    new: &Definition,
    tables: &[Option<SourceTable>],
) -> Result<(CatalogChange, Definition), ServiceError> {
    if new.start.is_some() && dead_letters_return(view, &new.settings) {
        let reason = "other sinks would send its messages back to this sink's topic";
        return Err(ServiceError::invalid("dead_letter_topic", reason));
    }
    let letters_of = new.settings.dead_letter_topic.as_str().strip_prefix("_dead.");
    if let Some(other) = letters_of.and_then(|name| name.parse::<TopicName>().ok())
        && other != new.settings.topic
        && view.topics.contains_key(&other)
    {
        let reason =
            format!("the default holds the dead letters of \"{other}\"; name another topic");
        return Err(ServiceError::invalid("dead_letter_topic", reason));
    }
    let dead = &new.settings.dead_letter_topic;
    check_accepts_any_payload(view, dead)
        .map_err(|why| ServiceError::invalid("dead_letter_topic", why))?;
    let topics =
        vec![(new.log.clone(), connector_topic_config()), (dead.clone(), TopicConfig::default())];
    let mut change = CatalogChange { updates: new.to_updates(view.level), topics };
    source_topics::plan(view, old, new, tables, &mut change)?;
    Ok((change, new.clone()))
}

/// Whether existing sinks lead from the dead letters of a new sink to its own topic.
fn dead_letters_return(view: &View, new: &ConnectorSettings) -> bool {
    let mut sinks: Vec<_> = Definition::all(view).filter(|one| one.start.is_some()).collect();
    let mut reached = vec![new.dead_letter_topic.clone()];
    while let Some(index) = sinks.iter().position(|one| reached.contains(&one.settings.topic)) {
        reached.push(sinks.swap_remove(index).settings.dead_letter_topic);
    }
    reached.contains(&new.topic)
}
