//! The typed columns of the sources and of the output.

use sprawl_core::ids::TopicName;
use sprawl_core::streams::plan::Column;
use sprawl_core::streams::{DataType, Expr, Field, RowType};
use sqlparser::ast::{self, Ident};
use sqlparser::tokenizer::Location;

use super::{Binder, Slot, literal};
use crate::error::{Result, quoted, refuse, suggest};

impl Binder<'_> {
    /// Gives a source the columns of its topic. Declared ones add to them or replace them.
    pub(crate) fn describe_source(&mut self, source: usize, topic: &TopicName, declared: &[Field]) {
        let known = self.catalog.columns(topic);
        let inherits = (known.is_some() || declared.is_empty()).then(|| topic.clone());
        let mut row = known.unwrap_or_else(|| RowType::new(Vec::new(), declared.is_empty()));
        row.inherits = inherits.into_iter().collect();
        for new in declared {
            let mut field = find(&row, &new.name, !new.aliases.is_empty()).unwrap_or(new).clone();
            field.data_type = new.data_type;
            row.insert(field);
        }
        self.sources[source] = row;
    }

    /// Converts the list of columns that follows a source's name.
    pub(crate) fn declared_fields(&self, list: &[(Ident, ast::DataType)]) -> Result<Vec<Field>> {
        let mut fields: Vec<Field> = Vec::new();
        for (name, data_type) in list {
            let at = name.span.start;
            if fields.iter().any(|known| known.name == name.value) {
                let message = format!("column {} is declared twice", quoted(&name.value));
                return refuse(at, message, "remove one");
            }
            fields.push(spelled(name, literal::data_type(data_type, at)?));
        }
        Ok(fields)
    }

    /// Refers to a field of a source.
    pub(crate) fn field(&mut self, source: usize, name: &str, at: Location) -> Result<Expr> {
        self.at = at;
        self.named_field(source, &Ident::new(name))
    }

    pub(super) fn named_field(&mut self, source: usize, name: &Ident) -> Result<Expr> {
        let row = &self.sources[source];
        let column = match (self.known_field(source, name), self.message_part(source, name)) {
            (Some(field), _) => Column::Typed(field.clone()),
            (None, Some(part)) => Column::Typed(spelled(name, part)),
            (None, None) if row.is_open => Column::Typed(spelled(name, DataType::Any)),
            (None, None) => {
                let column = quoted(&name.value);
                let source = quoted(self.qualifiers[source]);
                let known = row.fields.iter().map(|field| field.name.as_str());
                let hint = "if messages have it, declare it: FROM topic (name TEXT)";
                let message = format!("column {column} does not exist in {source}");
                return refuse(self.at, message, suggest(&name.value, known, hint));
            }
        };
        let column = self.refer(Slot::Input(source, column));
        self.check_declared_time(&column).map(|()| column)
    }

    /// The type of `_payload` or `_headers`, if the name is one of them and the rows are messages.
    fn message_part(&self, source: usize, name: &Ident) -> Option<DataType> {
        let is_table_row = source == 0 && self.scans_table;
        if is_table_row || name.quote_style.is_some() {
            return None;
        }
        match name.value.to_ascii_lowercase().as_str() {
            "_payload" => Some(DataType::Payload),
            "_headers" => Some(DataType::Headers),
            _ => None,
        }
    }

    pub(super) fn known_field(&self, source: usize, name: &Ident) -> Option<&Field> {
        find(&self.sources[source], &name.value, name.quote_style.is_none())
    }

    /// The name of the field that an expression consists of.
    pub(crate) fn column_name(&self, expr: &Expr) -> Option<&str> {
        let Slot::Input(_, column) = self.slot(expr)? else { return None };
        column.field_name()
    }

    /// The type of the rows of a SELECT list. An item without a name is a `*`.
    pub(crate) fn row_type<'c>(
        &self,
        columns: impl Iterator<Item = (Option<&'c str>, &'c Expr)>,
    ) -> RowType {
        let mut row = RowType::default();
        for (name, expr) in columns {
            if let Some(name) = name {
                row.insert(Field::new(name, self.type_of(expr)));
            } else if let Some(source) = self.only_source(expr).map(|index| &self.sources[index]) {
                if source.is_open {
                    // Any earlier column may be replaced.
                    row.fields.iter_mut().for_each(|field| field.data_type = DataType::Any);
                    row.is_open = true;
                }
                source.fields.iter().for_each(|field| row.insert(field.clone()));
                row.inherits.extend(source.inherits.iter().cloned());
            }
        }
        row
    }
}

/// Finds a field. A name that `folds` is first taken in lower case, as in PostgreSQL. Schemas and
/// aliases keep their capitals without quotes, so it is then taken as written, and in any case.
fn find<'r>(row: &'r RowType, name: &str, folds: bool) -> Option<&'r Field> {
    if !folds {
        return row.field(name);
    }
    let mut alike = row.fields.iter().filter(|field| field.name.eq_ignore_ascii_case(name));
    let first = alike.next();
    let only = if alike.next().is_none() { first } else { None };
    row.field(&name.to_ascii_lowercase()).or_else(|| row.field(name)).or(only)
}

/// A field that no schema names. Without quotes, it is also looked for in lower case.
fn spelled(name: &Ident, data_type: DataType) -> Field {
    let mut field = Field::new(&name.value, data_type);
    let lower = name.value.to_ascii_lowercase();
    field.aliases.extend((name.quote_style.is_none() && lower != name.value).then_some(lower));
    field
}
