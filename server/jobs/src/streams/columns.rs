//! The columns of a topic: those of the table, the jobs or the schema that its messages come from.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sprawl_core::cluster::access::Permissions;
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::TopicName;
use sprawl_core::streams::{Column, DataType, Field, Plan, RowType};
use sprawl_core::tasks::connectors::SourceTable;
use sprawl_server_service::schemas::{SchemaCache, Shape};
use sprawl_server_service::{Caller, Service, ServiceError};
use sprawl_sql::{Step, TimeCount};

use super::notations::topic_notations;
use super::time_units::count_at;

/// The maximum number of topics that are searched for the columns that `*` passes on.
const ANCESTORS_MAX: usize = 32;

/// Finds columns, in the schemas that one caller may read.
pub(super) struct TopicColumns {
    schemas: SchemaCache,
    granted: Option<Permissions>,
    /// The shape of each topic that a statement has asked for; `None` if its columns are unknown.
    shapes: RefCell<BTreeMap<TopicName, Option<Arc<Shape>>>>,
}

/// Returns the columns of a topic, without checking access to its schema.
pub(crate) fn topic_columns(service: &Service, view: &View, topic: &TopicName) -> Option<RowType> {
    let schemas = service.schemas().cache().clone();
    TopicColumns { schemas, granted: None, shapes: RefCell::default() }.of(view, topic)
}

/// Says so if a plan reads a typed column that its source's table does not have.
pub(super) fn missing_column(view: &View, plan: &Plan) -> Option<String> {
    plan.sources().find_map(|source| {
        let table = SourceTable::find(view, &source.topic).filter(|one| !one.columns.is_empty())?;
        source.columns.iter().filter(|column| column.message_part().is_none()).find_map(|column| {
            let Column::Typed(Field { name, aliases, .. }) = column else { return None };
            let mut names = table.columns.iter().map(|one| &one.name);
            (!names.any(|known| known == name || aliases.contains(known))).then(|| {
                format!(
                    "the table behind '{}' has no column {name:?} now, so new rows count as NULL; \
                     correct the statement with CREATE OR REPLACE",
                    source.topic
                )
            })
        })
    })
}

impl TopicColumns {
    pub(super) fn new(service: &Service, caller: &Caller) -> Result<Self, ServiceError> {
        Ok(Self {
            schemas: service.schemas().cache().clone(),
            granted: service.access().permissions(caller)?,
            shapes: RefCell::default(),
        })
    }

    pub(super) fn of(&self, view: &View, topic: &TopicName) -> Option<RowType> {
        let mut row = self.own(view, topic)?;
        let mut seen = BTreeSet::new();
        while let Some(parent) = row.inherits.pop() {
            if !seen.insert(parent.clone()) {
                continue;
            }
            let inherited = match self.own(view, &parent) {
                Some(inherited) if seen.len() <= ANCESTORS_MAX => inherited,
                Some(_) | None => {
                    row.is_open = true;
                    continue;
                }
            };
            for field in inherited.fields {
                if row.field(&field.name).is_none() {
                    let field = in_unit_of_former_name(field, &row);
                    row.fields.push(field);
                }
            }
            row.inherits.extend(inherited.inherits);
        }
        Some(row)
    }

    pub(super) fn reader_schema(&self, view: &View, topic: &TopicName) -> Option<u32> {
        self.schemas.reader_schema(view, self.granted.as_ref(), topic)
    }

    pub(super) fn time_count(
        &self,
        view: &View,
        topic: &TopicName,
        path: &[Step<'_>],
    ) -> Option<TimeCount> {
        let find =
            || self.own(view, topic).map(|_| topic_notations(&self.schemas, view, topic).shape());
        count_at(self.shapes.borrow_mut().entry(topic.clone()).or_insert_with(find).as_ref()?, path)
    }

    fn own(&self, view: &View, topic: &TopicName) -> Option<RowType> {
        if let Some(table) = SourceTable::find(view, topic).filter(|one| !one.columns.is_empty()) {
            let columns = table.columns.iter();
            let fields =
                columns.map(|one| Field::new(&one.name, DataType::of_postgres(&one.sql_type)));
            return Some(RowType::new(fields.collect(), false));
        }
        let written = RowType::of_topic(view, topic);
        let Some(mut row) = self.schemas.row_type(view, self.granted.as_ref(), topic) else {
            return written;
        };
        // A job knows the types that its format cannot express. JSON has become text.
        for own in written.into_iter().flat_map(|written| written.fields) {
            if !matches!(own.data_type, DataType::Any | DataType::Json)
                || row.field(&own.name).is_none()
            {
                row.insert(own);
            }
        }
        Some(row)
    }
}

/// A job goes on writing a renamed field with its former type. If only one of the two types is a
/// time, the same number would mean something else in the other.
fn in_unit_of_former_name(field: Field, written: &RowType) -> Field {
    let Some(former) = field.aliases.iter().find_map(|alias| written.field(alias)) else {
        return field;
    };
    if former.data_type.is_time() == field.data_type.is_time() {
        return field;
    }
    Field { data_type: former.data_type, default: former.default.clone(), ..field }
}
