//! The SQL function `bucket_id(table, key…)`, which returns the bucket of a distribution key.

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_types::schema::TableDef;
use basalt_types::{Datum, TextContext, bucket, text_format};

use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::statements::query::statement::Statement;

/// Evaluates `bucket_id` in `statement`. `args` holds a `regclass` and then the text of each value
/// of the key, which is converted as if it were assigned to its column. Returns NULL if the table
/// is NULL.
///
/// # Errors
/// `42809` if the relation is not a sharded table or has a hidden distribution key, `22023` for a
/// wrong number of values, or a data exception if a value does not fit its column.
pub fn bucket_id(
    env: &Env,
    replicas: &Replicas,
    statement: &Statement<'_>,
    args: &[Datum],
) -> SqlResult<Datum> {
    let [Datum::Object { oid, name }, key @ ..] = args else { return Ok(Datum::Null) };
    let ring = replicas.ring_for(statement.context)?;
    let table = ring.catalog.by_id(TableId(*oid));
    let Some(table) = table.filter(|t| t.has_rows() && !t.distribution_columns().is_empty()) else {
        let message = format!("\"{name}\" is not a sharded table");
        return Err(SqlError::new(SqlState::WrongObjectType, message));
    };
    let columns = table.distribution_columns();
    if columns.iter().any(|at| table.columns[usize::from(*at)].hidden) {
        let message = format!("\"{name}\" is distributed by a hidden key");
        return Err(SqlError::new(SqlState::WrongObjectType, message));
    }
    if key.len() != columns.len() {
        return Err(wrong_key_length(table));
    }
    let context = TextContext::new(&statement.context.values.style, env.now.wall.since_2000());
    let mut values = Vec::with_capacity(key.len());
    for (column, value) in columns.iter().zip(key) {
        let column = &table.columns[usize::from(*column)];
        let value = match value {
            Datum::Text(text) => text_format::parse_in(column.ty, column.typmod, text, &context)?,
            _ => Datum::Null,
        };
        values.push((column.ty, value));
    }
    let typed: Vec<_> = values.iter().map(|(ty, value)| (*ty, value)).collect();
    let number = replicas.bucket_map.number(bucket::bucket_of(&typed, table.buckets())?);
    Ok(Datum::Int4(number.into()))
}

fn wrong_key_length(table: &TableDef) -> SqlError {
    let columns = table.distribution_columns().iter();
    let names: Vec<&str> =
        columns.map(|at| table.columns[usize::from(*at)].name.as_str()).collect();
    let message = format!("wrong number of values for the distribution key of \"{}\"", table.name);
    SqlError::new(SqlState::InvalidParameterValue, message)
        .with_detail(format!("The distribution key is ({}).", names.join(", ")))
}
