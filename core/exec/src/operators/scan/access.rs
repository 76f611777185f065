//! The evaluation of an access path's expressions to primary keys and searches of inverted indexes.

use basalt_base::codec::Writer;
use basalt_base::{BucketId, SqlResult, Wire};
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_plan::inverted_search::Searchable;
use basalt_plan::physical::{Buckets, TableScan};
use basalt_types::inverted::{InvertedColumn, OperatorClass, TermSearch};
use basalt_types::schema::{ColumnIndex, IndexDef, TableDef};
use basalt_types::{Datum, KeyOrder, memcomparable};

use crate::ExecContext;
use crate::key_encoding::{self, KeyCoercion, coerce_key};
use crate::operators::key_ranges::{PrefixedRange, add_candidate_values, bucket_of};
use crate::storage_reader::{KeyRange, ScanSource};

/// Returns whether `plan` may read many rows, and a part of its filter is false whatever the row.
/// An error is left to the first row that evaluates that part.
pub(super) fn rejects_all_rows(plan: &TableScan, context: &ExecContext<'_>) -> bool {
    let parts = match &plan.filter {
        _ if plan.access.is_lookup() => return false,
        Some(Expr::And(parts)) => &parts[..],
        filter => filter.as_slice(),
    };
    let is_fixed =
        |part: &&Expr| part.is_row_independent() && !part.is_volatile() && !part.calls_user_code();
    let mut results =
        parts.iter().filter(is_fixed).map(|part| part.eval_condition(&NoRow, &context.eval));
    matches!(results.find(|holds| !matches!(holds, Ok(true))), Some(Ok(_)))
}

/// Returns the scan of the inverted `index` for `conditions`, or a scan of the table if their
/// values let the index exclude no row. Also returns the conditions that hold for all rows of that
/// scan. Returns `None` if no row can match.
pub(super) fn search<'e>(
    table: &TableDef,
    index: &IndexDef,
    conditions: &'e [Expr],
    buckets: &Buckets,
    context: &ExecContext<'_>,
) -> SqlResult<Option<(PrefixedRange, Vec<&'e Expr>)>> {
    let bucket = match buckets {
        Buckets::One(values) => match bucket_of(table, values, context)? {
            None => return Ok(None),
            bucket => bucket,
        },
        _ => None,
    };
    let operand = |expr: &Expr, column: InvertedColumn| {
        let value = value(expr, context)?;
        Ok(match column.class {
            OperatorClass::Scalar => match coerce_key(value, column.ty) {
                KeyCoercion::Exact(value) => value,
                _ => Datum::Null,
            },
            _ => value,
        })
    };
    let searchable = Searchable::new(table, index, context.eval.session.current_style());
    let query = searchable.search_all(conditions).map(|search| search.query(&operand));
    let query = query.transpose()?.flatten();
    let source = ScanSource::new(query.as_ref().map(|_| index.id), bucket);
    let (mut start, mut decided) = (Writer::new(), Vec::new());
    if let Some(query) = query {
        // Testing a stored value is cheap, but a row that is older than the index would compute it.
        let is_computed = |at: usize| table.is_expression(at as ColumnIndex);
        for condition in conditions.iter().filter(|of| of.columns().any(is_computed)) {
            if let Some(search) = searchable.search(condition)
                && search.is_decided_by(&query, &operand)?
            {
                decided.push(condition);
            }
        }
        TermSearch { query, is_exact: !decided.is_empty() }.write(&mut start);
    }
    let range = KeyRange { start: start.into_vec(), end: None };
    Ok(Some((PrefixedRange { source, prefix: Vec::new(), range }, decided)))
}

/// Returns `filter` without the conjuncts in `decided`, or `None` if there are none.
pub(super) fn without(filter: &Expr, decided: &[&Expr]) -> Option<Box<Expr>> {
    let conjuncts = match filter {
        Expr::And(conjuncts) => &conjuncts[..],
        filter => std::slice::from_ref(filter),
    };
    let rest = conjuncts.iter().filter(|conjunct| !decided.contains(conjunct));
    (!decided.is_empty()).then(|| Box::new(Expr::and(rest.cloned())))
}

fn value(expr: &Expr, context: &ExecContext<'_>) -> SqlResult<Datum> {
    expr.eval(&NoRow, &context.eval)
}

/// Evaluates the expressions in `keys` to the primary key values to look up in `table`, with one
/// list of column values per key. An array in place of a scalar column expands to one key per
/// element.
fn key_values(
    table: &TableDef,
    keys: &[Vec<Expr>],
    context: &ExecContext<'_>,
) -> SqlResult<Vec<Vec<Datum>>> {
    let mut all = Vec::with_capacity(keys.len());
    for key in keys {
        let mut found = vec![Vec::with_capacity(key.len())];
        for (expr, column) in key.iter().zip(&table.primary_key) {
            let ty = table.columns[usize::from(*column)].ty;
            let mut values = Vec::new();
            add_candidate_values(expr, ty, context, &mut values)?;
            if let ([key], [_]) = (&mut found[..], &values[..]) {
                key.append(&mut values);
                continue;
            }
            let with = |key: Vec<Datum>| {
                let with = |value: &Datum| key.iter().chain([value]).cloned().collect();
                values.iter().map(with).collect::<Vec<Vec<Datum>>>()
            };
            found = found.into_iter().flat_map(with).collect();
        }
        all.append(&mut found);
    }
    Ok(all)
}

/// Returns the buckets and encoded keys of an `Access::Get`, sorted and deduplicated. Keys that
/// cannot match any row are omitted.
pub(super) fn point_keys(
    table: &TableDef,
    keys: &[Vec<Expr>],
    context: &ExecContext<'_>,
) -> SqlResult<Vec<(BucketId, Vec<u8>)>> {
    let mut found = Vec::with_capacity(keys.len());
    for values in key_values(table, keys, context)? {
        found.push(locate_key(table, &values)?);
    }
    found.sort_unstable();
    found.dedup();
    Ok(found)
}

/// Like [`point_keys`], for one `key` without arrays.
pub fn scalar_key(
    table: &TableDef,
    key: &[Expr],
    context: &ExecContext<'_>,
) -> SqlResult<Option<(BucketId, Vec<u8>)>> {
    let exact = |expr: &Expr, column: &ColumnIndex| -> SqlResult<Option<Datum>> {
        let ty = table.columns[usize::from(*column)].ty;
        let KeyCoercion::Exact(value) = coerce_key(value(expr, context)?, ty) else {
            return Ok(None);
        };
        Ok(Some(value))
    };
    if let ([expr], [column]) = (key, &table.primary_key[..]) {
        return exact(expr, column)?.map(|value| locate_key(table, &[value])).transpose();
    }
    let mut values = Vec::with_capacity(key.len());
    for (expr, column) in key.iter().zip(&table.primary_key) {
        values.extend(exact(expr, column)?);
    }
    (values.len() == key.len()).then(|| locate_key(table, &values)).transpose()
}

/// Returns the bucket and the encoding of the primary key whose columns have `values`.
#[inline(always)]
fn locate_key(table: &TableDef, values: &[Datum]) -> SqlResult<(BucketId, Vec<u8>)> {
    let of = |column: ColumnIndex| {
        let at = table.primary_key.iter().position(|key| *key == column);
        &values[at.expect("the primary key contains the distribution columns")]
    };
    let mut bytes = Vec::with_capacity(16 * values.len());
    for (value, column) in values.iter().zip(&table.primary_key) {
        let ty = table.columns[usize::from(*column)].ty;
        memcomparable::encode(ty, value, KeyOrder::ASCENDING, &mut bytes)?;
    }
    Ok((key_encoding::bucket(table, of)?, bytes))
}
