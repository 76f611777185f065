//! `ALTER TABLE … DISTRIBUTED`: changes the distribution of an existing table.

use basalt_base::SqlResult;
use basalt_types::schema::{ColumnIndex, Distribution, TableDef, default_distribution_key};

use super::resolve::{check_global, check_index_count, check_key, check_positions};
use super::table_builder::TableBuilder;
use super::{DistributionRequest, Resolver};

impl Resolver<'_> {
    /// Gives the table in `builder` the distribution `request`. Its rows are rewritten if any of
    /// them may move.
    ///
    /// # Errors
    /// `42704` for an unknown tier, or for a column whose type has no sort order.
    pub(super) fn set_distribution(
        &self,
        builder: &mut TableBuilder,
        request: &DistributionRequest,
    ) -> SqlResult<()> {
        let table = &mut builder.table;
        let before = (table.primary_key.clone(), table.distribution.clone());
        table.distribution = match request {
            DistributionRequest::Global => {
                check_global(table.unlogged)?;
                include_in_hidden_key(table, &[])?;
                Distribution::Global
            }
            DistributionRequest::Sharded { columns, tier } => {
                check_positions(columns, &table.columns)?;
                include_in_hidden_key(table, columns)?;
                let tier = self.placement(columns, tier.as_deref())?;
                let columns = match columns.is_empty() {
                    true => default_distribution_key(&table.primary_key, &table.columns),
                    false => columns.clone(),
                };
                Distribution::Sharded { columns, tier }
            }
        };
        table.has_default_distribution_key = request.has_default_key();
        builder.has_new_key |= table.primary_key != before.0 || table.distribution != before.1;
        Ok(())
    }
}

/// Gives `table` its [stored key](basalt_types::stored_key). Fails if that key or its index exceeds
/// a limit, or if a distribution column has no sort order.
pub(super) fn complete_stored_key(table: &mut TableDef) -> SqlResult<()> {
    table.extend_stored_key();
    if table.key_index().is_none() {
        return Ok(());
    }
    check_key(&table.primary_key, &table.columns)?;
    check_index_count(table)
}

/// Keys a table that declares no primary key by the distribution `columns` and its hidden column.
fn include_in_hidden_key(table: &mut TableDef, columns: &[ColumnIndex]) -> SqlResult<()> {
    if table.has_primary_key() {
        return Ok(());
    }
    let hidden = table.primary_key.last().copied();
    table.primary_key = columns.iter().copied().chain(hidden).collect();
    for column in columns {
        table.columns[usize::from(*column)].nullable = false;
    }
    check_key(&table.primary_key, &table.columns)
}
