//! Functions of the `pg_snapshot` and `txid_snapshot` types. The two families differ only in the
//! type of a transaction ID, which is `xid8` or `bigint`.

use basalt_base::SqlResult;
use basalt_types::SqlType::{
    Bool, Int8, Int8Array, PgSnapshot, TxidSnapshot, Void, Xid8, Xid8Array,
};
use basalt_types::array::check_element_count;
use basalt_types::transaction_snapshot::SnapshotRef;
use basalt_types::{Datum, lsn};

use super::{bytes, integer};
use crate::context::EvalContext;
use crate::function::{Function, row};
use crate::step_budget::value_steps;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    Function::catalog(5061, "pg_current_snapshot", &[], PgSnapshot),
    row(5062, "pg_snapshot_xmin", &[PgSnapshot], Xid8, |a, _| Ok(lsn::to_datum(snapshot(a, 0)?.xmin))),
    row(5063, "pg_snapshot_xmax", &[PgSnapshot], Xid8, |a, _| Ok(lsn::to_datum(snapshot(a, 0)?.xmax))),
    row(5064, "pg_snapshot_xip", &[PgSnapshot], Xid8Array, |a, c| running(a, lsn::to_datum, c)),
    row(5065, "pg_visible_in_snapshot", &[Xid8, PgSnapshot], Bool, |a, _| {
        Ok(Datum::Bool(snapshot(a, 1)?.is_visible(lsn::from_datum(&a[0])?)))
    }),
    Function::catalog(2944, "txid_current_snapshot", &[], TxidSnapshot),
    row(2945, "txid_snapshot_xmin", &[TxidSnapshot], Int8, |a, _| Ok(bigint(snapshot(a, 0)?.xmin))),
    row(2946, "txid_snapshot_xmax", &[TxidSnapshot], Int8, |a, _| Ok(bigint(snapshot(a, 0)?.xmax))),
    row(2947, "txid_snapshot_xip", &[TxidSnapshot], Int8Array, |a, c| running(a, bigint, c)),
    row(2948, "txid_visible_in_snapshot", &[Int8, TxidSnapshot], Bool, |a, _| {
        Ok(Datum::Bool(snapshot(a, 1)?.is_visible(integer(a, 0)?.cast_unsigned())))
    }),
    Function::catalog(16_342, "basalt_track_transaction_ids", &[Bool], Void).volatile(),
];

fn snapshot(args: &[Datum], at: usize) -> SqlResult<SnapshotRef<'_>> {
    SnapshotRef::from_bytes(bytes(args, at)?)
}

/// Returns a transaction ID as a `bigint`, which is negative from 2^63 on, as in PostgreSQL.
fn bigint(id: u64) -> Datum {
    Datum::Int8(id.cast_signed())
}

/// Returns the IDs of a snapshot's running transactions as an array.
fn running(args: &[Datum], to_datum: fn(u64) -> Datum, context: &EvalContext) -> SqlResult<Datum> {
    let ids = snapshot(args, 0)?.running();
    check_element_count(ids.len())?;
    let mut values = Vec::new();
    for id in ids {
        let value = to_datum(id);
        context.budget.charge_retained(1 + value_steps(&value))?;
        values.push(value);
    }
    Ok(Datum::Array(values.into()))
}
