//! The privilege inquiry functions, such as `has_table_privilege` (PostgreSQL manual, "System
//! Information Functions and Operators").
//!
//! Each takes an optional role, an object, and a comma-separated list of privileges, and returns
//! true if the role holds any of them. An unknown name is an error, and an unknown OID gives NULL.

use basalt_base::{DatabaseId, NamespaceId, SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_catalog::access::{Rights, Securable, restricted_catalog};
use basalt_catalog::ddl::namespaces;
use basalt_catalog::roles::READ_ALL_DATA;
use basalt_types::privilege::{AclKind, Privileges};
use basalt_types::{Datum, SqlType};

use super::RingFunctions;
use crate::pg_catalog::acl::{parse_keyword, unrecognized};
use crate::pg_catalog::types_and_functions::PLPGSQL;
use crate::pg_catalog::{schema_oid, schemas};
use crate::virtual_table;

/// The OID and name of an object, and whether all roles may use it.
type FixedObject = (u32, &'static str, bool);

/// The inquiry function, noun, privileges and objects of each kind whose privileges are fixed.
#[rustfmt::skip]
const FIXED_PRIVILEGES: [(&str, &str, &[&str], &[FixedObject]); 5] = [
    ("has_language_privilege", "language", &["USAGE"],
        &[(12, "internal", true), (14, "sql", true), (15, "plugin", false), (PLPGSQL, "plpgsql", true)]),
    ("has_tablespace_privilege", "tablespace", &["CREATE"], &[(1663, "pg_default", false), (1664, "pg_global", false)]),
    ("has_foreign_data_wrapper_privilege", "foreign-data wrapper", &["USAGE"], &[]),
    ("has_server_privilege", "server", &["USAGE"], &[]),
    ("has_parameter_privilege", "parameter", &["SET", "ALTER SYSTEM"], &[]),
];

/// The privileges of one role on one object.
#[derive(Clone, Copy)]
struct Held {
    privileges: Privileges,
    grantable: Privileges,
}

impl Held {
    fn on(rights: &Rights<'_>, object: &Securable) -> Held {
        Held { privileges: rights.privileges(object), grantable: rights.grantable(object) }
    }

    /// Returns the privileges on a built-in object, on which all roles have `public`.
    fn on_built_in(rights: &Rights<'_>, public: Privileges) -> Held {
        let grantable = if rights.is_superuser() { Privileges::EVERY } else { Privileges::NONE };
        Held { privileges: public | grantable, grantable }
    }

    fn union(self, other: Held) -> Held {
        let privileges = self.privileges | other.privileges;
        Held { privileges, grantable: self.grantable | other.grantable }
    }
}

impl RingFunctions<'_> {
    /// Evaluates the SQL function named `function` if it is a privilege inquiry function. Returns
    /// `None` for any other function.
    pub(super) fn evaluate_privilege_inquiry(
        &self,
        function: &str,
        args: &[Datum],
    ) -> Option<SqlResult<Datum>> {
        let kind = match function {
            "has_table_privilege" => AclKind::Table,
            "has_column_privilege" | "has_any_column_privilege" => AclKind::Column,
            "has_sequence_privilege" => AclKind::Sequence,
            "has_function_privilege" => AclKind::Function,
            "has_type_privilege" => AclKind::Type,
            "has_schema_privilege" => AclKind::Schema,
            "has_database_privilege" => AclKind::Database,
            "pg_has_role" => AclKind::Role,
            _ => return self.evaluate_fixed_privilege(function, args),
        };
        let (Datum::Text(list), mut args) = args.split_last()? else { return None };
        let mut column = None;
        if function == "has_column_privilege" {
            (column, args) = (args.last(), args.split_last()?.1);
        }
        let (object, user) = args.split_last()?;
        Some(self.inquired_user(user.first(), kind).and_then(|user| {
            if kind == AclKind::Role {
                return self.has_role(user, object, list);
            }
            let held = self.held(&self.ring.catalog.rights(user), kind, object, column)?;
            let wanted = parse_list(list, kind)?;
            Ok(held.map_or(Datum::Null, |held| {
                let has = held.privileges.intersects(wanted.privileges);
                Datum::Bool(has || held.grantable.intersects(wanted.grantable))
            }))
        }))
    }

    /// Evaluates an inquiry about a kind of object whose privileges cannot be changed.
    fn evaluate_fixed_privilege(&self, function: &str, args: &[Datum]) -> Option<SqlResult<Datum>> {
        let (_, noun, keywords, objects) =
            FIXED_PRIVILEGES.iter().find(|(name, ..)| *name == function)?;
        let [user @ .., object, Datum::Text(list)] = args else { return None };
        let is_object = |(oid, name, _): &&FixedObject| {
            *object == Datum::Oid(*oid) || *object == Datum::text(*name)
        };
        Some(self.inquired_user(user.first(), AclKind::Table).and_then(|user| {
            let is_public = match (objects.iter().find(is_object), object) {
                (Some((.., is_public)), _) => *is_public,
                _ if *noun == "parameter" => false,
                (None, Datum::Text(name)) => {
                    return Err(SqlError::new(
                        SqlState::UndefinedObject,
                        format!("{noun} \"{name}\" does not exist"),
                    ));
                }
                (None, _) => return Ok(Datum::Null),
            };
            let mut has_any = self.ring.catalog.rights(user).is_superuser();
            for word in list.split(',').map(str::trim) {
                let upper = word.to_ascii_uppercase();
                let keyword = upper.trim_end_matches(" WITH GRANT OPTION");
                if !keywords.contains(&keyword) {
                    return Err(unrecognized(word));
                }
                has_any |= is_public && keyword == upper;
            }
            Ok(Datum::Bool(has_any))
        }))
    }

    /// Resolves the optional role argument of an inquiry about an object of this kind.
    fn inquired_user(&self, user: Option<&Datum>, kind: AclKind) -> SqlResult<UserId> {
        let users = &self.ring.catalog.users;
        match user {
            Some(Datum::Text(name)) if kind == AclKind::Role => Ok(users.require(name)?.id),
            Some(Datum::Text(name)) => users.grantee(name),
            Some(Datum::Oid(oid)) => Ok(UserId(*oid)),
            _ => Ok(self.user),
        }
    }

    /// Returns the OID of an object that is given by name or OID.
    fn inquired_oid(&self, kind: AclKind, object: &Datum) -> SqlResult<u32> {
        let name = match object {
            Datum::Text(name) => &**name,
            Datum::Oid(oid) => return Ok(*oid),
            _ => return Ok(0),
        };
        match kind {
            AclKind::Table | AclKind::Column | AclKind::Sequence => self.find_relation(name),
            AclKind::Function => self.find("procedure", name),
            AclKind::Type => self.find("type", name),
            AclKind::Role => Ok(self.ring.catalog.users.require(name)?.id.0),
            AclKind::Schema => match schema_oid(&self.ring.catalog, name) {
                0 => Err(namespaces::undefined(name)),
                oid => Ok(oid),
            },
            AclKind::Database => Ok(self.ring.catalog.databases.require(name)?.id.0),
        }
    }

    /// Returns the privileges on `object` or on its `column`, or `None` if it does not exist.
    fn held(
        &self,
        rights: &Rights<'_>,
        kind: AclKind,
        object: &Datum,
        column: Option<&Datum>,
    ) -> SqlResult<Option<Held>> {
        let (catalog, oid) = (&self.ring.catalog, self.inquired_oid(kind, object)?);
        let (securable, is_built_in) = match kind {
            AclKind::Function => (
                catalog.functions.by_oid(oid).map(|def| Securable::function(def)),
                super::function_deparse::function_name(oid).is_some(),
            ),
            AclKind::Type => (
                catalog.types.by_oid(oid).map(|def| Securable::user_type(def)),
                SqlType::from_oid(oid).is_some(),
            ),
            AclKind::Schema => (
                catalog.namespaces.by_id(NamespaceId(oid)).map(Securable::schema),
                schemas(catalog).any(|schema| schema.oid == oid),
            ),
            AclKind::Database => {
                (catalog.databases.get(DatabaseId(oid)).map(Securable::database), false)
            }
            _ => return self.held_on_relation(rights, kind, oid, column),
        };
        let public = Privileges::USAGE | Privileges::EXECUTE;
        let built_in = is_built_in.then(|| Held::on_built_in(rights, public));
        Ok(securable.map(|securable| Held::on(rights, &securable)).or(built_in))
    }

    /// Returns the privileges on a relation. For `AclKind::Column`, adds those on `column`, or on
    /// any column if it is `None`.
    fn held_on_relation(
        &self,
        rights: &Rights<'_>,
        kind: AclKind,
        oid: u32,
        column: Option<&Datum>,
    ) -> SqlResult<Option<Held>> {
        let Some((_, name)) = self.relation_name(oid) else { return Ok(None) };
        let table = self.ring.catalog.by_id(TableId(oid));
        if kind == AclKind::Sequence && table.is_none_or(|table| table.sequence().is_none()) {
            let message = format!("\"{name}\" is not a sequence");
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        let names: Vec<Option<&str>> = match (table, virtual_table::by_oid(oid)) {
            (Some(table), _) => {
                table.columns.iter().map(|c| (!c.hidden).then_some(c.name.as_str())).collect()
            }
            (_, Some(system)) => system.columns.iter().map(|(name, _)| Some(*name)).collect(),
            _ => Vec::new(),
        };
        let positions = match column {
            Some(column) => {
                match column_position(table.map(|table| &**table), &names, column, name)? {
                    Some(position) => position..position + 1,
                    None => return Ok(None),
                }
            }
            None => 0..if kind == AclKind::Column { names.len() } else { 0 },
        };
        let Some(table) = table else {
            let reads =
                restricted_catalog(TableId(oid)).is_none() || rights.includes(READ_ALL_DATA);
            let public = if reads { Privileges::SELECT } else { Privileges::NONE };
            return Ok(Some(Held::on_built_in(rights, public)));
        };
        let columns = positions.map(|at| Held::on(rights, &Securable::column(table, at as u16)));
        Ok(Some(columns.fold(Held::on(rights, &Securable::relation(table)), Held::union)))
    }

    fn has_role(&self, user: UserId, role: &Datum, list: &str) -> SqlResult<Datum> {
        let catalog = &self.ring.catalog;
        let role = UserId(self.inquired_oid(AclKind::Role, role)?);
        let mut has_any = false;
        for word in list.split(',').map(str::trim) {
            let upper = word.to_ascii_uppercase();
            has_any |= match upper.split_once(' ').unwrap_or((&upper, "")) {
                ("USAGE", "") => catalog.rights(user).includes(role),
                ("MEMBER", "") => catalog.users.is_member(user, role),
                ("USAGE" | "MEMBER", "WITH ADMIN OPTION" | "WITH GRANT OPTION") => {
                    catalog.users.is_admin(user, role)
                }
                _ => return Err(unrecognized(word)),
            };
        }
        Ok(Datum::Bool(has_any))
    }
}

/// Returns the position of a `column` given by name or number among the `names` of the columns of
/// `relation`, in which hidden columns are `None`. Fails with 42703 for an unknown name.
fn column_position(
    table: Option<&basalt_types::schema::TableDef>,
    names: &[Option<&str>],
    column: &Datum,
    relation: &str,
) -> SqlResult<Option<usize>> {
    match column {
        Datum::Text(name) => match names.iter().position(|known| *known == Some(&**name)) {
            Some(position) => Ok(Some(position)),
            None => {
                let message =
                    format!("column \"{name}\" of relation \"{relation}\" does not exist");
                Err(SqlError::new(SqlState::UndefinedColumn, message))
            }
        },
        Datum::Int2(number) => {
            let position = match table {
                Some(table) => table.position_of_attnum((*number).into()),
                None => usize::try_from(*number).ok().and_then(|number| number.checked_sub(1)),
            };
            Ok(position.filter(|at| names.get(*at).is_some_and(Option::is_some)))
        }
        _ => Ok(None),
    }
}

/// Parses a comma-separated list of privileges and grant options. Fails with 22023 if one does not
/// apply to objects of this kind.
fn parse_list(list: &str, kind: AclKind) -> SqlResult<Held> {
    let mut wanted = Held { privileges: Privileges::NONE, grantable: Privileges::NONE };
    for word in list.split(',').map(str::trim) {
        let upper = word.to_ascii_uppercase();
        let (keyword, set) = match upper.strip_suffix(" WITH GRANT OPTION") {
            Some(keyword) => (keyword, &mut wanted.grantable),
            None => (upper.as_str(), &mut wanted.privileges),
        };
        *set |= parse_keyword(keyword, kind.all()).ok_or_else(|| unrecognized(word))?;
    }
    Ok(wanted)
}
