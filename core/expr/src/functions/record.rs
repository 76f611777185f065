//! Row values such as `ROW(1, 'a')`. A `record` datum is stored as the text of its output function.

use basalt_base::SqlResult;
use basalt_types::{Datum, SqlType, composite};

use super::{elements, integer, text};
use crate::function::{Function, row};

/// The internal function that builds a record from the text of its fields.
pub const RECORD_OF: &str = "record_of";

/// The internal function that returns one field of a composite value as text.
pub const FIELD_OF: &str = "record_field";

pub(super) static ROWS: &[Function] = &[
    row(16_367, RECORD_OF, &[SqlType::TextArray], SqlType::Record, |a, _| record(a)),
    row(16_023, FIELD_OF, &[SqlType::Record, SqlType::Int4], SqlType::Text, |a, _| {
        let at = usize::try_from(integer(a, 1)?).unwrap_or(usize::MAX);
        Ok(composite::field(text(a, 0)?, at).map_or(Datum::Null, Datum::text))
    }),
];

fn record(args: &[Datum]) -> SqlResult<Datum> {
    let mut text = String::from("(");
    for (index, field) in elements(args, 0)?.iter().enumerate() {
        if index > 0 {
            text.push(',');
        }
        if let Datum::Text(field) = field {
            composite::write_field(field, &mut text);
        }
    }
    text.push(')');
    Ok(Datum::text(text))
}
