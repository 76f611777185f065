//! The system catalogs for server-level objects: databases, schemas, roles, settings and access
//! methods.

use std::collections::BTreeMap;

use basalt_base::NamespaceId;
use basalt_catalog::access::AclObject;
use basalt_catalog::databases::DatabaseDef;
use basalt_catalog::roles::{ADMIN, DefaultScope, Membership, User};
use basalt_types::SqlType::{
    Bool, Char, Int4, Interval, Name, Oid, OidArray, Regproc, Text, TextArray, TimestampTz, Xid,
};
use basalt_types::datetime::zone::{self, TimeZone};
use basalt_types::index_options::TreeMethod;
use basalt_types::inverted::InvertedMethod;
use basalt_types::privilege::RoleAttribute::{
    self, BypassRls, CreateDb, CreateRole, Inherit, Login, Replication, Superuser,
};
use basalt_types::{Datum, datetime};

use super::acl::stored_acl;
use super::types_and_functions::{PLPGSQL, PLPGSQL_HANDLERS, no_function};
use super::{HEAP, SchemaInfo, schemas, table};
use crate::virtual_table::{VirtualTable, VirtualTableContext, array, letter, text, text_or_null};

/// PostgreSQL's encoding ID for UTF8.
const UTF8: i32 = 6;
/// The value that stands for every password in the views that all roles may read.
const HIDDEN_PASSWORD: &str = "********";

pub(super) static TABLES: [VirtualTable; 15] = [
    table(
        3079,
        "pg_extension",
        &[
            ("oid", Oid),
            ("extname", Name),
            ("extowner", Oid),
            ("extnamespace", Oid),
            ("extrelocatable", Bool),
            ("extversion", Text),
            ("extconfig", OidArray),
            ("extcondition", TextArray),
        ],
        super::extensions::installed,
    ),
    table(
        2615,
        "pg_namespace",
        &[("oid", Oid), ("nspname", Name), ("nspowner", Oid), ("nspacl", TextArray)],
        namespaces,
    ),
    table(
        1262,
        "pg_database",
        &[
            ("oid", Oid),
            ("datname", Name),
            ("datdba", Oid),
            ("encoding", Int4),
            ("datlocprovider", Char),
            ("datistemplate", Bool),
            ("datallowconn", Bool),
            ("datconnlimit", Int4),
            ("datfrozenxid", Xid),
            ("datminmxid", Xid),
            ("dattablespace", Oid),
            ("datcollate", Text),
            ("datctype", Text),
            ("daticulocale", Text),
            ("datcollversion", Text),
            ("datacl", TextArray),
        ],
        databases,
    ),
    table(
        1213,
        "pg_tablespace",
        &[
            ("oid", Oid),
            ("spcname", Name),
            ("spcowner", Oid),
            ("spcacl", TextArray),
            ("spcoptions", TextArray),
        ],
        tablespaces,
    ),
    table(
        2601,
        "pg_am",
        &[("oid", Oid), ("amname", Name), ("amhandler", Regproc), ("amtype", Char)],
        access_methods,
    ),
    table(
        2612,
        "pg_language",
        &[
            ("oid", Oid),
            ("lanname", Name),
            ("lanowner", Oid),
            ("lanispl", Bool),
            ("lanpltrusted", Bool),
            ("lanplcallfoid", Oid),
            ("laninline", Oid),
            ("lanvalidator", Oid),
            ("lanacl", TextArray),
        ],
        languages,
    ),
    table(
        12_020,
        "pg_roles",
        &[
            ("rolname", Name),
            ("rolsuper", Bool),
            ("rolinherit", Bool),
            ("rolcreaterole", Bool),
            ("rolcreatedb", Bool),
            ("rolcanlogin", Bool),
            ("rolreplication", Bool),
            ("rolconnlimit", Int4),
            ("rolpassword", Text),
            ("rolvaliduntil", TimestampTz),
            ("rolbypassrls", Bool),
            ("rolconfig", TextArray),
            ("oid", Oid),
        ],
        roles,
    ),
    table(
        1260,
        "pg_authid",
        &[
            ("oid", Oid),
            ("rolname", Name),
            ("rolsuper", Bool),
            ("rolinherit", Bool),
            ("rolcreaterole", Bool),
            ("rolcreatedb", Bool),
            ("rolcanlogin", Bool),
            ("rolreplication", Bool),
            ("rolbypassrls", Bool),
            ("rolconnlimit", Int4),
            ("rolpassword", Text),
            ("rolvaliduntil", TimestampTz),
        ],
        authids,
    ),
    table(
        12_021,
        "pg_user",
        &[
            ("usename", Name),
            ("usesysid", Oid),
            ("usecreatedb", Bool),
            ("usesuper", Bool),
            ("userepl", Bool),
            ("usebypassrls", Bool),
            ("passwd", Text),
            ("valuntil", TimestampTz),
            ("useconfig", TextArray),
        ],
        users,
    ),
    table(
        12_022,
        "pg_group",
        &[("groname", Name), ("grosysid", Oid), ("grolist", OidArray)],
        groups,
    ),
    table(
        1261,
        "pg_auth_members",
        &[("roleid", Oid), ("member", Oid), ("grantor", Oid), ("admin_option", Bool)],
        memberships,
    ),
    table(
        2964,
        "pg_db_role_setting",
        &[("setdatabase", Oid), ("setrole", Oid), ("setconfig", TextArray)],
        role_settings,
    ),
    table(
        crate::virtual_table::PG_SETTINGS,
        "pg_settings",
        &[
            ("name", Text),
            ("setting", Text),
            ("unit", Text),
            ("category", Text),
            ("short_desc", Text),
            ("extra_desc", Text),
            ("context", Text),
            ("vartype", Text),
            ("source", Text),
            ("min_val", Text),
            ("max_val", Text),
            ("enumvals", TextArray),
            ("boot_val", Text),
            ("reset_val", Text),
            ("sourcefile", Text),
            ("sourceline", Int4),
            ("pending_restart", Bool),
        ],
        settings,
    ),
    table(
        12_024,
        "pg_timezone_names",
        &[("name", Text), ("abbrev", Text), ("utc_offset", Interval), ("is_dst", Bool)],
        time_zones,
    ),
    table(
        12_025,
        "pg_timezone_abbrevs",
        &[("abbrev", Text), ("utc_offset", Interval), ("is_dst", Bool)],
        time_zone_abbreviations,
    ),
];

fn namespaces(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |schema: SchemaInfo<'_>| {
        let acl = stored_acl(&view.ring.catalog, AclObject::Schema(NamespaceId(schema.oid)));
        vec![Datum::Oid(schema.oid), text(schema.name), Datum::Oid(schema.owner.0), acl]
    };
    schemas(&view.ring.catalog).map(row).collect()
}

fn databases(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |def: &DatabaseDef| {
        vec![
            Datum::Oid(def.id.0),
            text(def.name.as_str()),
            Datum::Oid(def.owner.0),
            Datum::Int4(UTF8),
            letter(if def.locale.icu_locale().is_some() { 'i' } else { 'c' }),
            Datum::Bool(def.is_template),
            Datum::Bool(def.is_open()),
            Datum::Int4(def.connection_limit),
            Datum::Oid(0),
            Datum::Oid(0),
            Datum::Oid(1663),
            text(def.locale.lc_collate()),
            text(def.locale.lc_ctype()),
            def.locale.icu_locale().map_or(Datum::Null, text),
            Datum::Null,
            stored_acl(&view.ring.catalog, AclObject::Database(def.id)),
        ]
    };
    view.ring.catalog.databases.iter().map(row).collect()
}

fn tablespaces(_: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |oid, name: &str| {
        vec![Datum::Oid(oid), text(name), Datum::Oid(ADMIN.0), Datum::Null, Datum::Null]
    };
    vec![row(1663, "pg_default"), row(1664, "pg_global")]
}

fn access_methods(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row =
        |oid, name: &str, kind| vec![Datum::Oid(oid), text(name), no_function(), letter(kind)];
    let mut rows = vec![row(HEAP, "heap", 't')];
    rows.extend(TreeMethod::ALL.map(|method| row(method.oid(), method.name(), 'i')));
    for method in InvertedMethod::ALL {
        let oid = method.oid();
        if super::extensions::schema_of(&view.ring.catalog, oid).is_some() {
            rows.push(row(oid, method.name(), 'i'));
        }
    }
    rows.push(row(super::VINYL, "vinyl", 't'));
    rows
}

fn languages(_: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |oid: u32, name: &str| {
        // psql's `\dL` lists only the languages that have a call handler.
        let [call, inline, validator] = if oid == PLPGSQL { PLPGSQL_HANDLERS } else { [0; 3] };
        vec![
            Datum::Oid(oid),
            text(name),
            Datum::Oid(ADMIN.0),
            Datum::Bool(oid == PLPGSQL),
            Datum::Bool(matches!(name, "sql" | "plpgsql")),
            Datum::Oid(call),
            Datum::Oid(inline),
            Datum::Oid(validator),
            Datum::Null,
        ]
    };
    vec![row(12, "internal"), row(14, "sql"), row(15, "plugin"), row(PLPGSQL, "plpgsql")]
}

/// Returns one Boolean column for each of these attributes of `role`.
fn flags(role: &User, attributes: &[RoleAttribute]) -> Vec<Datum> {
    attributes.iter().map(|attribute| Datum::Bool(role.has(*attribute))).collect()
}

fn password(role: &User) -> Datum {
    text_or_null(role.verifier.as_ref().map(|verifier| verifier.0.as_str()))
}

fn valid_until(role: &User) -> Datum {
    role.valid_until.map_or(Datum::Null, Datum::Timestamp)
}

/// Returns parameter values as an array of items such as `search_path=app`.
fn config_array(values: &BTreeMap<String, String>) -> Datum {
    array(values.iter().map(|(name, value)| text(format!("{name}={value}"))))
}

/// Returns the values that `ALTER ROLE … SET` has given `role`, or NULL if there are none.
fn config(view: &VirtualTableContext<'_>, role: &User) -> Datum {
    let scope = DefaultScope { role: role.id, database: None };
    view.ring.catalog.users.defaults.by_scope.get(&scope).map_or(Datum::Null, config_array)
}

fn role_settings(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |(scope, values): (&DefaultScope, _)| {
        let database = scope.database.map_or(0, |id| id.0);
        vec![Datum::Oid(database), Datum::Oid(scope.role.0), config_array(values)]
    };
    view.ring.catalog.users.defaults.by_scope.iter().map(row).collect()
}

fn roles(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |role: &User| {
        let mut row = vec![text(role.name.as_str())];
        row.extend(flags(role, &[Superuser, Inherit, CreateRole, CreateDb, Login, Replication]));
        row.extend([Datum::Int4(role.connection_limit), text(HIDDEN_PASSWORD), valid_until(role)]);
        row.extend([Datum::Bool(role.has(BypassRls)), config(view, role), Datum::Oid(role.id.0)]);
        row
    };
    view.ring.catalog.users.iter().map(row).collect()
}

/// Returns the rows of `pg_authid`, which include the password verifiers.
fn authids(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let attributes = [Superuser, Inherit, CreateRole, CreateDb, Login, Replication, BypassRls];
    let row = |role: &User| {
        let mut row = vec![Datum::Oid(role.id.0), text(role.name.as_str())];
        row.extend(flags(role, &attributes));
        row.extend([Datum::Int4(role.connection_limit), password(role), valid_until(role)]);
        row
    };
    view.ring.catalog.users.iter().map(row).collect()
}

fn users(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    login_roles(view, |_| text(HIDDEN_PASSWORD))
}

/// Returns the rows of `pg_shadow`, which include the password verifiers.
pub(super) fn shadow(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    login_roles(view, password)
}

fn login_roles(view: &VirtualTableContext<'_>, password: fn(&User) -> Datum) -> Vec<Vec<Datum>> {
    let row = |role: &User| {
        let mut row = vec![text(role.name.as_str()), Datum::Oid(role.id.0)];
        row.extend(flags(role, &[CreateDb, Superuser, Replication, BypassRls]));
        row.extend([password(role), valid_until(role), config(view, role)]);
        row
    };
    view.ring.catalog.users.iter().filter(|role| role.has(Login)).map(row).collect()
}

fn groups(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let users = &view.ring.catalog.users;
    let row = |role: &User| {
        let direct = users.memberships().filter(|membership| membership.role == role.id);
        let members = direct.map(|membership| Datum::Oid(membership.member.0));
        vec![text(role.name.as_str()), Datum::Oid(role.id.0), array(members)]
    };
    users.iter().filter(|role| !role.has(Login)).map(row).collect()
}

fn memberships(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |&Membership { role, member, grantor, admin_option }: &Membership| {
        let mut row = [role, member, grantor].map(|id| Datum::Oid(id.0)).to_vec();
        row.push(Datum::Bool(admin_option));
        row
    };
    view.ring.catalog.users.memberships().map(row).collect()
}

fn settings(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |s: &crate::virtual_table::SettingRow| {
        let mut row = vec![
            text(s.name.as_str()),
            text(s.value.as_str()),
            s.unit.map_or(Datum::Null, text),
            text("Client Connection Defaults"),
            text(s.description.as_str()),
            Datum::Null,
            text(s.context),
            text(s.ty),
            text(if s.value == s.default { "default" } else { "session" }),
            s.range.map_or(Datum::Null, |(min, _)| text(min.to_string())),
            s.range.map_or(Datum::Null, |(_, max)| text(max.to_string())),
            if s.choices.is_empty() {
                Datum::Null
            } else {
                Datum::Array(s.choices.iter().copied().map(text).collect())
            },
        ];
        row.extend([text(s.default.as_str()), text(s.default.as_str())]);
        row.resize(16, Datum::Null);
        row.push(Datum::Bool(false));
        row
    };
    view.settings.iter().map(row).collect()
}

fn offset(seconds: i32) -> Datum {
    Datum::Interval(datetime::Interval::new(0, 0, i64::from(seconds) * datetime::SECOND_MICROS))
}

fn time_zones(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |zone: TimeZone| {
        let now = zone.offset_at(view.now);
        let is_daylight = Datum::Bool(now.is_daylight);
        vec![text(zone.name()), text(&*now.abbreviation), offset(now.seconds), is_daylight]
    };
    TimeZone::all().map(row).collect()
}

fn time_zone_abbreviations(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row =
        |(name, seconds, is_daylight)| vec![text(name), offset(seconds), Datum::Bool(is_daylight)];
    zone::abbreviations_at(view.now).map(row).collect()
}
