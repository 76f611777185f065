//! Binding of the statements that define publications, and of `REPLICA IDENTITY`.

use basalt_ast::{self as ast, QualifiedName};
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::replication_request::{
    Description, IdentityRequest, ListedTable, PublicationChange, PublicationOptions,
    PublishedObjects, ReplicationRequest,
};
use basalt_catalog::ddl::{DdlRequest, ObjectName, TableAlteration, remap_columns};
use basalt_catalog::replication::{PublishedActions, PublishedTable};
use basalt_expr::Expr;
use basalt_parser::ReplicaIdentity;
use basalt_parser::replication_ast::{
    DescribeAction, PublicationAction, PublicationObject, ReplicationOption, ReplicationStmt,
};
use basalt_plan::Ddl;
use basalt_plan::catalog::Relation;
use basalt_types::schema::{ColumnIndex, TableRef};

use super::DdlBinder;
use crate::bind::dml::{target_scope, without_position};
use crate::bind::{CATALOG_SCHEMA, ExprBinder};

impl DdlBinder<'_, '_> {
    pub(super) fn replication_statement(&mut self, stmt: &ReplicationStmt) -> SqlResult<Ddl> {
        let (tag, request) = match stmt {
            ReplicationStmt::Publication { name, action, options } => {
                let tag = match action {
                    PublicationAction::Create { .. } => "CREATE PUBLICATION",
                    PublicationAction::Describe(DescribeAction::Comment(_)) => "COMMENT",
                    _ => "ALTER PUBLICATION",
                };
                let change = self.publication_change(action, publication_options(options)?)?;
                (tag, ReplicationRequest::Publication { name: name.clone(), change })
            }
            ReplicationStmt::DropPublications { names, if_exists } => {
                let (names, if_exists) = (names.clone(), *if_exists);
                ("DROP PUBLICATION", ReplicationRequest::DropPublications { names, if_exists })
            }
            ReplicationStmt::Subscription { name, action, options } => {
                let (tag, request) = self.subscription_request(name, action, options)?;
                (tag, ReplicationRequest::Subscription(request))
            }
        };
        Ok(Ddl::new(tag, DdlRequest::Replication(Box::new(request))))
    }

    fn publication_change(
        &mut self,
        action: &PublicationAction,
        options: PublicationOptions,
    ) -> SqlResult<PublicationChange> {
        Ok(match action {
            PublicationAction::Create { has_all_tables, objects } => {
                let (has_all_tables, objects) = (*has_all_tables, self.published_objects(objects)?);
                PublicationChange::Create { has_all_tables, objects, options }
            }
            PublicationAction::SetOptions => PublicationChange::SetOptions(options),
            PublicationAction::Add(objects) => {
                PublicationChange::Add(self.published_objects(objects)?)
            }
            PublicationAction::Set(objects) => {
                PublicationChange::Set(self.published_objects(objects)?)
            }
            PublicationAction::Remove(objects) => {
                objects.iter().try_for_each(check_removable)?;
                PublicationChange::Remove(self.published_objects(objects)?)
            }
            PublicationAction::Describe(action) => {
                PublicationChange::Describe(self.description(action)?)
            }
        })
    }

    pub(super) fn description(&self, action: &DescribeAction) -> SqlResult<Description> {
        Ok(match action {
            DescribeAction::OwnerTo(role) => Description::OwnerTo(self.role(role)?),
            DescribeAction::RenameTo(name) => Description::RenameTo(name.clone()),
            DescribeAction::Comment(text) => Description::Comment(text.clone()),
        })
    }

    fn published_objects(&mut self, listed: &[PublicationObject]) -> SqlResult<PublishedObjects> {
        let mut objects = PublishedObjects::default();
        for object in listed {
            match object {
                PublicationObject::Schema(Some(name)) => objects.schemas.push(name.clone()),
                PublicationObject::Schema(None) => {
                    objects.schemas.push(self.current_schema_name()?)
                }
                PublicationObject::Table { name, columns, filter } => {
                    let table = self.published_table(name)?;
                    let columns = columns.as_ref().map(|names| column_list(&table, names));
                    let filter = filter.as_ref().map(|filter| self.row_filter(&table, filter));
                    let filter = filter.transpose()?.map(|condition| condition.to_bytes());
                    objects.tables.push(ListedTable {
                        name: ObjectName { schema: table.schema.clone(), name: table.name.clone() },
                        version: table.version,
                        entry: PublishedTable { oid: 0, columns: columns.transpose()?, filter },
                    });
                }
            }
        }
        Ok(objects)
    }

    fn current_schema_name(&self) -> SqlResult<String> {
        let exists = |name: &&String| {
            *name != CATALOG_SCHEMA
                && !crate::bind::is_temporary(name)
                && self.context.catalog.has_schema(name)
        };
        self.context.search_path.iter().find(exists).cloned().ok_or_else(|| {
            SqlError::new(
                SqlState::InvalidSchemaName,
                "no schema has been selected for CURRENT_SCHEMA",
            )
        })
    }

    fn published_table(&mut self, name: &QualifiedName) -> SqlResult<TableRef> {
        match self.relation(name).map_err(without_position)? {
            Relation::Table(table) => Ok(table),
            Relation::Virtual(table) => {
                let message = format!("cannot add relation \"{}\" to publication", table.name);
                Err(SqlError::new(SqlState::InvalidParameterValue, message)
                    .with_detail("This operation is not supported for system tables."))
            }
        }
    }

    /// Binds a row filter, whose result must depend on nothing but the row. Its columns are
    /// numbered by their identifiers.
    fn row_filter(&mut self, table: &TableRef, filter: &ast::Expr) -> SqlResult<Expr> {
        let scope = target_scope(table, &table.name)?;
        let (mut at, subqueries) = (ExprBinder::new(&scope, "WHERE"), self.subqueries.len());
        let (bound, calls) = self.collect_function_calls(|binder| binder.expr(filter, &mut at))?;
        let bound = self.exprs.condition("PUBLICATION WHERE", bound)?;
        let (mut has_user_type, mut is_mutable) = (false, false);
        bound.walk(&mut |part| {
            has_user_type |= part.ty().info().oid >= TableId::FIRST_USER.0;
            is_mutable |= part.depends_on_session();
        });
        let columns = || bound.columns().filter_map(|position| table.columns.get(position));
        let detail = if self.subqueries.len() > subqueries || at.reject_marks().is_err() {
            "Only columns, constants, built-in operators, built-in data types, built-in collations, and immutable built-in functions are allowed."
        } else if has_user_type || columns().any(|column| column.domain.is_some()) {
            "User-defined types are not allowed."
        } else if is_mutable || !calls.is_empty() {
            "User-defined or built-in mutable functions are not allowed."
        } else if columns().any(|column| column.hidden) {
            "System columns are not allowed."
        } else {
            return Ok(remap_columns(bound, |at| table.column_id(at as ColumnIndex) as usize));
        };
        let message = "invalid publication WHERE expression";
        Err(SqlError::new(SqlState::FeatureNotSupported, message).with_detail(detail))
    }
}

/// Binds `ALTER TABLE … REPLICA IDENTITY`.
pub(super) fn set_replica_identity(identity: ReplicaIdentity) -> TableAlteration {
    TableAlteration::SetReplicaIdentity(match identity {
        ReplicaIdentity::Default => IdentityRequest::Default,
        ReplicaIdentity::Nothing => IdentityRequest::Nothing,
        ReplicaIdentity::Full => IdentityRequest::Full,
        ReplicaIdentity::Index(name) => IdentityRequest::Index(name),
    })
}

fn check_removable(object: &PublicationObject) -> SqlResult<()> {
    let message = match object {
        PublicationObject::Table { columns: Some(_), .. } => {
            "column list must not be specified in ALTER PUBLICATION ... DROP"
        }
        PublicationObject::Table { filter: Some(_), .. } => {
            "cannot use a WHERE clause when removing a table from a publication"
        }
        _ => return Ok(()),
    };
    Err(SqlError::new(SqlState::SyntaxError, message))
}

/// Returns the identifiers of the columns `names`, in ascending order.
fn column_list(table: &TableRef, names: &[String]) -> SqlResult<Vec<u32>> {
    let mut ids = Vec::with_capacity(names.len());
    for name in names {
        let found =
            table.column(name).map(|at| (table.column_id(at), &table.columns[usize::from(at)]));
        let (state, message) = match found.filter(|(_, column)| !column.hidden) {
            None => (
                SqlState::UndefinedColumn,
                format!("column \"{name}\" of relation \"{}\" does not exist", table.name),
            ),
            Some((_, column)) if column.generated.is_some() => (
                SqlState::InvalidColumnReference,
                format!("cannot use generated column \"{name}\" in publication column list"),
            ),
            Some((id, _)) if ids.contains(&id) => (
                SqlState::DuplicateObject,
                format!("duplicate column \"{name}\" in publication column list"),
            ),
            Some((id, _)) => {
                ids.push(id);
                continue;
            }
        };
        return Err(SqlError::new(state, message));
    }
    ids.sort_unstable();
    Ok(ids)
}

fn publication_options(listed: &[ReplicationOption]) -> SqlResult<PublicationOptions> {
    let mut options = PublicationOptions::default();
    for option in listed {
        match option.0.as_str() {
            "publish" => options.actions = Some(published_actions(option_text(option)?)?),
            "publish_via_partition_root" => options.is_via_root = Some(option_bool(option)?),
            "publish_schema" => options.publishes_schema = Some(option_bool(option)?),
            name => return Err(unrecognized_option("publication", name)),
        }
    }
    Ok(options)
}

fn published_actions(list: &str) -> SqlResult<PublishedActions> {
    let mut actions = PublishedActions::default();
    for action in list.split(',').filter(|_| !list.trim().is_empty()) {
        match action.trim().to_lowercase().as_str() {
            "insert" => actions.insert = true,
            "update" => actions.update = true,
            "delete" => actions.delete = true,
            "truncate" => actions.truncate = true,
            other => {
                let message =
                    format!("unrecognized value for publication option \"publish\": \"{other}\"");
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
        }
    }
    Ok(actions)
}

/// Returns the `42601` error for the option `name` of a publication or subscription.
pub(super) fn unrecognized_option(object: &str, name: &str) -> SqlError {
    SqlError::new(SqlState::SyntaxError, format!("unrecognized {object} parameter: \"{name}\""))
}

pub(super) fn option_text((name, value): &ReplicationOption) -> SqlResult<&str> {
    let missing = || SqlError::new(SqlState::SyntaxError, format!("{name} requires a parameter"));
    value.as_deref().ok_or_else(missing)
}

pub(super) fn option_bool((name, value): &ReplicationOption) -> SqlResult<bool> {
    match value.as_deref().map(str::to_lowercase).as_deref() {
        None | Some("true" | "on" | "1") => Ok(true),
        Some("false" | "off" | "0") => Ok(false),
        _ => Err(SqlError::new(SqlState::SyntaxError, format!("{name} requires a Boolean value"))),
    }
}

/// Returns the one of `choices` that is the value of `option`, or fails with `22023`.
pub(super) fn option_choice(
    option: &ReplicationOption,
    choices: &[&'static str],
) -> SqlResult<&'static str> {
    let value = option_text(option)?;
    choices.iter().copied().find(|choice| choice.eq_ignore_ascii_case(value)).ok_or_else(|| {
        let message = format!("invalid value for parameter \"{}\": \"{value}\"", option.0);
        SqlError::new(SqlState::InvalidParameterValue, message)
            .with_hint(format!("Available values: {}.", choices.join(", ")))
    })
}
