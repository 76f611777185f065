//! Functions and operators of the `macaddr` and `macaddr8` types.

use basalt_base::SqlResult;
use basalt_types::{Datum, SqlType};

use super::bytes;
use crate::function::{Function, row};
use crate::operator::TypeOperators;

const MAC: SqlType = SqlType::Macaddr;
const MAC8: SqlType = SqlType::Macaddr8;

pub(crate) const OPERATORS: TypeOperators =
    &[("~", 3144), ("&", 3145), ("|", 3146), ("~", 4120), ("&", 4121), ("|", 4122)];

#[rustfmt::skip]
pub(crate) static ROWS: &[Function] = &[
    row(753, "trunc", &[MAC], MAC, |a, _| map(a, manufacturer)),
    row(4112, "trunc", &[MAC8], MAC8, |a, _| map(a, manufacturer)),
    row(3144, "macaddr_not", &[MAC], MAC, |a, _| map(a, |_, byte| !byte)),
    row(4120, "macaddr8_not", &[MAC8], MAC8, |a, _| map(a, |_, byte| !byte)),
    row(3145, "macaddr_and", &[MAC, MAC], MAC, |a, _| combine(a, |a, b| a & b)),
    row(4121, "macaddr8_and", &[MAC8, MAC8], MAC8, |a, _| combine(a, |a, b| a & b)),
    row(3146, "macaddr_or", &[MAC, MAC], MAC, |a, _| combine(a, |a, b| a | b)),
    row(4122, "macaddr8_or", &[MAC8, MAC8], MAC8, |a, _| combine(a, |a, b| a | b)),
    row(4125, "macaddr8_set7bit", &[MAC8], MAC8, |a, _| map(a, |at, byte| if at == 0 { byte | 2 } else { byte })),
];

/// Keeps the first three bytes, which identify the manufacturer.
fn manufacturer(at: usize, byte: u8) -> u8 {
    if at < 3 { byte } else { 0 }
}

fn map(args: &[Datum], change: fn(usize, u8) -> u8) -> SqlResult<Datum> {
    Ok(Datum::Bytea(bytes(args, 0)?.iter().enumerate().map(|(at, b)| change(at, *b)).collect()))
}

fn combine(args: &[Datum], op: fn(u8, u8) -> u8) -> SqlResult<Datum> {
    Ok(Datum::Bytea(bytes(args, 0)?.iter().zip(bytes(args, 1)?).map(|(a, b)| op(*a, *b)).collect()))
}
