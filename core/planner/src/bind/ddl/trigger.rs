//! Binding of `CREATE`, `ALTER` and `DROP TRIGGER`.

use basalt_ast::{Ident, QualifiedName};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::access::Requirement;
use basalt_catalog::ddl::{DdlRequest, ObjectName, TableAlteration, TriggerChange};
use basalt_expr::Expr;
use basalt_parser::{CreateTriggerStmt, TriggerSelection, TriggerStmt, parse_expression};
use basalt_plan::Ddl;
use basalt_plan::catalog::Relation;
use basalt_types::schema::{RelationKind, TableDef, TableRef};
use basalt_types::stored_tree::{Dependency, StoredTree};
use basalt_types::trigger::TriggerCondition;
use basalt_types::trigger::{TriggerDef, TriggerEvent, TriggerFiring, TriggerTiming};

use super::DdlBinder;
use crate::bind::expr::object_literals::StoredAs;

/// The trigger function of PostgreSQL that is not implemented.
const UNSUPPORTED_FUNCTION: &str = "suppress_redundant_updates_trigger";

impl DdlBinder<'_, '_> {
    pub(super) fn trigger_statement(&mut self, stmt: &TriggerStmt) -> SqlResult<Ddl> {
        let (tag, table, change) = match stmt {
            TriggerStmt::Create(create) => {
                let table = self.trigger_table(&create.table)?;
                let def = self.trigger_definition(create, &table)?;
                let change = TriggerChange::Create {
                    def,
                    or_replace: create.or_replace,
                    version: table.version,
                };
                ("CREATE TRIGGER", table, change)
            }
            TriggerStmt::Drop { table, if_exists: true, .. }
                if self.find_relation(table).is_none() =>
            {
                let notice = format!("relation \"{}\" does not exist, skipping", table.display());
                return Ok(Ddl::skipped("DROP TRIGGER", notice));
            }
            TriggerStmt::Drop { name, table, if_exists } => {
                let change = TriggerChange::Drop { name: name.clone(), if_exists: *if_exists };
                ("DROP TRIGGER", self.trigger_table(table)?, change)
            }
            TriggerStmt::Rename { name, table, to } => {
                let change = TriggerChange::Rename { name: name.clone(), to: to.clone() };
                ("ALTER TRIGGER", self.trigger_table(table)?, change)
            }
        };
        let table = ObjectName { schema: table.schema.clone(), name: table.name.clone() };
        Ok(Ddl::new(tag, DdlRequest::Trigger { table, change }))
    }

    fn trigger_table(&mut self, name: &QualifiedName) -> SqlResult<TableRef> {
        match self.relation(name).map_err(crate::bind::dml::without_position)? {
            Relation::Table(table)
                if table.kind == RelationKind::Table || table.view().is_some() =>
            {
                Ok(table)
            }
            Relation::Table(table) => {
                let message = format!("relation \"{}\" cannot have triggers", table.name);
                Err(SqlError::new(SqlState::WrongObjectType, message))
            }
            catalog => self.writable_table(catalog),
        }
    }

    fn trigger_definition(
        &mut self,
        stmt: &CreateTriggerStmt,
        table: &TableRef,
    ) -> SqlResult<TriggerDef> {
        let mut def = stmt.def.clone();
        if stmt.or_replace && def.constraint.is_some() {
            return Err(SqlError::unsupported("CREATE OR REPLACE CONSTRAINT TRIGGER"));
        }
        check_kind(&def, table, stmt.condition.is_some())?;
        check_transition_tables(&def, table)?;
        if let Some(range) = &stmt.condition {
            let text = self.source.part(range.clone()).trim();
            let expr = parse_expression(text).map_err(crate::bind::dml::without_position)?;
            let mut binder = self.resolver();
            let tree = DdlBinder(&mut binder).resolve_when(table, expr)?;
            self.adopt_requirements(&mut binder);
            check_condition(&def, table, &self.stored_condition(table, &tree)?.0)?;
            binder.check_object_literals(StoredAs::Tree)?;
            def.condition = Some(TriggerCondition { tree });
        }
        for (at, name) in def.columns.iter().enumerate() {
            self.target_column(table, &Ident::new(name))?;
            if def.columns[..at].contains(name) {
                let message = format!("column \"{name}\" specified more than once");
                return Err(SqlError::new(SqlState::DuplicateColumn, message));
            }
        }
        let name = &stmt.function;
        let Some(function) =
            self.sql_functions(name).into_iter().find(|of| of.inputs().next().is_none())
        else {
            if name.name == UNSUPPORTED_FUNCTION {
                return Err(SqlError::unsupported(format_args!("function {}()", name.name)));
            }
            let message = format!("function {}() does not exist", name.display());
            return Err(SqlError::new(SqlState::UndefinedFunction, message));
        };
        if !function.is_trigger() {
            let message = format!("function {} must return type trigger", name.display());
            return Err(SqlError::new(SqlState::InvalidObjectDefinition, message));
        }
        self.require(Requirement::Execute(function.oid));
        Ok(TriggerDef { function: function.oid, ..def })
    }

    /// Resolves the `WHEN` condition of a trigger of `table`.
    pub(in crate::bind) fn resolve_when(
        &mut self,
        table: &TableRef,
        condition: basalt_ast::Expr,
    ) -> SqlResult<StoredTree> {
        self.resolve_expr(condition, &mut |binder, condition| {
            binder.trigger_condition(table, condition)?;
            if binder.has_whole_row {
                // A column of the table can later take the name `old` or `new`.
                binder.record_dependency(Dependency::Object(table.id));
            }
            Ok(())
        })
    }
}

/// Binds `ENABLE` or `DISABLE TRIGGER`.
pub(super) fn set_firing(triggers: TriggerSelection, firing: TriggerFiring) -> TableAlteration {
    match triggers {
        TriggerSelection::All => {
            TableAlteration::EnableAllTriggers(firing != TriggerFiring::Disabled)
        }
        TriggerSelection::User => TableAlteration::SetTriggerFiring { name: None, firing },
        TriggerSelection::Named(name) => {
            TableAlteration::SetTriggerFiring { name: Some(name), firing }
        }
    }
}

/// Checks that the timing, level and events of `def` fit each other and `table`.
fn check_kind(def: &TriggerDef, table: &TableDef, has_condition: bool) -> SqlResult<()> {
    let (is_instead, truncates) =
        (def.timing == TriggerTiming::InsteadOf, def.events.contains(&TriggerEvent::Truncate));
    let wrong_object = |kind, detail| {
        Err(SqlError::new(SqlState::WrongObjectType, format!("\"{}\" is a {kind}", table.name))
            .with_detail(detail))
    };
    let message = match table.view() {
        None if is_instead => {
            return wrong_object("table", "Tables cannot have INSTEAD OF triggers.");
        }
        Some(_) if def.is_per_row && !is_instead => {
            return wrong_object("view", "Views cannot have row-level BEFORE or AFTER triggers.");
        }
        Some(_) if truncates => {
            return wrong_object("view", "Views cannot have TRUNCATE triggers.");
        }
        _ if def.is_per_row && truncates => "TRUNCATE FOR EACH ROW triggers are not supported",
        _ if is_instead && !def.is_per_row => "INSTEAD OF triggers must be FOR EACH ROW",
        _ if is_instead && has_condition => "INSTEAD OF triggers cannot have WHEN conditions",
        _ if is_instead && !def.columns.is_empty() => {
            "INSTEAD OF triggers cannot have column lists"
        }
        _ => return Ok(()),
    };
    Err(SqlError::new(SqlState::FeatureNotSupported, message))
}

fn check_transition_tables(def: &TriggerDef, table: &TableDef) -> SqlResult<()> {
    use SqlState::{FeatureNotSupported, InvalidObjectDefinition};
    let (state, message) = match (&def.old_table, &def.new_table, def.events.as_slice()) {
        (None, None, _) => return Ok(()),
        _ if table.view().is_some() => {
            return Err(SqlError::new(
                SqlState::WrongObjectType,
                format!("\"{}\" is a view", table.name),
            )
            .with_detail("Triggers on views cannot have transition tables."));
        }
        _ if def.is_per_row && table.is_partitioned() => {
            return Err(SqlError::new(
                FeatureNotSupported,
                format!("\"{}\" is a partitioned table", table.name),
            )
            .with_detail(
                "ROW triggers with transition tables are not supported on partitioned tables.",
            ));
        }
        _ if def.is_per_row && table.is_partition() => (
            FeatureNotSupported,
            "ROW triggers with transition tables are not supported on partitions",
        ),
        _ if def.timing != TriggerTiming::After => (
            InvalidObjectDefinition,
            "transition table name can only be specified for an AFTER trigger",
        ),
        (.., [.., TriggerEvent::Truncate]) => {
            (FeatureNotSupported, "TRUNCATE triggers with transition tables are not supported")
        }
        (.., [_, _, ..]) => (
            FeatureNotSupported,
            "transition tables cannot be specified for triggers with more than one event",
        ),
        _ if !def.columns.is_empty() => (
            FeatureNotSupported,
            "transition tables cannot be specified for triggers with column lists",
        ),
        (_, Some(_), [TriggerEvent::Delete]) => (
            InvalidObjectDefinition,
            "NEW TABLE can only be specified for an INSERT or UPDATE trigger",
        ),
        (Some(_), _, [TriggerEvent::Insert]) => (
            InvalidObjectDefinition,
            "OLD TABLE can only be specified for a DELETE or UPDATE trigger",
        ),
        (old, new, _) if old == new => {
            (InvalidObjectDefinition, "OLD TABLE name and NEW TABLE name cannot be the same")
        }
        _ => return Ok(()),
    };
    Err(SqlError::new(state, message))
}

/// Checks that the `WHEN` condition of `def` uses only values that exist when it is evaluated.
fn check_condition(def: &TriggerDef, table: &TableDef, condition: &Expr) -> SqlResult<()> {
    for index in condition.columns() {
        let new = index.checked_sub(table.columns.len()).map(|at| &table.columns[at]);
        let message = match new {
            _ if !def.is_per_row => {
                "statement trigger's WHEN condition cannot reference column values"
            }
            None if def.events.contains(&TriggerEvent::Insert) => {
                "INSERT trigger's WHEN condition cannot reference OLD values"
            }
            Some(_) if def.events.contains(&TriggerEvent::Delete) => {
                "DELETE trigger's WHEN condition cannot reference NEW values"
            }
            Some(column) if column.generated.is_some() && def.timing == TriggerTiming::Before => {
                "BEFORE trigger's WHEN condition cannot reference NEW generated columns"
            }
            _ => continue,
        };
        return Err(SqlError::new(SqlState::InvalidObjectDefinition, message));
    }
    Ok(())
}
