//! Binding of the statements that manage privileges and ownership.

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult, SqlState, UserId};
use basalt_catalog::ddl::DdlRequest;
use basalt_parser::{AccessStmt, GrantClause, GrantObjects, RoleName};
use basalt_plan::Ddl;
use basalt_plan::catalog::Relation;
use basalt_types::extension::Extension;
use basalt_types::privilege::AclKind;
use basalt_types::{SqlType, quote_identifier};

use super::DdlBinder;

impl DdlBinder<'_, '_> {
    /// Returns `stmt` with the names that depend on the search path replaced by OIDs.
    pub fn access_statement(&mut self, stmt: &AccessStmt) -> SqlResult<AccessStmt> {
        let AccessStmt::Privileges { grant, on } = stmt else { return Ok(stmt.clone()) };
        let on = match on {
            GrantObjects::Qualified(kind, names) => {
                let is_provided = |name: &&QualifiedName| {
                    let relation = self.find_relation(name).filter(|_| *kind != AclKind::Type);
                    relation.is_some_and(|of| Extension::of_oid(of.id().0).is_some())
                };
                let own: Vec<_> = names.iter().filter(|name| !is_provided(name)).collect();
                check_provided(grant, own.len() < names.len())?;
                let oids = own.into_iter().map(|name| self.granted_object(*kind, name));
                GrantObjects::Resolved(*kind, oids.collect::<SqlResult<_>>()?)
            }
            GrantObjects::Functions(names) => {
                let is_provided = |name: &QualifiedName| {
                    self.sql_functions(name).is_empty()
                        && name.schema.as_deref() != Some(crate::bind::CATALOG_SCHEMA)
                        && self.is_extension_function_name(&name.name)
                };
                let own: Vec<_> =
                    names.iter().filter(|(name, _)| !is_provided(name)).cloned().collect();
                check_provided(grant, own.len() < names.len())?;
                let names = &own;
                let is_built_in = |name: &QualifiedName| {
                    self.sql_functions(name).is_empty()
                        && crate::bind::expr::function::is_built_in(&name.name)
                };
                if names.iter().any(|(name, _)| is_built_in(name)) {
                    return Err(built_in_object());
                }
                let (oids, _) =
                    self.functions_named(names, false, basalt_parser::RoutineKind::Routine)?;
                GrantObjects::Resolved(AclKind::Function, oids)
            }
            other => other.clone(),
        };
        Ok(AccessStmt::Privileges { grant: grant.clone(), on })
    }

    /// Returns the OID of the type or relation `name`.
    fn granted_object(&mut self, kind: AclKind, name: &QualifiedName) -> SqlResult<u32> {
        if kind == AclKind::Type {
            let is_named = |ty: &SqlType| ty.name() == *name.name || ty.sql_name() == *name.name;
            return match self.find_type(name) {
                Some(def) => Ok(def.oid()),
                None if SqlType::ALL.iter().any(is_named) => Err(built_in_object()),
                None => {
                    let message = format!("type \"{}\" does not exist", name.display());
                    Err(SqlError::new(SqlState::UndefinedObject, message))
                }
            };
        }
        match self.relation(name).map_err(crate::bind::dml::without_position)? {
            Relation::Table(table) => Ok(table.id.0),
            Relation::Virtual(_) => Err(built_in_object()),
        }
    }

    pub(super) fn reassign_owned(&self, from: &[RoleName], to: &RoleName) -> SqlResult<Ddl> {
        let request = DdlRequest::ReassignOwned { from: self.roles(from)?, to: self.role(to)? };
        Ok(Ddl::new("REASSIGN OWNED", request))
    }

    /// Binds `DROP OWNED` as a schema change that drops the roles' objects, followed by a statement
    /// that revokes their privileges on all others.
    pub(super) fn drop_owned(&self, names: &[RoleName], cascade: bool) -> SqlResult<Ddl> {
        let request = DdlRequest::DropOwned { roles: self.roles(names)?, cascade };
        let text = |role: &RoleName| match role {
            RoleName::Named(name) => quote_identifier(name),
            RoleName::Current => "CURRENT_USER".to_owned(),
            RoleName::Session => "SESSION_USER".to_owned(),
        };
        let names: Vec<String> = names.iter().map(text).collect();
        let revoke = Some(format!("DROP OWNED PRIVILEGES BY {}", names.join(", ")));
        Ok(Ddl { revoke, ..Ddl::new("DROP OWNED", request) })
    }

    fn roles(&self, names: &[RoleName]) -> SqlResult<Vec<UserId>> {
        names.iter().map(|name| self.role(name)).collect()
    }
}

/// Checks a `grant` that `has_provided` objects, which belong to extensions. Every role may use
/// those, so only revoking that from `PUBLIC` (`0A000`) would change anything.
fn check_provided(grant: &GrantClause, has_provided: bool) -> SqlResult<()> {
    let is_public = |role: &RoleName| matches!(role, RoleName::Named(name) if name == "public");
    if has_provided && grant.action.is_revoke && grant.grantees.iter().any(is_public) {
        return Err(built_in_object());
    }
    Ok(())
}

fn built_in_object() -> SqlError {
    SqlError::unsupported("changing the privileges on a built-in object")
}
