//! The privilege inquiry functions, such as `has_table_privilege`.
//!
//! Each takes a comma-separated list of privileges and returns true if the user holds any of them.
//! PostgreSQL's `SELECT` maps to the read privilege, and `INSERT`, `UPDATE`, `DELETE` and
//! `TRUNCATE` map to the write privilege. Privileges that Basalt cannot grant (`REFERENCES`,
//! `TRIGGER` and `WITH GRANT OPTION`) require ownership.

use basalt_base::{NamespaceId, SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_catalog::catalog::Access;
use basalt_catalog::ddl::namespaces;
use basalt_catalog::ddl::namespaces::DATABASE;
use basalt_types::Datum;

use super::RingFunctions;
use crate::pg_catalog::{schema_oid, schemas};

const TABLE_PRIVILEGES: [&str; 7] =
    ["SELECT", "INSERT", "UPDATE", "DELETE", "TRUNCATE", "REFERENCES", "TRIGGER"];
const COLUMN_PRIVILEGES: [&str; 4] = ["SELECT", "INSERT", "UPDATE", "REFERENCES"];
const SEQUENCE_PRIVILEGES: [&str; 3] = ["USAGE", "SELECT", "UPDATE"];
const SCHEMA_PRIVILEGES: [&str; 2] = ["CREATE", "USAGE"];
const DATABASE_PRIVILEGES: [&str; 4] = ["CREATE", "CONNECT", "TEMPORARY", "TEMP"];
const ROLE_PRIVILEGES: [&str; 3] = ["USAGE", "MEMBER", "SET"];

/// One privilege in the comma-separated list that is passed to a function such as
/// `has_table_privilege`.
struct RequestedPrivilege {
    name: &'static str,
    with_grant_option: bool,
}

impl RingFunctions<'_> {
    /// Evaluates the SQL function named `function` if it is a privilege inquiry function, such as
    /// `has_table_privilege`. Returns `None` if the name and `args` match no such function.
    pub(super) fn evaluate_privilege_inquiry(
        &self,
        function: &str,
        args: &[Datum],
    ) -> Option<SqlResult<Datum>> {
        if function == "has_column_privilege" {
            let (others, [column, list]) = args.split_last_chunk()?;
            let without: Vec<Datum> = others.iter().chain([list]).cloned().collect();
            return Some(self.has_column(others.last()?, column).and_then(|exists| {
                let has = || self.evaluate_privilege_inquiry("has_any_column_privilege", &without);
                if exists { has().unwrap_or(Ok(Datum::Null)) } else { Ok(Datum::Null) }
            }));
        }
        let (user, object, list) = match args {
            [object, Datum::Text(list)] => (Ok(self.user), object, list),
            [Datum::Text(user), object, Datum::Text(list)] => {
                (self.ring.catalog.users.require(user).map(|u| u.id), object, list)
            }
            _ => return None,
        };
        let has = |user| match function {
            "has_table_privilege" => {
                self.has_table_privilege(user, object, parse(list, &TABLE_PRIVILEGES)?)
            }
            // Privileges are granted only on whole tables, not on columns.
            "has_any_column_privilege" => {
                self.has_table_privilege(user, object, parse(list, &COLUMN_PRIVILEGES)?)
            }
            "has_sequence_privilege" => {
                self.has_sequence_privilege(user, object, parse(list, &SEQUENCE_PRIVILEGES)?)
            }
            "has_schema_privilege" => self.has_schema_privilege(user, object, list),
            "has_database_privilege" => self.has_database_privilege(user, object, list),
            _ => self.has_role(user, object, list),
        };
        let known = [
            "has_table_privilege",
            "has_any_column_privilege",
            "has_sequence_privilege",
            "has_schema_privilege",
            "has_database_privilege",
        ];
        (known.contains(&function) || function == "pg_has_role").then(|| user.and_then(has))
    }

    /// Returns whether a column exists. An unknown table name fails with 42P01 and an unknown
    /// column name with 42703, but an unknown OID or column number is not an error.
    fn has_column(&self, table: &Datum, column: &Datum) -> SqlResult<bool> {
        let oid = match table {
            Datum::Text(name) => self.find_relation(name)?,
            Datum::Oid(oid) => *oid,
            _ => return Ok(false),
        };
        let Some(table) = self.ring.catalog.by_id(TableId(oid)) else { return Ok(true) };
        match column {
            Datum::Text(name) if table.column(name).is_none() => {
                let message =
                    format!("column \"{name}\" of relation \"{}\" does not exist", table.name);
                Err(SqlError::new(SqlState::UndefinedColumn, message))
            }
            Datum::Int2(number) => {
                let position = usize::try_from(*number).unwrap_or(0);
                Ok(position > 0
                    && table.columns.get(position - 1).is_some_and(|column| !column.hidden))
            }
            _ => Ok(true),
        }
    }

    fn has_table_privilege(
        &self,
        user: UserId,
        object: &Datum,
        privileges: Vec<RequestedPrivilege>,
    ) -> SqlResult<Datum> {
        let oid = match object {
            Datum::Text(name) => self.find_relation(name)?,
            Datum::Oid(oid) => *oid,
            _ => return Ok(Datum::Null),
        };
        let catalog = &self.ring.catalog;
        let Some(table) = catalog.by_id(TableId(oid)) else {
            // System tables are read-only and readable by all roles.
            let reads = privileges.iter().any(|r| r.name == "SELECT" && !r.with_grant_option);
            return Ok(self.relation_name(oid).map_or(Datum::Null, |_| Datum::Bool(reads)));
        };
        let access = |privilege: &RequestedPrivilege| match privilege.name {
            _ if privilege.with_grant_option => Access::GrantOn(table),
            "SELECT" => Access::Read(table),
            "REFERENCES" | "TRIGGER" => Access::GrantOn(table),
            _ => Access::Write(table),
        };
        Ok(Datum::Bool(privileges.iter().any(|r| catalog.check(user, access(r)).is_ok())))
    }

    fn has_sequence_privilege(
        &self,
        user: UserId,
        object: &Datum,
        privileges: Vec<RequestedPrivilege>,
    ) -> SqlResult<Datum> {
        let oid = match object {
            Datum::Text(name) => self.find_relation(name)?,
            Datum::Oid(oid) => *oid,
            _ => return Ok(Datum::Null),
        };
        let catalog = &self.ring.catalog;
        let sequence = catalog.by_id(TableId(oid)).filter(|table| table.sequence().is_some());
        let Some(sequence) = sequence else {
            let Some((_, name)) = self.relation_name(oid) else { return Ok(Datum::Null) };
            let message = format!("\"{name}\" is not a sequence");
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        };
        let access = |privilege: &RequestedPrivilege| match privilege.name {
            _ if privilege.with_grant_option => Access::GrantOn(sequence),
            "USAGE" => Access::UseSequence(sequence),
            "SELECT" => Access::Read(sequence),
            _ => Access::Write(sequence),
        };
        Ok(Datum::Bool(privileges.iter().any(|r| catalog.check(user, access(r)).is_ok())))
    }

    fn has_schema_privilege(&self, user: UserId, object: &Datum, list: &str) -> SqlResult<Datum> {
        let privileges = parse(list, &SCHEMA_PRIVILEGES)?;
        let catalog = &self.ring.catalog;
        let oid = match object {
            Datum::Text(name) => match schema_oid(catalog, name) {
                0 => return Err(namespaces::undefined(name)),
                oid => oid,
            },
            Datum::Oid(oid) if schemas(catalog).any(|schema| schema.oid == *oid) => *oid,
            _ => return Ok(Datum::Null),
        };
        let Some(schema) = catalog.namespaces.by_id(NamespaceId(oid)) else {
            // All roles may use the system schemas, but cannot create objects in them.
            let holds = |privilege: &RequestedPrivilege| {
                privilege.name == "USAGE" && !privilege.with_grant_option
            };
            return Ok(Datum::Bool(catalog.is_superuser(user) || privileges.iter().any(holds)));
        };
        let access = |privilege: &RequestedPrivilege| match privilege.name {
            _ if privilege.with_grant_option => Access::OwnSchema(schema),
            "USAGE" => Access::UseSchema(schema),
            _ => Access::CreateIn(schema),
        };
        Ok(Datum::Bool(privileges.iter().any(|r| catalog.check(user, access(r)).is_ok())))
    }

    /// Implements `has_database_privilege`: returns whether `user` has any of the comma-separated
    /// privileges in `list` on the database `object`, given by name or OID. Returns NULL for an
    /// unknown OID. All roles may connect and create temporary tables.
    fn has_database_privilege(&self, user: UserId, object: &Datum, list: &str) -> SqlResult<Datum> {
        let privileges = parse(list, &DATABASE_PRIVILEGES)?;
        match object {
            Datum::Text(name) if &**name != DATABASE => {
                let message = format!("database \"{name}\" does not exist");
                Err(SqlError::new(SqlState::InvalidCatalogName, message))
            }
            Datum::Oid(oid) if *oid != super::super::DATABASE_OID => Ok(Datum::Null),
            _ => {
                let catalog = &self.ring.catalog;
                let holds = |r: &RequestedPrivilege| match r.name {
                    _ if catalog.is_superuser(user) => true,
                    "CONNECT" | "TEMPORARY" | "TEMP" => !r.with_grant_option,
                    "CREATE" => {
                        !r.with_grant_option && catalog.check(user, Access::CreateNamespace).is_ok()
                    }
                    _ => false,
                };
                Ok(Datum::Bool(privileges.iter().any(holds)))
            }
        }
    }

    fn has_role(&self, user: UserId, object: &Datum, list: &str) -> SqlResult<Datum> {
        let privileges = parse(list, &ROLE_PRIVILEGES)?;
        let users = &self.ring.catalog.users;
        let role = match object {
            Datum::Text(name) => users.require(name)?.id,
            Datum::Oid(oid) => UserId(*oid),
            _ => return Ok(Datum::Null),
        };
        let superuser = self.ring.catalog.is_superuser(user);
        let member = superuser || users.is_member(user, role);
        let holds = |r: &RequestedPrivilege| if r.with_grant_option { superuser } else { member };
        Ok(Datum::Bool(privileges.iter().any(holds)))
    }
}

/// Parses a comma-separated privilege list. Fails with 22023 if a privilege is not in `known`.
fn parse(list: &str, known: &[&'static str]) -> SqlResult<Vec<RequestedPrivilege>> {
    let one = |word: &str| {
        let upper = word.trim().to_uppercase();
        let plain = upper.strip_suffix(" WITH GRANT OPTION");
        let plain = plain.or_else(|| upper.strip_suffix(" WITH ADMIN OPTION"));
        let name = known.iter().find(|k| **k == plain.unwrap_or(&upper));
        match name {
            Some(name) => Ok(RequestedPrivilege { name, with_grant_option: plain.is_some() }),
            None => {
                let message = format!("unrecognized privilege type: \"{}\"", word.trim());
                Err(SqlError::new(SqlState::InvalidParameterValue, message))
            }
        }
    };
    list.split(',').map(one).collect()
}
