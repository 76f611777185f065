//! `ALTER TABLE … DISTRIBUTED`: changes the distribution of an existing table.

use basalt_base::SqlResult;
use basalt_types::schema::{ColumnIndex, Distribution, TableDef, default_distribution_key};

use super::resolve::{check_global, check_key, check_positions, missing_distribution_column};
use super::table_builder::TableBuilder;
use super::{DistributionRequest, Resolver};

impl Resolver<'_> {
    /// Gives the table in `builder` the distribution `request`. Its rows are rewritten if any of them
    /// may move.
    ///
    /// # Errors
    /// `42P16` if the primary key lacks a distribution column.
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
                include_in_primary_key(table, &[])?;
                Distribution::Global
            }
            DistributionRequest::Sharded { columns, tier } => {
                check_positions(columns, &table.columns)?;
                include_in_primary_key(table, columns)?;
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

/// Checks that a declared primary key has all of the distribution `columns`. A table without one is
/// keyed by those columns and its hidden column instead.
fn include_in_primary_key(table: &mut TableDef, columns: &[ColumnIndex]) -> SqlResult<()> {
    if table.has_primary_key() {
        let missing = columns.iter().find(|column| !table.primary_key.contains(column));
        let name = missing.map(|column| &table.columns[usize::from(*column)].name);
        return name.map_or(Ok(()), |name| Err(missing_distribution_column(&table.name, name)));
    }
    let hidden = table.primary_key.last().copied();
    table.primary_key = columns.iter().copied().chain(hidden).collect();
    for column in columns {
        table.columns[usize::from(*column)].nullable = false;
    }
    check_key(&table.primary_key, &table.columns)
}
