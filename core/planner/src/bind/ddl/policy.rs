//! `CREATE`, `ALTER` and `DROP POLICY`.

use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::{DdlRequest, ObjectName, PolicyChange, PolicyClauses};
use basalt_parser::{PolicyAction, PolicyStmt, RoleName, parse_expression};
use basalt_plan::Ddl;
use basalt_plan::catalog::Relation;
use basalt_types::policy::{PUBLIC, PolicyCommand, PolicyCondition};
use basalt_types::schema::{RelationKind, TableRef};
use basalt_types::stored_tree::StoredTree;

use super::DdlBinder;
use crate::bind::dml::without_position;
use crate::bind::expr::object_literals::StoredAs;
use crate::bind::row_security::policy_scope;

impl DdlBinder<'_, '_> {
    pub(super) fn policy_statement(&mut self, stmt: &PolicyStmt) -> SqlResult<Ddl> {
        let PolicyStmt { name, table, action } = stmt;
        if *action == (PolicyAction::Drop { if_exists: true })
            && self.find_relation(table).is_none()
        {
            let notice = format!("relation \"{}\" does not exist, skipping", table.display());
            return Ok(Ddl::skipped("DROP POLICY", notice));
        }
        let table = self.relation_to_alter(table)?;
        if table.kind != RelationKind::Table {
            let message = format!("\"{}\" is not a table", table.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        let (tag, change) = match action {
            PolicyAction::Create { command, is_permissive, clauses } => {
                check_clauses(
                    *command,
                    clauses,
                    "WITH CHECK cannot be applied to SELECT or DELETE",
                )?;
                let (command, is_permissive) = (*command, *is_permissive);
                let clauses = self.policy_clauses(&table, clauses)?;
                ("CREATE POLICY", PolicyChange::Create { command, is_permissive, clauses })
            }
            PolicyAction::Alter(clauses) => {
                if let Some(old) = table.security.policies.iter().find(|old| old.name == *name) {
                    let misplaced_check = "only USING expression allowed for SELECT, DELETE";
                    check_clauses(old.command, clauses, misplaced_check)?;
                }
                ("ALTER POLICY", PolicyChange::Alter(self.policy_clauses(&table, clauses)?))
            }
            PolicyAction::Rename(to) => ("ALTER POLICY", PolicyChange::Rename(to.clone())),
            PolicyAction::Drop { if_exists } => {
                ("DROP POLICY", PolicyChange::Drop { if_exists: *if_exists })
            }
        };
        let table = ObjectName { schema: table.schema.clone(), name: table.name.clone() };
        Ok(Ddl::new(tag, DdlRequest::Policy { table, name: name.clone(), change }))
    }

    fn policy_clauses(
        &mut self,
        table: &TableRef,
        clauses: &basalt_parser::PolicyClauses,
    ) -> SqlResult<PolicyClauses> {
        let role = |role: &RoleName| match role {
            RoleName::Named(name) if name == "public" => Ok(PUBLIC),
            role => self.role(role),
        };
        let roles = clauses.roles.iter().flatten().map(role).collect::<SqlResult<_>>()?;
        let mut bind = |range: &Option<Range<usize>>| {
            range.clone().map(|range| self.stored_policy_condition(table, range)).transpose()
        };
        let (using, with_check) = (bind(&clauses.using)?, bind(&clauses.with_check)?);
        let sources =
            using.iter().chain(&with_check).flat_map(|condition| condition.tree.objects());
        let relations = sources.filter_map(|id| self.context.catalog.table(id));
        let versions = relations.chain([table.clone()]).map(|of| (of.id, of.version)).collect();
        Ok(PolicyClauses { roles, using, with_check, versions })
    }

    /// Checks the condition at the byte `range` of the statement, and returns it as it is stored.
    fn stored_policy_condition(
        &mut self,
        table: &TableRef,
        range: Range<usize>,
    ) -> SqlResult<PolicyCondition> {
        let expr = parse_expression(self.source.part(range).trim()).map_err(without_position)?;
        let mut binder = self.resolver();
        let tree = DdlBinder(&mut binder).resolve_policy(table, expr)?;
        if !binder.param_types()?.is_empty() {
            return Err(SqlError::new(SqlState::UndefinedParameter, "there is no parameter $1"));
        }
        self.adopt_requirements(&mut binder);
        binder.check_object_literals(StoredAs::Tree)?;
        let reads_relations =
            binder.access.relations.direct_reads.iter().any(|id| *id >= TableId::FIRST_USER);
        Ok(PolicyCondition { tree, reads_relations })
    }

    /// Resolves the `condition` of a policy as a filter on the rows of `table`.
    pub(in crate::bind) fn resolve_policy(
        &mut self,
        table: &TableRef,
        condition: basalt_ast::Expr,
    ) -> SqlResult<StoredTree> {
        let tree = self.resolve_expr(condition, &mut |binder, condition| {
            let (scan, _) = binder.scan(Relation::Table(table.clone()), None)?;
            binder.filter(scan, &policy_scope(table)?, condition, "POLICY")?;
            binder.record_indirect_dependencies();
            Ok(())
        });
        tree.map_err(|error| {
            let message =
                error.message.replace("allowed in POLICY", "allowed in policy expressions");
            SqlError { message, ..error }
        })
    }
}

/// Checks that a policy for `command` can have `clauses`. `misplaced_check` is the message for a
/// `WITH CHECK` clause that no row would reach.
fn check_clauses(
    command: PolicyCommand,
    clauses: &basalt_parser::PolicyClauses,
    misplaced_check: &str,
) -> SqlResult<()> {
    let message = match command {
        PolicyCommand::Select | PolicyCommand::Delete if clauses.with_check.is_some() => {
            misplaced_check
        }
        PolicyCommand::Insert if clauses.using.is_some() => {
            "only WITH CHECK expression allowed for INSERT"
        }
        _ => return Ok(()),
    };
    Err(SqlError::new(SqlState::SyntaxError, message))
}
