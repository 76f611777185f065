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

const TABLE: [&str; 7] =
    ["SELECT", "INSERT", "UPDATE", "DELETE", "TRUNCATE", "REFERENCES", "TRIGGER"];
const COLUMN: [&str; 4] = ["SELECT", "INSERT", "UPDATE", "REFERENCES"];
const SEQUENCE: [&str; 3] = ["USAGE", "SELECT", "UPDATE"];
const SCHEMA: [&str; 2] = ["CREATE", "USAGE"];
const DATABASE_RIGHTS: [&str; 4] = ["CREATE", "CONNECT", "TEMPORARY", "TEMP"];
const ROLE: [&str; 3] = ["USAGE", "MEMBER", "SET"];

/// One item in the privilege list of an inquiry function.
struct Right {
    name: &'static str,
    to_grant: bool,
}

impl RingFunctions<'_> {
    /// Evaluates a privilege inquiry function. Returns `None` for any other function.
    pub(super) fn right(&self, function: &str, args: &[Datum]) -> Option<SqlResult<Datum>> {
        if function == "has_column_privilege" {
            let (others, [column, list]) = args.split_last_chunk()?;
            let without: Vec<Datum> = others.iter().chain([list]).cloned().collect();
            return Some(self.has_column(others.last()?, column).and_then(|is_there| {
                let has = || self.right("has_any_column_privilege", &without);
                if is_there { has().unwrap_or(Ok(Datum::Null)) } else { Ok(Datum::Null) }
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
            "has_table_privilege" => self.on_table(user, object, parse(list, &TABLE)?),
            // Privileges are granted only on whole tables, not on columns.
            "has_any_column_privilege" => self.on_table(user, object, parse(list, &COLUMN)?),
            "has_sequence_privilege" => self.on_sequence(user, object, parse(list, &SEQUENCE)?),
            "has_schema_privilege" => self.on_schema(user, object, list),
            "has_database_privilege" => self.on_database(user, object, list),
            _ => self.on_role(user, object, list),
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
                let at = usize::try_from(*number).unwrap_or(0);
                Ok(at > 0 && table.columns.get(at - 1).is_some_and(|column| !column.hidden))
            }
            _ => Ok(true),
        }
    }

    fn on_table(&self, user: UserId, object: &Datum, rights: Vec<Right>) -> SqlResult<Datum> {
        let oid = match object {
            Datum::Text(name) => self.find_relation(name)?,
            Datum::Oid(oid) => *oid,
            _ => return Ok(Datum::Null),
        };
        let catalog = &self.ring.catalog;
        let Some(table) = catalog.by_id(TableId(oid)) else {
            // System tables are read-only and readable by all roles.
            let reads = rights.iter().any(|r| r.name == "SELECT" && !r.to_grant);
            return Ok(self.relation_name(oid).map_or(Datum::Null, |_| Datum::Bool(reads)));
        };
        let access = |right: &Right| match right.name {
            _ if right.to_grant => Access::GrantOn(table),
            "SELECT" => Access::Read(table),
            "REFERENCES" | "TRIGGER" => Access::GrantOn(table),
            _ => Access::Write(table),
        };
        Ok(Datum::Bool(rights.iter().any(|r| catalog.check(user, access(r)).is_ok())))
    }

    fn on_sequence(&self, user: UserId, object: &Datum, rights: Vec<Right>) -> SqlResult<Datum> {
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
        let access = |right: &Right| match right.name {
            _ if right.to_grant => Access::GrantOn(sequence),
            "USAGE" => Access::UseSequence(sequence),
            "SELECT" => Access::Read(sequence),
            _ => Access::Write(sequence),
        };
        Ok(Datum::Bool(rights.iter().any(|r| catalog.check(user, access(r)).is_ok())))
    }

    fn on_schema(&self, user: UserId, object: &Datum, list: &str) -> SqlResult<Datum> {
        let rights = parse(list, &SCHEMA)?;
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
            let holds = |right: &Right| right.name == "USAGE" && !right.to_grant;
            return Ok(Datum::Bool(catalog.is_superuser(user) || rights.iter().any(holds)));
        };
        let access = |right: &Right| match right.name {
            _ if right.to_grant => Access::Own(schema),
            "USAGE" => Access::Use(schema),
            _ => Access::CreateIn(schema),
        };
        Ok(Datum::Bool(rights.iter().any(|r| catalog.check(user, access(r)).is_ok())))
    }

    /// Implements `has_database_privilege`. All roles may connect and create temporary tables.
    fn on_database(&self, user: UserId, object: &Datum, list: &str) -> SqlResult<Datum> {
        let rights = parse(list, &DATABASE_RIGHTS)?;
        match object {
            Datum::Text(name) if &**name != DATABASE => {
                let message = format!("database \"{name}\" does not exist");
                Err(SqlError::new(SqlState::InvalidCatalogName, message))
            }
            Datum::Oid(oid) if *oid != super::super::DATABASE_OID => Ok(Datum::Null),
            _ => {
                let catalog = &self.ring.catalog;
                let holds = |r: &Right| match r.name {
                    _ if catalog.is_superuser(user) => true,
                    "CONNECT" | "TEMPORARY" | "TEMP" => !r.to_grant,
                    "CREATE" => !r.to_grant && catalog.check(user, Access::CreateNamespace).is_ok(),
                    _ => false,
                };
                Ok(Datum::Bool(rights.iter().any(holds)))
            }
        }
    }

    fn on_role(&self, user: UserId, object: &Datum, list: &str) -> SqlResult<Datum> {
        let rights = parse(list, &ROLE)?;
        let users = &self.ring.catalog.users;
        let role = match object {
            Datum::Text(name) => users.require(name)?.id,
            Datum::Oid(oid) => UserId(*oid),
            _ => return Ok(Datum::Null),
        };
        let superuser = self.ring.catalog.is_superuser(user);
        let member = superuser || users.is_member(user, role);
        let holds = |r: &Right| if r.to_grant { superuser } else { member };
        Ok(Datum::Bool(rights.iter().any(holds)))
    }
}

/// Parses a comma-separated privilege list. Fails with 22023 if a privilege is not in `known`.
fn parse(list: &str, known: &[&'static str]) -> SqlResult<Vec<Right>> {
    let one = |word: &str| {
        let upper = word.trim().to_uppercase();
        let plain = upper.strip_suffix(" WITH GRANT OPTION");
        let plain = plain.or_else(|| upper.strip_suffix(" WITH ADMIN OPTION"));
        let name = known.iter().find(|k| **k == plain.unwrap_or(&upper));
        match name {
            Some(name) => Ok(Right { name, to_grant: plain.is_some() }),
            None => {
                let message = format!("unrecognized privilege type: \"{}\"", word.trim());
                Err(SqlError::new(SqlState::InvalidParameterValue, message))
            }
        }
    };
    list.split(',').map(one).collect()
}
