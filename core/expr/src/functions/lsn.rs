//! Functions and operators of the `pg_lsn` and `xid8` types.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::{Datum, Numeric, SqlType, lsn};

use super::{invalid_parameter, numeric};
use crate::function::{Function, row};

const LSN: SqlType = SqlType::PgLsn;
const XID8: SqlType = SqlType::Xid8;
const NUMERIC: SqlType = SqlType::Numeric;
const INT4: SqlType = SqlType::Int4;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(3237, "pg_lsn_mi", &[LSN, LSN], NUMERIC, |a, _| difference(a)),
    row(3165, "pg_wal_lsn_diff", &[LSN, LSN], NUMERIC, |a, _| difference(a)),
    row(5022, "pg_lsn_pli", &[LSN, NUMERIC], LSN, |a, _| add(&a[0], numeric(a, 1)?)),
    row(5023, "numeric_pl_pg_lsn", &[NUMERIC, LSN], LSN, |a, _| add(&a[1], numeric(a, 0)?)),
    row(5024, "pg_lsn_mii", &[LSN, NUMERIC], LSN, |a, _| match numeric(a, 1)? {
        Numeric::NaN => Err(cannot("subtract NaN from")),
        bytes => add(&a[0], &bytes.negate()),
    }),
    row(6103, "pg_lsn", &[NUMERIC], LSN, |a, _| from_numeric(numeric(a, 0)?)),
    row(3251, "pg_lsn_cmp", &[LSN, LSN], INT4, |a, _| compare(a)),
    row(5096, "xid8cmp", &[XID8, XID8], INT4, |a, _| compare(a)),
];

fn cannot(action: &str) -> SqlError {
    SqlError::new(SqlState::FeatureNotSupported, format!("cannot {action} pg_lsn"))
}

fn compare(args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Int4(lsn::from_datum(&args[0])?.cmp(&lsn::from_datum(&args[1])?) as i32))
}

/// Returns the number of bytes from the second position to the first.
fn difference(args: &[Datum]) -> SqlResult<Datum> {
    let bytes = i128::from(lsn::from_datum(&args[0])?) - i128::from(lsn::from_datum(&args[1])?);
    Ok(Datum::Numeric(Numeric::from_i128(bytes)))
}

fn add(position: &Datum, bytes: &Numeric) -> SqlResult<Datum> {
    if matches!(bytes, Numeric::NaN) {
        return Err(cannot("add NaN to"));
    }
    from_numeric(&Numeric::from_i128(lsn::from_datum(position)?.into()).add(bytes)?)
}

fn from_numeric(value: &Numeric) -> SqlResult<Datum> {
    match value {
        Numeric::NaN => Err(cannot("convert NaN to")),
        _ if !value.is_finite() => Err(cannot("convert infinity to")),
        _ => {
            let position = value.round(0)?.to_i128().and_then(|n| u64::try_from(n).ok());
            position.map(lsn::to_datum).ok_or_else(|| invalid_parameter("pg_lsn out of range"))
        }
    }
}
