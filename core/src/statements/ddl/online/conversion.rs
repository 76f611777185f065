//! The conversion of the rows of a table, in a form that can be repeated.
//!
//! After a write, an online change must find what it has derived from the old version of the row.
//! It converts that version again. Some values would then come out differently: those of a
//! sequence, of `gen_random_uuid()`, or of a function that reads another table. The change keeps
//! them in a *memo*, which is private storage with the key and the distribution of the old table:
//!
//! ```text
//!   ALTER TABLE t DROP CONSTRAINT t_pkey, ADD id serial PRIMARY KEY
//!
//!   t   ('a', 10)       memo   'a' → 1       copy   1 → ('a', 10, 1)
//! ```
//! The memo is filled and kept current like any other copy, and ends with the draft.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::BackfillSpec;
use basalt_exec::key_encoding::{bucket, encode_primary_key};
use basalt_exec::write::table_rewrite::TableRewrite;
use basalt_expr::function::Body;
use basalt_expr::{Expr, Volatility};
use basalt_plan::layout_of;
use basalt_session::{Call, SessionContext};
use basalt_types::function_def::FunctionVolatility;
use basalt_types::schema::{ColumnDef, ColumnIndex, TableDef, TableRef};
use basalt_types::write_block::{BlockBuilder, WriteBlock};
use basalt_types::{Datum, RowLayout, RowRef};
use bytes::Bytes;

use super::source::Change;
use crate::services::wait;
use crate::statements::ddl::backfill;
use crate::statements::ddl::draft_steps::{reserve, wait_deadline};
use crate::statements::ddl::validation::read_separately_as_of;
use crate::transactions::txn::locks::table_owners::Owners;

/// The conversion or validation of the rows of one table.
pub struct Conversion {
    pub rewrite: TableRewrite,
    /// The same conversion without its constraints, which takes the varying values from the memo.
    replay: TableRewrite,
    memo: Option<Memo>,
    /// Whether the existing rows must be converted in the order of their keys, because they are
    /// numbered.
    pub is_ordered: bool,
}

impl Conversion {
    /// Plans the conversion of `spec`, which is the part of `change` that alters the table `old`.
    pub async fn plan(
        owners: Owners<'_>,
        call: &Call<'_>,
        change: Change<'_>,
        old: &TableRef,
        spec: &BackfillSpec,
    ) -> SqlResult<Conversion> {
        let mut into = TableDef { id: spec.copy.unwrap_or(old.id), ..TableDef::clone(&spec.table) };
        let rewrite = backfill::plan_rewrite(old, Arc::new(into.clone()), spec, change.ops)?;
        let mut values = backfill::new_values(spec)?;
        let is_ordered = !spec.sequences.is_empty()
            || values.iter().any(|value| may_use_sequence(change.catalog, value));
        // A rewrite derives a new hidden key from the old key.
        let is_varying = |at: &usize| {
            spec.sequences.iter().any(|(column, _)| usize::from(*column) == *at)
                || !into.columns[*at].hidden && may_vary(&values[*at], &rewrite)
        };
        let varying = Vec::from_iter((0..values.len()).filter(is_varying));
        for (position, at) in varying.iter().enumerate() {
            values[*at] = Expr::column(old.columns.len() + position, into.columns[*at].ty);
        }
        let mut memo = None;
        if !varying.is_empty() {
            memo = Some(Memo::new(allocate_storage(owners, call).await?, old, &into, varying));
        }
        into.constraints.checks.clear();
        for column in &mut into.columns {
            column.domain = None;
        }
        let from = memo.as_ref().map_or(old, |memo| &memo.table);
        let replay = TableRewrite::new(from, Arc::new(into), values, &spec.converted)?;
        Ok(Conversion { rewrite, replay, memo, is_ordered })
    }

    /// Returns the definition of the memo, or `None` if no value varies.
    pub fn memo(&self) -> Option<&TableRef> {
        self.memo.as_ref().map(|memo| &memo.table)
    }

    /// Converts the encoded `rows`. Returns the new rows and then those of the memo, if there is
    /// one, or nothing if the rows are only validated. `memo_rows` is `None` for rows that are
    /// converted for the first time.
    ///
    /// # Errors
    /// The first error that a row causes.
    pub async fn convert(
        &mut self,
        owners: Owners<'_>,
        call: &Call<'_>,
        time: i64,
        rows: &[Bytes],
        memo_rows: Option<&[Bytes]>,
    ) -> SqlResult<Vec<WriteBlock>> {
        let only_validates = self.rewrite.only_validates();
        wait::next_turn(owners.instance).await;
        let converted = match (memo_rows, &self.memo) {
            (None, _) => convert_page(owners, call, time, &mut self.rewrite, rows).await?,
            _ if only_validates => WriteBlock::default(),
            (Some(_), None) => convert_page(owners, call, time, &mut self.replay, rows).await?,
            (Some(memo_rows), Some(memo)) => {
                basalt_runtime::sometimes!("schema: an online change recalls a volatile value");
                let joined = memo.join(rows, memo_rows)?;
                convert_page(owners, call, time, &mut self.replay, &joined).await?
            }
        };
        if only_validates {
            return Ok(Vec::new());
        }
        let entries = self.memo.as_ref().map(|memo| memo.entries(rows, &converted)).transpose()?;
        Ok([converted].into_iter().chain(entries).collect())
    }
}

/// Returns whether `value` may differ between two evaluations for one row by `rewrite`.
fn may_vary(value: &Expr, rewrite: &TableRewrite) -> bool {
    // With user code, each page has a transaction of its own, so stable functions vary too.
    value.has_call(|function| {
        matches!(function.body, Body::User(_))
            || function.volatility == Volatility::Volatile
            || function.volatility != Volatility::Immutable && rewrite.calls_user_code()
    })
}

/// Returns whether evaluating `value` may advance a sequence.
fn may_use_sequence(catalog: &Catalog, value: &Expr) -> bool {
    value.has_side_effects()
        || value.has_call(|function| {
            let def = catalog.functions.by_oid(function.oid);
            matches!(function.body, Body::User(_))
                && def.is_none_or(|def| def.volatility == FunctionVolatility::Volatile)
        })
}

/// Returns a new ID for private storage of the draft.
async fn allocate_storage(owners: Owners<'_>, call: &Call<'_>) -> SqlResult<TableId> {
    loop {
        if let Some(id) = owners.with_draft(|draft, _| draft.allocate_storage())? {
            return Ok(id);
        }
        reserve(owners, call.context.database, 1, wait_deadline(owners.instance, call)).await?;
    }
}

/// Like [`backfill::convert_page`], but runs user code in a separate transaction. Its queries must
/// see the committed tables instead of the incomplete copies, and a later write to the rows that
/// they have read must not fail the change.
async fn convert_page(
    owners: Owners<'_>,
    call: &Call<'_>,
    time: i64,
    rewrite: &mut TableRewrite,
    rows: &[Bytes],
) -> SqlResult<WriteBlock> {
    let instance = owners.instance;
    if !rewrite.calls_user_code() {
        return backfill::convert_page(instance, call, time, rewrite, rows).await;
    }
    Box::pin(read_separately_as_of(instance, owners.transaction.began(), async |transaction| {
        transaction.enter_statement(true);
        let context =
            &SessionContext { transaction: Some(transaction.clone()), ..call.context.clone() };
        backfill::convert_page(instance, &Call { context, ..*call }, time, rewrite, rows).await
    }))
    .await
}

/// The values that a conversion cannot reproduce, under the keys of the old rows.
struct Memo {
    /// The columns of the old table, of which only the key is stored, and then the varying ones.
    table: TableRef,
    /// The positions of the varying columns in the new table.
    varying: Vec<usize>,
    layout: Arc<RowLayout>,
    old_layout: Arc<RowLayout>,
    new_layout: Arc<RowLayout>,
}

impl Memo {
    fn new(id: TableId, old: &TableDef, new: &TableDef, varying: Vec<usize>) -> Memo {
        let kept = old.columns.iter().map(|def| ColumnDef { nullable: true, ..def.clone() });
        let added = varying.iter().map(|at| &new.columns[*at]);
        let added = added.map(|def| ColumnDef::plain("", def.ty, def.typmod));
        let mut table = Arc::new(TableDef {
            primary_key: old.primary_key.clone(),
            distribution: old.distribution.clone(),
            engine: old.engine,
            version: new.version,
            ..TableDef::internal(id, old.name.clone(), kept.chain(added).collect())
        });
        TableDef::pin_types(&mut table);
        let (layout, old_layout, new_layout) = (layout_of(&table), layout_of(old), layout_of(new));
        Memo { table, varying, layout, old_layout, new_layout }
    }

    /// Returns the rows of the memo for the encoded old `rows`, which have been `converted`.
    fn entries(&self, rows: &[Bytes], converted: &WriteBlock) -> SqlResult<WriteBlock> {
        assert_eq!(rows.len(), converted.len(), "a conversion has changed the number of rows");
        let (table, mut entries) = (&*self.table, BlockBuilder::default());
        let mut values = vec![Datum::Null; table.columns.len()];
        let (mut key, mut encoded) = (Vec::new(), Vec::new());
        for (row, write) in rows.iter().zip(converted.iter()) {
            let old = RowRef::new(&self.old_layout, row)?;
            let new = RowRef::new(&self.new_layout, write.row.unwrap_or_default())?;
            for at in table.primary_key.iter().map(|column| usize::from(*column)) {
                values[at] = old.datum(at)?;
            }
            for (value, at) in values[old.len()..].iter_mut().zip(&self.varying) {
                *value = new.datum(*at)?;
            }
            let value = |column: ColumnIndex| &values[usize::from(column)];
            key.clear();
            encoded.clear();
            encode_primary_key(table, value, &mut key)?;
            self.layout.encode(&values, &mut encoded)?;
            entries.push(table.id, bucket(table, value)?, &key, Some(&encoded));
        }
        Ok(entries.finish())
    }

    /// Returns each of the encoded old `rows` with the varying values of its row in `memo_rows`.
    fn join(&self, rows: &[Bytes], memo_rows: &[Bytes]) -> SqlResult<Vec<Bytes>> {
        if rows.len() != memo_rows.len() {
            return Err(SqlError::internal("the memo of a conversion does not match its table"));
        }
        let mut joined = Vec::with_capacity(rows.len());
        for (row, memo_row) in rows.iter().zip(memo_rows) {
            let mut values = RowRef::new(&self.old_layout, row)?.datums()?;
            let memo_row = RowRef::new(&self.layout, memo_row)?;
            for at in values.len()..memo_row.len() {
                values.push(memo_row.datum(at)?);
            }
            let mut encoded = Vec::new();
            self.layout.encode(&values, &mut encoded)?;
            joined.push(Bytes::from(encoded));
        }
        Ok(joined)
    }
}
