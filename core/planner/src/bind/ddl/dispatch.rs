//! Dispatch of the DDL statements that Basalt's own grammar parses to their binders. Statements
//! that only need names resolved, such as `CREATE SCHEMA` and `SET SCHEMA`, are bound directly.

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult, SqlState, UserId};
use basalt_catalog::ddl::{DdlRequest, NamespaceAlteration, TableAlteration};
use basalt_parser::{Definition, OnCommit, RoleName, SchemaDefinition, StatisticsStmt};
use basalt_plan::Ddl;

use super::DdlBinder;
use super::alter::alter_request;
use super::view::AlterViewTarget;
use crate::bind::{BindContext, ExprBinder};

impl DdlBinder<'_, '_> {
    pub fn definition(&mut self, definition: &Definition) -> SqlResult<Ddl> {
        match definition {
            Definition::Database(stmt) => self.database_statement(stmt),
            Definition::Schema(definition) => self.schema_definition(definition),
            Definition::SetSchema { name, if_exists, to } => {
                self.single_alteration(name, *if_exists, TableAlteration::SetSchema(to.clone()))
            }
            Definition::SetAccessMethod { name, if_exists, engine } => {
                self.single_alteration(name, *if_exists, TableAlteration::SetEngine(*engine))
            }
            Definition::SetDistribution { name, if_exists, change } => {
                self.alter_distribution(name, *if_exists, change)
            }
            Definition::AddIdentity { name, if_exists, column, identity, sequence, stmt } => {
                let (column, identity) = (column.clone(), *identity);
                let (sequence, options) = (Some(sequence.name.clone()), stmt.options.clone());
                let alteration =
                    TableAlteration::AddIdentity { column, identity, sequence, options };
                self.single_alteration(name, *if_exists, alteration)
            }
            Definition::AlterIdentity { name, if_exists, column, identity, options } => {
                let (column, identity, options) = (column.clone(), *identity, options.clone());
                self.single_alteration(
                    name,
                    *if_exists,
                    TableAlteration::AlterIdentity { column, identity, options },
                )
            }
            Definition::AlterIndex { name, if_exists, action } => {
                self.alter_index(name, *if_exists, action)
            }
            Definition::CreateView(stmt) if stmt.is_recursive => self.create_recursive_view(stmt),
            Definition::CreateView(stmt) => self.create_view(stmt),
            Definition::CreateTableAs(stmt) => self.create_table_as(stmt),
            Definition::RefreshMaterializedView { name, with_data } => {
                self.refresh_view(name, *with_data)
            }
            Definition::ReassignOwned { from, to } => self.reassign_owned(from, to),
            Definition::DropOwned { roles, cascade } => self.drop_owned(roles, *cascade),
            Definition::Comment(stmt) => self.comment(stmt),
            Definition::CreateSequence { name, if_not_exists, is_temporary, is_unlogged, stmt } => {
                let temporary = is_temporary.then_some(OnCommit::PreserveRows);
                let mut ddl = self.create_sequence(name, *if_not_exists, temporary, stmt)?;
                if *is_unlogged {
                    let name = &name.name;
                    ddl.notices
                        .push(format!("UNLOGGED has no effect: sequence \"{name}\" is logged"));
                }
                Ok(ddl)
            }
            Definition::Statistics(stmt) => self.statistics_statement(stmt),
            Definition::Trigger(stmt) => self.trigger_statement(stmt),
            Definition::EventTrigger(stmt) => self.event_trigger_statement(stmt),
            Definition::Attach(stmt) => self.attach_statement(stmt),
            Definition::Policy(stmt) => self.policy_statement(stmt),
            Definition::Replication(stmt) => self.replication_statement(stmt),
            Definition::Extension(stmt) => self.extension_statement(stmt),
            Definition::Type(stmt) => self.type_statement(stmt),
            Definition::Function(stmt) => self.function_statement(stmt),
            Definition::AlterView { name, if_exists, is_materialized, change } => self.alter_view(
                AlterViewTarget { name, if_exists: *if_exists, is_materialized: *is_materialized },
                change,
            ),
            Definition::AlterSequence { name, if_exists, change } => {
                self.alter_sequence(name, *if_exists, change)
            }
        }
    }

    /// Plans an `ALTER TABLE` that applies one `alteration` to the table `name`. With `if_exists`,
    /// a missing table yields a no-op plan with a notice instead of an error.
    fn single_alteration(
        &mut self,
        name: &QualifiedName,
        if_exists: bool,
        alteration: TableAlteration,
    ) -> SqlResult<Ddl> {
        let tag = "ALTER TABLE";
        if if_exists && self.find_relation(name).is_none() {
            let notice = format!("relation \"{}\" does not exist, skipping", name.name);
            return Ok(Ddl::skipped(tag, notice));
        }
        let table = self.relation_to_alter(name)?;
        let stays = matches!(&alteration, TableAlteration::SetSchema(to) if *to == table.schema);
        let alterations = if stays { Vec::new() } else { vec![alteration] };
        let request = alter_request(&table, if_exists, alterations);
        Ok(Ddl::new(tag, DdlRequest::AlterTable(request)))
    }

    /// Checks a statement on extended statistics, which has no effect.
    fn statistics_statement(&mut self, stmt: &StatisticsStmt) -> SqlResult<Ddl> {
        let tag = match stmt {
            StatisticsStmt::Create { keys, table } => {
                let relation = self.relation(table)?;
                let (_, scope) = self.scan(relation, None)?;
                self.exprs(keys, &mut ExprBinder::new(&scope, "statistics expressions"))?;
                "CREATE STATISTICS"
            }
            StatisticsStmt::Other(tag) => tag,
        };
        Ok(Ddl::skipped(tag, "extended statistics have no effect, and are not stored".into()))
    }

    fn schema_definition(&self, definition: &SchemaDefinition) -> SqlResult<Ddl> {
        Ok(match definition {
            SchemaDefinition::Create { name, owner, if_not_exists, elements } => {
                let owner = match owner {
                    Some(owner) => self.role(owner)?,
                    None => self.context.user,
                };
                let (name, if_not_exists) = (name.clone(), *if_not_exists);
                let request = DdlRequest::CreateNamespace { name, owner, if_not_exists };
                Ddl { schema_elements: elements.clone(), ..Ddl::new("CREATE SCHEMA", request) }
            }
            SchemaDefinition::Rename { name, to } => {
                let alteration = NamespaceAlteration::RenameTo(to.clone());
                let request = DdlRequest::AlterNamespace { name: name.clone(), alteration };
                Ddl::new("ALTER SCHEMA", request)
            }
            SchemaDefinition::OwnerTo { name, owner } => {
                let alteration = NamespaceAlteration::OwnerTo(self.role(owner)?);
                let request = DdlRequest::AlterNamespace { name: name.clone(), alteration };
                Ddl::new("ALTER SCHEMA", request)
            }
        })
    }

    /// Resolves a role name, `CURRENT_USER` or `SESSION_USER` to a user id, or returns `42704` if
    /// there is no such role.
    pub(super) fn role(&self, role: &RoleName) -> SqlResult<UserId> {
        let BindContext { catalog, user, .. } = self.context;
        let name = match role {
            RoleName::Named(name) => name,
            RoleName::Current => return Ok(user),
            RoleName::Session => return Ok(catalog.session_user().unwrap_or(user)),
        };
        catalog.user(name).ok_or_else(|| {
            let message = format!("role \"{name}\" does not exist");
            SqlError::new(SqlState::UndefinedObject, message)
        })
    }
}
