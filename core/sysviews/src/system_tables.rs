//! The `_pico_*` system tables, which expose the topology, catalog, roles and parameters in a form
//! compatible with Picodata's scripts.
//!
//! Structured values are JSON. No table contains a password, verifier or other secret.

use std::borrow::Cow;

use basalt_base::{CatalogVersion, GroupId, IndexId, InstanceId, UserId};
use basalt_catalog::access::AclObject;
use basalt_catalog::ddl::namespaces::PG_CATALOG;
use basalt_catalog::roles::{self, Membership, User};
use basalt_cluster::parameters::PARAMETERS;
use basalt_cluster::ring::RingState;
use basalt_cluster::topology::{FailureDomain, IncarnationState, Instance};
use basalt_runtime::Wall;
use basalt_types::Datum;
use basalt_types::SqlType::{self, Bool, Float8, Int8, Json, Text, TimestampTz};
use basalt_types::privilege::{AclKind, Privileges, RoleAttribute};
use basalt_types::schema::{Distribution, Engine, IndexColumn, RelationKind, TableDef};
use serde_json::{Value, json};

use super::plugin_tables;
use super::virtual_table::{
    VirtualColumn, VirtualTable, VirtualTableContext, bigint, text, text_or_null,
};

/// The number of seconds from the Unix epoch to PostgreSQL's epoch, 2000-01-01.
const POSTGRES_EPOCH_SECONDS: i64 = 946_684_800;
/// The first OID of the system tables, in a range that PostgreSQL does not use.
const FIRST_OID: u32 = 15_000;

const fn table(
    offset: u32,
    name: &'static str,
    columns: &'static [VirtualColumn],
    rows: fn(&VirtualTableContext<'_>) -> Vec<Vec<Datum>>,
) -> VirtualTable {
    VirtualTable { schema: PG_CATALOG, name, oid: FIRST_OID + offset, columns, rows }
}

/// All `_pico_*` tables. An OID offset must never be reused.
pub static TABLES: [VirtualTable; 16] = [
    table(
        0,
        "_pico_instance",
        &[
            ("name", Text),
            ("uuid", Text),
            ("raft_id", Int8),
            ("replicaset_name", Text),
            ("replicaset_uuid", Text),
            ("current_state", Json),
            ("target_state", Json),
            ("failure_domain", Json),
            ("tier", Text),
            ("picodata_version", Text),
            ("sync_incarnation", Int8),
            ("target_state_reason", Text),
            ("target_state_change_time", TimestampTz),
        ],
        instances,
    ),
    table(
        1,
        "_pico_replicaset",
        &[
            ("name", Text),
            ("uuid", Text),
            ("current_master_name", Text),
            ("target_master_name", Text),
            ("tier", Text),
            ("weight", Float8),
            ("weight_origin", Text),
            ("state", Text),
            ("current_config_version", Int8),
            ("target_config_version", Int8),
        ],
        replicasets,
    ),
    table(
        2,
        "_pico_tier",
        &[
            ("name", Text),
            ("replication_factor", Int8),
            ("can_vote", Bool),
            ("bucket_count", Int8),
            ("is_default", Bool),
            ("vshard_bootstrapped", Bool),
            ("is_arbiter", Bool),
        ],
        tiers,
    ),
    table(
        3,
        "_pico_bucket",
        &[
            ("tier_name", Text),
            ("bucket_id_start", Int8),
            ("bucket_id_end", Int8),
            ("state", Text),
            ("current_replicaset_name", Text),
            ("target_replicaset_name", Text),
        ],
        buckets,
    ),
    table(
        4,
        "_pico_table",
        &[
            ("id", Int8),
            ("name", Text),
            ("distribution", Json),
            ("format", Json),
            ("schema_version", Int8),
            ("operable", Bool),
            ("engine", Text),
            ("owner", Int8),
            ("description", Text),
            ("opts", Json),
        ],
        tables,
    ),
    table(
        5,
        "_pico_index",
        &[
            ("table_id", Int8),
            ("id", Int8),
            ("name", Text),
            ("type", Text),
            ("opts", Json),
            ("parts", Json),
            ("operable", Bool),
            ("schema_version", Int8),
        ],
        indexes,
    ),
    table(
        6,
        "_pico_peer_address",
        &[("raft_id", Int8), ("address", Text), ("connection_type", Text)],
        peer_addresses,
    ),
    table(7, "_pico_property", &[("key", Text), ("value", Text)], properties),
    table(8, "_pico_db_config", &[("key", Text), ("scope", Text), ("value", Text)], db_config),
    table(
        9,
        "_pico_user",
        &[
            ("id", Int8),
            ("name", Text),
            ("schema_version", Int8),
            ("auth", Text),
            ("owner", Int8),
            ("type", Text),
        ],
        users,
    ),
    table(
        10,
        "_pico_privilege",
        &[
            ("grantor_id", Int8),
            ("grantee_id", Int8),
            ("privilege", Text),
            ("object_type", Text),
            ("object_id", Int8),
            ("schema_version", Int8),
        ],
        privileges,
    ),
    table(
        11,
        "_pico_plugin",
        &[
            ("name", Text),
            ("enabled", Bool),
            ("services", Json),
            ("version", Text),
            ("description", Text),
            ("migration_list", Json),
        ],
        plugin_tables::plugins,
    ),
    table(
        12,
        "_pico_service",
        &[
            ("plugin_name", Text),
            ("name", Text),
            ("version", Text),
            ("tiers", Json),
            ("description", Text),
        ],
        plugin_tables::services,
    ),
    table(
        13,
        "_pico_service_route",
        &[
            ("plugin_name", Text),
            ("plugin_version", Text),
            ("service_name", Text),
            ("instance_name", Text),
            ("poison", Bool),
        ],
        plugin_tables::routes,
    ),
    table(
        14,
        "_pico_plugin_migration",
        &[("plugin_name", Text), ("migration_file", Text), ("hash", Text)],
        plugin_tables::migrations,
    ),
    table(
        15,
        "_pico_plugin_config",
        &[("plugin", Text), ("version", Text), ("entity", Text), ("key", Text), ("value", Json)],
        plugin_tables::config,
    ),
];

fn instances(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    view.ring.instances.values().map(|i| instance(view, i)).collect()
}

fn instance(view: &VirtualTableContext<'_>, i: &Instance) -> Vec<Datum> {
    let set = view.ring.replicasets.get(&i.replicaset);
    vec![
        text(i.name.as_str()),
        text(i.uuid.to_string()),
        bigint(i.id.0),
        text_or_null(set.map(|s| s.name.as_str())),
        text_or_null(set.map(|s| s.uuid.to_string())),
        state(&i.current),
        state(&i.target),
        failure_domain(&i.failure_domain),
        text(i.tier.as_str()),
        text(i.version.as_str()),
        bigint(i.current.incarnation),
        text(i.target_reason.as_str()),
        timestamp(i.target_changed),
    ]
}

/// Returns the UUID of the instance `id` as text, or NULL if there is no such instance.
pub(crate) fn instance_uuid(ring: &RingState, id: Option<InstanceId>) -> Datum {
    text_or_null(id.and_then(|id| ring.instances.get(&id)).map(|found| found.uuid.to_string()))
}

/// Returns the `name` that is derived from the instance with `uuid`, or NULL if there is none.
pub(crate) fn instance_name<'r>(
    ring: &'r RingState,
    uuid: &str,
    name: impl FnOnce(&'r Instance) -> Option<&'r str>,
) -> Datum {
    let has_uuid = |found: &&Instance| found.uuid.to_string().eq_ignore_ascii_case(uuid);
    text_or_null(ring.instances.values().find(has_uuid).and_then(name))
}

/// Formats an instance state as JSON with its name and incarnation, such as `["Online", 1]`.
fn state(state: &IncarnationState) -> Datum {
    json_text(&json!([state.state.name(), state.incarnation]))
}

fn failure_domain(domain: &FailureDomain) -> Datum {
    json_text(&json!(*domain.0))
}

fn json_text(value: &Value) -> Datum {
    text(value.to_string())
}

fn timestamp(at: Wall) -> Datum {
    let micros = i64::try_from(at.0).unwrap_or(i64::MAX);
    Datum::Timestamp(micros.saturating_sub(POSTGRES_EPOCH_SECONDS * 1_000_000))
}

fn replicasets(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let name = |id: Option<InstanceId>| {
        text_or_null(id.and_then(|id| view.ring.instances.get(&id)).map(|i| i.name.as_str()))
    };
    let row = |s: &basalt_cluster::topology::Replicaset| {
        vec![
            text(s.name.as_str()),
            text(s.uuid.to_string()),
            name(s.current_master),
            name(s.target_master),
            text(s.tier.as_str()),
            Datum::Float8(f64::from(s.weight)),
            text("auto"),
            text(s.state.name()),
            bigint(u64::from(s.current_master.is_some())),
            bigint(u64::from(s.target_master.is_some())),
        ]
    };
    view.ring.replicasets.values().map(row).collect()
}

fn tiers(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |t: &basalt_catalog::tier::Tier| {
        vec![
            text(t.name.as_str()),
            bigint(t.replication_factor),
            Datum::Bool(t.can_vote),
            bigint(t.buckets.count()),
            Datum::Bool(t.is_default),
            Datum::Bool(t.founder.is_some()),
            Datum::Bool(t.is_arbiter),
        ]
    };
    view.ring.tiers.values().map(row).collect()
}

/// Implements `_pico_bucket(tier)`: returns a tier's bucket ranges and their owners as JSON, for
/// drivers that route statements to the owning replica set. Returns `None` if the tier does not
/// exist.
pub fn bucket_ranges(ring: &RingState, tier: &str) -> Option<String> {
    let buckets = ring.tiers.get(tier)?.buckets;
    let uuid = |id: &GroupId| ring.replicasets.get(id).map(|set| set.uuid.to_string());
    let ranges = ring.buckets.ranges_in(buckets).iter().map(|range| {
        json!({
            "tier_name": tier,
            "bucket_id_start": buckets.number(range.first),
            "bucket_id_end": buckets.number(range.last),
            "state": "active",
            "current_replicaset_uuid": uuid(&range.owner),
            "target_replicaset_uuid": uuid(&range.owner),
        })
    });
    Some(Value::Array(ranges.collect()).to_string())
}

fn buckets(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let name = |id: GroupId| text_or_null(view.ring.replicasets.get(&id).map(|s| s.name.as_str()));
    let rows = view.ring.tiers.values().flat_map(|tier| {
        let number = |id| bigint(tier.buckets.number(id).unwrap_or_default());
        view.ring.buckets.ranges_in(tier.buckets).iter().map(move |range| {
            let (first, last, owner) = (number(range.first), number(range.last), name(range.owner));
            vec![text(&*tier.name), first, last, text("active"), owner.clone(), owner]
        })
    });
    rows.collect()
}

fn tables(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |t: &TableDef| {
        let opts = if t.unlogged { json!([{"unlogged": true}]) } else { json!([]) };
        vec![
            bigint(t.id.0),
            text(t.name.as_str()),
            json_text(&distribution(t)),
            json_text(&format(t)),
            bigint(t.version.0),
            Datum::Bool(true),
            text(match t.engine {
                Engine::Memtx => "memtx",
                Engine::Vinyl => "vinyl",
            }),
            bigint(t.owner.0),
            text(""),
            json_text(&opts),
        ]
    };
    let tables = view.ring.catalog.tables.iter();
    tables.filter(|t| t.kind == RelationKind::Table).map(|t| row(t)).collect()
}

/// Formats a table's distribution as Picodata does:
/// `{"ShardedImplicitly":[["a"],"murmur3","default"]}` or `{"Global":null}`.
fn distribution(table: &TableDef) -> Value {
    match &table.distribution {
        Distribution::Global => json!({"Global": null}),
        Distribution::Sharded { columns, tier } => {
            let names: Vec<&str> =
                columns.iter().map(|&k| table.columns[usize::from(k)].name.as_str()).collect();
            match tier.is_home {
                true => json!({"Home": [names, tier.buckets.first().0, tier.buckets.last().0]}),
                false => json!({"ShardedImplicitly": [names, "murmur3", tier.name]}),
            }
        }
    }
}

fn format(table: &TableDef) -> Value {
    let column = |c: &basalt_types::schema::ColumnDef| json!({"name": c.name, "field_type": field_type(c.ty), "is_nullable": c.nullable});
    table.columns.iter().map(column).collect()
}

/// Returns Picodata's name for a type, from which drivers choose the encoding of a distribution
/// key. A type that drivers cannot hash keeps its SQL name, which they reject.
fn field_type(ty: SqlType) -> Cow<'static, str> {
    let name = match ty.hashed_as() {
        Some(Int8) => "integer",
        Some(Text) => "string",
        Some(Float8) => "double",
        Some(SqlType::Numeric) => "decimal",
        Some(TimestampTz) => "datetime",
        _ => return ty.sql_name(),
    };
    name.into()
}

fn indexes(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    let tables = view.ring.catalog.tables.iter();
    for table in tables.filter(|t| t.kind == RelationKind::Table) {
        let key: Vec<IndexColumn> = table
            .declared_key()
            .iter()
            .map(|&column| IndexColumn { column, descending: false, nulls_first: false })
            .collect();
        rows.push(index(table, table.primary_key_id, &table.primary_key_name, &key, true));
        for i in table.declared_indexes() {
            rows.push(index(table, i.id, &i.name, &i.columns, i.unique));
        }
    }
    rows
}

fn index(
    table: &TableDef,
    id: IndexId,
    name: &str,
    columns: &[IndexColumn],
    unique: bool,
) -> Vec<Datum> {
    let part = |key: &IndexColumn| {
        let column = &table.columns[usize::from(key.column)];
        json!({
            "field": column.name,
            "type": field_type(column.ty),
            "is_nullable": column.nullable,
            "sort_order": if key.descending { "desc" } else { "asc" },
        })
    };
    vec![
        bigint(table.id.0),
        bigint(id.0),
        text(name),
        text("tree"),
        json_text(&json!([{"unique": unique}])),
        json_text(&columns.iter().map(part).collect()),
        Datum::Bool(true),
        bigint(table.version.0),
    ]
}

fn peer_addresses(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for i in view.ring.instances.values().filter(|i| i.is_member()) {
        let e = &i.endpoints;
        for (address, kind) in [(&e.peer, "iproto"), (&e.pg, "pgproto"), (&e.http, "http")] {
            if !address.is_empty() {
                rows.push(vec![bigint(i.id.0), text(address.as_str()), text(kind)]);
            }
        }
    }
    rows
}

fn properties(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let ring = view.ring;
    let mut rows = Vec::new();
    let mut add = |key: &str, value: String| rows.push(vec![text(key), text(value)]);
    if let Some(cluster) = &ring.cluster {
        add("cluster_name", cluster.name.clone());
        add("cluster_uuid", cluster.uuid.to_string());
        add("cluster_version", cluster.version.to_string());
    }
    add("system_catalog_version", ring.catalog.version.to_string());
    add("global_schema_version", ring.catalog.schema_version.to_string());
    add("next_schema_version", CatalogVersion(ring.catalog.version.0 + 1).to_string());
    add("topology_version", ring.topology_version.0.to_string());
    rows
}

fn db_config(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let mut rows = Vec::new();
    for parameter in PARAMETERS {
        let own = view.ring.config.iter().filter(|((key, _), _)| key == parameter.name);
        let tier_overrides = own.filter(|((_, tier), _)| !tier.is_empty());
        let value = view.ring.config_value(parameter.name, "").unwrap_or_default();
        rows.push(vec![text(parameter.name), text(""), text(value.as_str())]);
        for ((_, tier), value) in tier_overrides {
            rows.push(vec![text(parameter.name), text(tier.as_str()), text(value.as_str())]);
        }
    }
    rows
}

fn users(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let row = |u: &User| {
        vec![
            bigint(u.id.0),
            text(u.name.as_str()),
            Datum::Int8(0),
            text_or_null(u.verifier.as_ref().map(|_| "scram-sha256")),
            bigint(u.creator.0),
            text(if u.has(RoleAttribute::Login) { "user" } else { "role" }),
        ]
    };
    view.ring.catalog.users.iter().map(row).collect()
}

/// The predefined roles that stand for Picodata's privileges on all objects of a kind, as (role,
/// privilege, object type).
const WILDCARD_ROLES: [(UserId, &str, &str); 8] = [
    (roles::READ_ALL_DATA, "read", "table"),
    (roles::WRITE_ALL_DATA, "write", "table"),
    (roles::CREATE_TABLES, "create", "table"),
    (roles::ALTER_TABLES, "alter", "table"),
    (roles::DROP_TABLES, "drop", "table"),
    (roles::CREATE_ROLES, "create", "user"),
    (roles::ALTER_ROLES, "alter", "user"),
    (roles::DROP_ROLES, "drop", "user"),
];

/// Returns the memberships in roles, and the privileges that were granted on relations, schemas and
/// roles to anyone but their owners.
fn privileges(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let catalog = &view.ring.catalog;
    let mut rows = Vec::new();
    let mut add = |grantor: UserId, grantee: UserId, privilege: &str, kind: &str, id: i64| {
        let (grantor, grantee) = (bigint(grantor.0), bigint(grantee.0));
        let (id, version) = (Datum::Int8(id), Datum::Int8(0));
        rows.push(vec![grantor, grantee, text(privilege), text(kind), id, version]);
    };
    for &Membership { role, member, grantor, .. } in catalog.users.memberships() {
        match WILDCARD_ROLES.iter().find(|(known, ..)| *known == role) {
            Some((_, privilege, kind)) => add(grantor, member, privilege, kind, -1),
            None => add(grantor, member, "execute", "role", role.0.into()),
        }
    }
    for (object, acl) in catalog.stored_acls() {
        let (kind, id) = match object {
            AclObject::Relation(id) => ("table", id.0),
            AclObject::Schema(id) => ("schema", id.0),
            AclObject::Role(id) if catalog.users.has(id, RoleAttribute::Login) => ("user", id.0),
            AclObject::Role(id) => ("role", id.0),
            _ => continue,
        };
        let owner = catalog.securable(object).filter(|s| s.kind != AclKind::Role).map(|s| s.owner);
        for item in acl.items.iter().filter(|item| Some(item.grantee) != owner) {
            for name in privilege_names(item.privileges) {
                add(item.grantor, item.grantee, &name, kind, id.into());
            }
        }
    }
    rows
}

/// Names `privileges` in Picodata's terms where it has one, and in PostgreSQL's otherwise.
fn privilege_names(mut privileges: Privileges) -> Vec<String> {
    let mut names = Vec::new();
    for (set, name) in [(Privileges::SELECT, "read"), (Privileges::WRITE, "write")] {
        if privileges.contains(set) {
            names.push(name.to_owned());
            privileges = privileges - set;
        }
    }
    names.extend(privileges.iter().map(|privilege| privilege.keyword().to_lowercase()));
    names
}
