//! Changes of row-level security policies, and their dependencies on other objects.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{CatalogVersion, SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_types::policy::{PUBLIC, PolicyDef};
use basalt_types::schema::TableDef;

use super::comments::{Comment, PG_POLICY};
use super::policy_request::{PolicyChange, PolicyClauses};
use super::request::ObjectName;
use super::resolve::Resolver;
use super::table_builder::TableBuilder;
use super::{SchemaOp, check_name};
use crate::catalog::Access;

impl Resolver<'_> {
    /// Applies `change` to the policy `name` of the table `target`.
    pub(super) fn change_policy(
        &mut self,
        target: &ObjectName,
        name: &str,
        change: &PolicyChange,
    ) -> SqlResult<Option<SchemaOp>> {
        let mut table = TableDef::clone(self.table(&target.schema, &target.name)?);
        self.catalog.check(self.requester, Access::OwnTable(&table))?;
        let found = position(&table, name);
        match change {
            PolicyChange::Create { .. } if found.is_ok() => return Err(duplicate(&table, name)),
            PolicyChange::Create { command, is_permissive, clauses } => {
                check_name(name)?;
                table.security.policies.push(PolicyDef {
                    oid: self.allocate_oid(),
                    name: name.to_owned(),
                    command: *command,
                    is_permissive: *is_permissive,
                    roles: vec![PUBLIC],
                    using: None,
                    with_check: None,
                });
                let at = table.security.policies.len() - 1;
                self.set_policy_clauses(&mut table, at, clauses)?;
            }
            PolicyChange::Alter(clauses) => self.set_policy_clauses(&mut table, found?, clauses)?,
            PolicyChange::Rename(to) if position(&table, to).is_ok() => {
                return Err(duplicate(&table, to));
            }
            PolicyChange::Rename(to) => {
                check_name(to)?;
                table.security.policies[found?].name.clone_from(to);
            }
            PolicyChange::Drop { if_exists: true } if found.is_err() => {
                let reason =
                    format!("policy \"{name}\" for relation \"{}\" does not exist", table.name);
                self.skip(SqlState::SuccessfulCompletion, reason);
                return Ok(None);
            }
            PolicyChange::Drop { .. } => drop(table.security.policies.remove(found?)),
            PolicyChange::Comment(text) => {
                let oid = table.security.policies[found?].oid;
                let text = text.clone().filter(|text| !text.is_empty());
                return Ok(Some(SchemaOp::PutComment(Comment { class: PG_POLICY, oid, text })));
            }
        }
        table.security.policies.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Some(SchemaOp::AlterTable(Arc::new(table))))
    }

    fn set_policy_clauses(
        &mut self,
        table: &mut TableDef,
        at: usize,
        clauses: &PolicyClauses,
    ) -> SqlResult<()> {
        let is_current = |(id, version): &(TableId, CatalogVersion)| {
            self.catalog.tables.get(*id).is_some_and(|bound| bound.version == *version)
        };
        if !clauses.versions.iter().all(is_current) {
            return Err(SqlError::table_changed().with_table(&table.schema, &table.name));
        }
        let policy = &mut table.security.policies[at];
        match &clauses.roles[..] {
            [] => {}
            roles if roles.contains(&PUBLIC) => {
                let message = "ignoring specified roles other than PUBLIC";
                let warning = SqlError::new(SqlState::Warning, message)
                    .with_hint("All roles are members of the PUBLIC role.");
                self.notices.extend((roles.len() > 1).then_some(warning));
                policy.roles = vec![PUBLIC];
            }
            roles => {
                roles.iter().try_for_each(|role| self.check_owner(*role))?;
                policy.roles = roles.to_vec();
            }
        }
        policy.using = clauses.using.clone().or(policy.using.take());
        policy.with_check = clauses.with_check.clone().or(policy.with_check.take());
        Ok(())
    }

    /// Drops the policies that read one of the `views` that a `DROP COLUMN … CASCADE` drops.
    pub(super) fn drop_policies_of_views(&self, builder: &mut TableBuilder, views: &[SchemaOp]) {
        let views: BTreeSet<TableId> = views.iter().filter_map(SchemaOp::relation).collect();
        let reads_view = |policy: &PolicyDef| policy.sources().any(|id| views.contains(&id));
        for table in self.catalog.tables.referrers(views.iter().map(|id| id.0)) {
            if table.security.policies.iter().any(reads_view) {
                self.edit_policies(builder, table.id, |all| all.retain(|of| !reads_view(of)));
            }
        }
    }

    /// Extends `ops`, the changes of a `DROP OWNED`, to remove `roles` from the policies of the
    /// remaining tables. A policy that has no other role is dropped.
    pub(super) fn remove_roles_from_policies(&self, roles: &[UserId], ops: &mut Vec<SchemaOp>) {
        let names_role = |policy: &PolicyDef| policy.roles.iter().any(|role| roles.contains(role));
        for table in self.catalog.tables.iter() {
            if !table.security.policies.iter().any(names_role) {
                continue;
            }
            let at = ops.iter().position(|op| op.relation() == Some(table.id)).unwrap_or(ops.len());
            ops.extend((at == ops.len()).then(|| SchemaOp::AlterTable(table.clone())));
            if let SchemaOp::AlterTable(table) = &mut ops[at] {
                Arc::make_mut(table).security.policies.retain_mut(|policy| {
                    policy.roles.retain(|role| !roles.contains(role));
                    !policy.roles.is_empty()
                });
            }
        }
    }

    /// Applies `edit` to the policies of the table `id`, which may be the one in `builder`.
    pub(super) fn edit_policies(
        &self,
        builder: &mut TableBuilder,
        id: TableId,
        edit: impl FnOnce(&mut Vec<PolicyDef>),
    ) {
        if id == builder.table.id {
            return edit(&mut builder.table.security.policies);
        }
        let committed = || self.catalog.tables.get(id).map(|table| &**table);
        let mut table = builder.related_table(id).or_else(committed).cloned();
        if let Some(table) = &mut table {
            edit(&mut table.security.policies);
        }
        builder.alter_related_table(table);
    }
}

fn position(table: &TableDef, name: &str) -> SqlResult<usize> {
    table.security.policies.iter().position(|policy| policy.name == name).ok_or_else(|| {
        let message = format!("policy \"{name}\" for table \"{}\" does not exist", table.name);
        SqlError::new(SqlState::UndefinedObject, message)
    })
}

fn duplicate(table: &TableDef, name: &str) -> SqlError {
    let message = format!("policy \"{name}\" for table \"{}\" already exists", table.name);
    SqlError::new(SqlState::DuplicateObject, message)
}
