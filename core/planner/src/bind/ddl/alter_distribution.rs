//! Binding of the forms of `ALTER TABLE` that change a table's distribution.
//!
//! The parts of the distribution that a statement does not mention stay as they are, as other
//! storage parameters do in PostgreSQL.

use basalt_ast::QualifiedName;
use basalt_base::SqlResult;
use basalt_catalog::ddl::{DdlRequest, DistributionRequest, TableAlteration};
use basalt_parser::{DistributedClause, DistributionChange};
use basalt_plan::Ddl;
use basalt_types::schema::{Distribution, TableDef};

use super::alter::alter_request;
use super::{DdlBinder, storage_parameters};
use crate::bind::table_draft::table_draft;

impl DdlBinder<'_, '_> {
    pub(super) fn alter_distribution(
        &mut self,
        name: &QualifiedName,
        if_exists: bool,
        change: &DistributionChange,
    ) -> SqlResult<Ddl> {
        let tag = "ALTER TABLE";
        if if_exists && self.find_relation(name).is_none() {
            let notice = format!("relation \"{}\" does not exist, skipping", name.name);
            return Ok(Ddl::skipped(tag, notice));
        }
        let table = self.relation_to_alter(name)?;
        let (set, removed): (&[_], &[_]) = match change {
            DistributionChange::Clause(_) => (&[], &[]),
            DistributionChange::Set(set) => (set, &[]),
            DistributionChange::Reset(names) => (&[], names),
        };
        let options = self.parameter_alterations(&table, &table_draft(&table), set, removed)?;
        let distribution = match change {
            DistributionChange::Clause(clause) => self.clause_request(&table, clause)?,
            DistributionChange::Set(options) => {
                match storage_parameters::distribution(options)? {
                    Some(clause) => self.clause_request(&table, &clause)?,
                    // Only `distributed_globally = false` selects no distribution.
                    None => reset(current(&table), "distributed_globally"),
                }
            }
            DistributionChange::Reset(names) => {
                names.iter().fold(current(&table), |request, name| reset(request, name))
            }
        };
        let alterations =
            [TableAlteration::SetDistribution(distribution)].into_iter().chain(options);
        let mut request = alter_request(&table, if_exists, alterations.collect());
        request.expected_version = Some(table.version);
        Ok(Ddl::new(tag, DdlRequest::AlterTable(request)))
    }

    /// Returns the distribution of `table` after applying `clause` to it.
    fn clause_request(
        &self,
        table: &TableDef,
        clause: &DistributedClause,
    ) -> SqlResult<DistributionRequest> {
        let mut request = self.distribution_request(clause, &table.columns)?;
        if let DistributionRequest::Sharded { columns, tier } = &mut request
            && let DistributionRequest::Sharded { columns: old_columns, tier: old_tier } =
                current(table)
        {
            if columns.is_empty() {
                *columns = old_columns;
            }
            *tier = tier.take().or(old_tier);
        }
        Ok(request)
    }
}

/// Returns the request that would reproduce the distribution of `table`.
fn current(table: &TableDef) -> DistributionRequest {
    match &table.distribution {
        Distribution::Global => DistributionRequest::Global,
        Distribution::Sharded { tier, .. } => DistributionRequest::Sharded {
            columns: table.declared_distribution_key().to_vec(),
            tier: (!tier.is_home).then(|| tier.name.clone()),
        },
    }
}

/// Returns `request` with the storage parameter `name` set to its default.
fn reset(request: DistributionRequest, name: &str) -> DistributionRequest {
    use DistributionRequest::{Global, Sharded};
    match (name, request) {
        ("distributed_globally", Global) => Sharded { columns: Vec::new(), tier: None },
        ("distributed_by", Sharded { tier, .. }) => Sharded { columns: Vec::new(), tier },
        ("tier", Sharded { columns, .. }) => Sharded { columns, tier: None },
        (_, unchanged) => unchanged,
    }
}
