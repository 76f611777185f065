//! The row types of the built-in functions that return a set of records as an array.

use basalt_base::SqlResult;
use basalt_fiber::preemption::retain;
use basalt_types::array::check_element_count;
use basalt_types::composite::{CompositeField, CompositeType};
use basalt_types::{Datum, Record, SqlType};

use crate::context::EvalContext;

/// The name and type of each output column.
type Columns = &'static [(&'static str, SqlType)];

const TEXT: SqlType = SqlType::Text;
/// The cost of building one field.
const STEPS_PER_FIELD: u64 = 24;

#[rustfmt::skip]
static FUNCTIONS: [(&str, Columns); 6] = [
    ("each", &[("key", TEXT), ("value", TEXT)]),
    ("pgp_armor_headers", &[("key", TEXT), ("value", TEXT)]),
    ("ts_debug", &[
        ("alias", TEXT), ("description", TEXT), ("token", TEXT), ("dictionaries", SqlType::RegdictionaryArray),
        ("dictionary", SqlType::Regdictionary), ("lexemes", SqlType::TextArray),
    ]),
    ("ts_parse", &[("tokid", SqlType::Int4), ("token", TEXT)]),
    ("ts_token_type", &[("tokid", SqlType::Int4), ("alias", TEXT), ("description", TEXT)]),
    ("tsvector_unnest", &[("lexeme", TEXT), ("positions", SqlType::Int2Array), ("weights", SqlType::TextArray)]),
];

/// Returns the type of the rows of the function `name`, which has no fields unless that returns
/// records.
pub fn row_type(name: &str) -> SqlResult<CompositeType> {
    let columns = FUNCTIONS.iter().filter(|(known, _)| *known == name).flat_map(|(_, of)| *of);
    let fields =
        columns.map(|(name, ty)| CompositeField { name: (*name).into(), ty: *ty, typmod: -1 });
    CompositeType::anonymous(fields.collect())
}

/// Returns the result of the function `name`, given the fields of each row.
pub(super) fn collect(
    name: &str,
    rows: impl Iterator<Item = SqlResult<Vec<Datum>>>,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let ty = row_type(name)?;
    let records = rows.enumerate().map(|(at, fields)| {
        check_element_count(at + 1)?;
        context.budget.charge(STEPS_PER_FIELD * ty.shape().fields.len() as u64)?;
        let record = Datum::Record(Record::new(ty, fields?));
        retain(record.memory_bytes());
        Ok(record)
    });
    records.collect::<SqlResult<_>>().map(Datum::Array)
}
