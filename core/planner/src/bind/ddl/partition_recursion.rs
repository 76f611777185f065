//! Extends `ALTER TABLE` on a partitioned table to its partitions.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{
    AlterTableRequest, ConstraintRequest, PartitionAlterations, TableAlteration,
};
use basalt_types::schema::{ColumnIndex, TableDef, TableRef};

use super::DdlBinder;

impl DdlBinder<'_, '_> {
    /// Adds to `request`, an `ALTER TABLE` of `table`, the actions on the columns of its
    /// partitions. `bind` returns all of the statement's actions for a partition.
    ///
    /// # Errors
    /// `42P16` or `42809` for an action that `ONLY` cannot limit to the table.
    pub(super) fn recurse_alterations(
        &mut self,
        table: &TableRef,
        request: &mut AlterTableRequest,
        mut bind: impl FnMut(&mut Self, TableRef) -> SqlResult<Vec<TableAlteration>>,
    ) -> SqlResult<()> {
        if !table.is_partitioned() {
            return Ok(());
        }
        request.expected_version = Some(table.version);
        let partitions = self.descendants(table);
        for alteration in request.alterations.iter().filter(|_| !partitions.is_empty()) {
            check_recursion(alteration, table, &partitions, request.is_only)?;
        }
        if request.is_only || !request.alterations.iter().any(is_column_action) {
            return Ok(());
        }
        for partition in partitions {
            let mut alterations = bind(self, partition.clone())?;
            alterations.retain(is_column_action);
            let (table, version) = (partition.id, partition.version);
            request.partitions.push(PartitionAlterations { table, version, alterations });
        }
        Ok(())
    }
}

fn is_column_action(alteration: &TableAlteration) -> bool {
    matches!(
        alteration,
        TableAlteration::AddColumn(_)
            | TableAlteration::DropColumn { .. }
            | TableAlteration::RenameColumn { .. }
            | TableAlteration::SetType(_)
            | TableAlteration::SetDefault { .. }
            | TableAlteration::SetNotNull { .. }
            | TableAlteration::DropNotNull { .. }
            | TableAlteration::DropExpression { .. }
    )
}

/// Checks that `alteration` of `table` is possible for its `partitions`, or without them if
/// `is_only`.
fn check_recursion(
    alteration: &TableAlteration,
    table: &TableDef,
    partitions: &[TableRef],
    is_only: bool,
) -> SqlResult<()> {
    let is_nullable = |name: &str| {
        partitions
            .iter()
            .any(|of| of.columns.iter().any(|column| column.name == name && column.nullable))
    };
    let lacks_not_null = |columns: &[ColumnIndex]| {
        columns
            .iter()
            .filter_map(|at| table.columns.get(usize::from(*at)))
            .any(|of| is_nullable(&of.name))
    };
    let message = match alteration {
        TableAlteration::AddColumn(added) if added.column.identity.is_some() => {
            "cannot recursively add identity column to table that has child tables".to_owned()
        }
        TableAlteration::AddColumn(added) if added.sequence.is_some() => {
            return Err(SqlError::unsupported("adding a serial column to a table with partitions"));
        }
        _ if !is_only => return Ok(()),
        TableAlteration::AddColumn(_) => "column must be added to child tables too".to_owned(),
        TableAlteration::DropColumn { .. } => {
            "cannot drop column from only the partitioned table when partitions exist".to_owned()
        }
        TableAlteration::RenameColumn { from, .. } => {
            format!("inherited column \"{from}\" must be renamed in child tables too")
        }
        TableAlteration::SetType(new) => {
            format!(
                "type of inherited column \"{}\" must be changed in child tables too",
                new.column
            )
        }
        TableAlteration::DropExpression { .. } => {
            "ALTER TABLE / DROP EXPRESSION must be applied to child tables too".to_owned()
        }
        TableAlteration::DropNotNull { .. } | TableAlteration::DropConstraint { .. } => {
            "cannot remove constraint from only the partitioned table when partitions exist"
                .to_owned()
        }
        TableAlteration::SetNotNull { column } if !is_nullable(column) => return Ok(()),
        TableAlteration::AddConstraint(ConstraintRequest::PrimaryKey { columns, .. })
            if !lacks_not_null(columns) =>
        {
            return Ok(());
        }
        TableAlteration::SetNotNull { .. }
        | TableAlteration::AddConstraint(
            ConstraintRequest::PrimaryKey { .. } | ConstraintRequest::Check { .. },
        ) => "constraint must be added to child tables too".to_owned(),
        TableAlteration::AddConstraint(ConstraintRequest::ForeignKey { key, .. }) => {
            let message = format!(
                "cannot use ONLY for foreign key on partitioned table \"{}\" referencing relation \"{}\"",
                table.name, key.references.name
            );
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        _ => return Ok(()),
    };
    Err(SqlError::new(SqlState::InvalidTableDefinition, message))
}
