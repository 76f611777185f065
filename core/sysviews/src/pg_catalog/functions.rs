//! System information functions that read the catalog: visibility, object names and definitions,
//! privileges, and table sizes on this instance.
//!
//! [`RingFunctions`] implements the catalog functions that do not depend on session state.
//! Functions for features that Basalt lacks, such as extended statistics, return NULL, as
//! PostgreSQL does for an object that does not use the feature. [`oid_aliases`] implements
//! `regclass` and the other OID alias types, [`function_deparse`] the function descriptions, and
//! [`privileges`] the privilege inquiry functions.

mod function_deparse;
mod function_names;
mod index_properties;
pub(super) mod object_identity;
mod oid_aliases;
mod partitions;
mod pretty;
mod privileges;
mod sizes;
pub(super) mod stored_text;
mod type_sizes;
mod updatability;

use basalt_base::{
    DatabaseId, IndexId, InstanceId, SqlError, SqlResult, SqlState, TableId, UserId,
};
use basalt_catalog::canonical_form::Style;
use basalt_catalog::catalog::Access;
use basalt_catalog::ddl::{PG_NAMESPACE, namespaces};
use basalt_catalog::replication::is_publishable;
use basalt_catalog::roles::{ADMIN, MONITOR, READ_ALL_STATS};
use basalt_cluster::ring::RingState;
use basalt_expr::CatalogFunctions;
use basalt_expr::function::Function;
use basalt_types::privilege::Privileges;
use basalt_types::schema::TableDef;
use basalt_types::sequence::SequenceDef;
use basalt_types::{Datum, quote_identifier};

use super::deparse::{constraint_definition, index_definition, view_definition};
use super::{PUBLIC_COMMENT, acl, schema_oid};
use crate::system_tables::{bucket_ranges, instance_name, instance_uuid};
use crate::virtual_table;

/// Evaluates catalog functions for one session, using its user and search path.
#[derive(Clone, Copy)]
pub struct RingFunctions<'a> {
    pub ring: &'a RingState,
    pub user: UserId,
    /// The session's search path. `pg_catalog` is searched first unless the path lists it
    /// explicitly.
    pub search_path: &'a [String],
    /// The start time of this instance, in microseconds since 2000-01-01 UTC.
    pub started: i64,
    /// Returns the size in bytes of a table's rows and indexes on this instance.
    pub table_bytes: &'a dyn Fn(TableId) -> u64,
    /// Returns the part of that size that one secondary index takes.
    pub index_bytes: &'a dyn Fn(TableId, IndexId) -> u64,
    /// Returns the time at which a table was last sampled, in microseconds since 2000-01-01 UTC.
    pub sampled_at: &'a dyn Fn(TableId) -> Option<i64>,
    /// Returns the sequence number and the size in bytes of each WAL segment of this instance.
    pub wal_segments: &'a dyn Fn() -> Vec<(u64, u64)>,
    /// The address at which this instance accepts clients, as `host:port`.
    pub address: &'a str,
    /// This instance, or `None` if the evaluator only names objects.
    pub instance: Option<InstanceId>,
    /// The leader of the ring, or `None` if this instance knows of none.
    pub ring_leader: Option<InstanceId>,
}

impl CatalogFunctions for RingFunctions<'_> {
    fn call(&self, function: &Function, args: &[Datum]) -> SqlResult<Datum> {
        // Arguments of OID alias types, such as `regclass`, are reduced to their OID.
        let oid = |arg: &Datum| match arg {
            Datum::Object { oid, .. } => Datum::Oid(*oid),
            other => other.clone(),
        };
        let args: Vec<Datum> = args.iter().map(oid).collect();
        match self.evaluate(&function.name, &args) {
            Some(result) => result,
            None if matches!(function.body, basalt_expr::function::Body::User(_)) => {
                Err(basalt_expr::user_function::not_procedural(function))
            }
            None => Err(SqlError::unsupported(format_args!("{}()", function.name))),
        }
    }
}

impl<'a> RingFunctions<'a> {
    /// Returns an evaluator that names objects as `admin` would see them with `search_path`.
    pub fn for_names(ring: &'a RingState, search_path: &'a [String]) -> RingFunctions<'a> {
        RingFunctions {
            ring,
            user: ADMIN,
            search_path,
            started: 0,
            table_bytes: &|_| 0,
            index_bytes: &|_, _| 0,
            sampled_at: &|_| None,
            wal_segments: &Vec::new,
            address: "",
            instance: None,
            ring_leader: None,
        }
    }

    /// Evaluates the catalog function `name`. Returns `None` if no catalog function matches the
    /// name and arguments.
    fn evaluate(&self, name: &str, args: &[Datum]) -> Option<SqlResult<Datum>> {
        Some(match (name, args) {
            ("current_schema", []) => {
                let first = self.effective_search_path().find(|name| !is_temporary(name));
                Ok(first.map_or(Datum::Null, Datum::text))
            }
            ("pg_my_temp_schema", []) => Ok(Datum::Oid(self.own_temporary_schema())),
            ("pg_is_other_temp_schema", [Datum::Oid(oid)]) => {
                let schemas = &self.ring.catalog.namespaces;
                let matches =
                    schemas.iter().any(|schema| schema.id.0 == *oid && is_temporary(&schema.name));
                Ok(Datum::Bool(matches && *oid != self.own_temporary_schema()))
            }
            ("current_schemas", [Datum::Bool(implicit)]) => {
                let implicit_too = *implicit;
                let implicit = implicit.then(|| self.implicit_schema()).flatten();
                let is_shown = |name: &&str| implicit_too || !is_temporary(name);
                let all = implicit.into_iter().chain(self.effective_search_path().filter(is_shown));
                Ok(Datum::Array(all.map(Datum::text).collect()))
            }
            ("pg_table_is_visible", [Datum::Oid(oid)]) => Ok(self.relation_is_visible(*oid)),
            ("pg_type_is_visible", [Datum::Oid(oid)]) => Ok(self.type_is_visible(*oid)),
            ("pg_function_is_visible", [Datum::Oid(oid)]) => {
                let def = self.ring.catalog.functions.by_oid(*oid);
                Ok(Datum::Bool(def.is_none_or(|def| self.function_is_visible(def))))
            }
            ("pg_collation_is_visible", [Datum::Oid(oid)]) => {
                Ok(Datum::Bool(self.collation_is_visible(*oid)))
            }
            ("pg_collation_actual_version", [Datum::Oid(oid)]) => {
                Ok(super::collations::version(&self.ring.catalog, *oid))
            }
            // All objects of these kinds are in `pg_catalog`, so they are always visible.
            (
                "pg_conversion_is_visible"
                | "pg_opclass_is_visible"
                | "pg_operator_is_visible"
                | "pg_opfamily_is_visible"
                | "pg_statistics_obj_is_visible"
                | "pg_ts_config_is_visible"
                | "pg_ts_dict_is_visible"
                | "pg_ts_parser_is_visible"
                | "pg_ts_template_is_visible",
                [_],
            ) => Ok(Datum::Bool(true)),
            ("pg_get_userbyid", [Datum::Oid(oid)]) => Ok(self.user_name(*oid)),
            ("pg_get_indexdef", [Datum::Oid(oid)]) => Ok(self.index_definition(*oid, 0, false)),
            ("pg_get_indexdef", [Datum::Oid(oid), Datum::Int4(column), pretty]) => {
                Ok(self.index_definition(*oid, *column, *pretty == Datum::Bool(true)))
            }
            ("pg_get_constraintdef", [Datum::Oid(oid), pretty @ ..]) => {
                let pretty = pretty == [Datum::Bool(true)];
                let name =
                    |table: &TableDef| self.relation_display_name(table.id.0).unwrap_or_default();
                let text = constraint_definition(self.ring, *oid, pretty, name);
                Ok(text_or_null(text.map(|text| self.display(&text))))
            }
            // Expressions are already stored as SQL text, but with OIDs in place of names.
            ("pg_get_expr", [Datum::Text(expr), table, pretty @ ..]) => {
                let convert = || pretty::pretty_expressions(expr, *table == Datum::Oid(0));
                let pretty = (pretty == [Datum::Bool(true)]).then(convert).flatten();
                Ok(Datum::text(self.display(pretty.as_deref().unwrap_or(expr))))
            }
            ("pg_get_serial_sequence", [Datum::Text(table), Datum::Text(column)]) => {
                self.serial_sequence(table, column)
            }
            ("pg_sequence_parameters", [Datum::Oid(oid)]) => self.sequence_parameters(*oid),
            ("pg_ls_waldir", []) => self.wal_files(),
            (
                "pg_stat_get_last_analyze_time" | "pg_stat_get_last_autoanalyze_time",
                [Datum::Oid(oid)],
            ) => Ok((self.sampled_at)(TableId(*oid)).map_or(Datum::Null, Datum::Timestamp)),
            ("pg_get_viewdef", [Datum::Oid(oid), layout @ ..]) => {
                Ok(self.view_definition(*oid, layout))
            }
            ("pg_get_viewdef", [Datum::Text(name), layout @ ..]) => {
                self.find_relation(name).map(|oid| self.view_definition(oid, layout))
            }
            ("pg_get_triggerdef", [Datum::Oid(oid), pretty @ ..]) => {
                Ok(text_or_null(self.trigger_definition(*oid, pretty == [Datum::Bool(true)])))
            }
            ("pg_get_statisticsobjdef_columns", _) => Ok(Datum::Null),
            ("obj_description" | "shobj_description", [Datum::Oid(oid), class @ ..]) => {
                Ok(self.comment(*oid, class.first()))
            }
            ("col_description", [Datum::Oid(table), Datum::Int4(number)]) => {
                let table = self.ring.catalog.by_id(TableId(*table));
                let column =
                    table.and_then(|table| table.columns.get(table.position_of_attnum(*number)?));
                Ok(text_or_null(column.and_then(|column| column.comment.clone())))
            }
            ("_pico_bucket", [Datum::Text(tier)]) => {
                bucket_ranges(self.ring, tier).map(Datum::text).ok_or_else(|| {
                    let message = format!("tier \"{tier}\" does not exist");
                    SqlError::new(SqlState::UndefinedObject, message)
                })
            }
            ("row_security_active", [Datum::Oid(oid)]) => Ok(self.is_secured(*oid)),
            ("row_security_active", [Datum::Text(name)]) => {
                self.find_relation(name).map(|oid| self.is_secured(oid))
            }
            ("pg_relation_is_publishable", [Datum::Oid(oid)]) => {
                let table = self.ring.catalog.by_id(TableId(*oid));
                Ok(Datum::Bool(table.is_some_and(|table| is_publishable(table))))
            }
            ("pg_get_publication_tables", [Datum::Text(name)]) => {
                super::publications::publication_tables(&self.ring.catalog, name)
            }
            ("pg_get_replica_identity_index", [Datum::Oid(oid)]) => {
                Ok(super::publications::identity_index(&self.ring.catalog, *oid))
            }
            ("pg_relation_is_updatable", [Datum::Oid(oid), Datum::Bool(triggers)]) => {
                let tables = &self.ring.catalog.tables;
                Ok(Datum::Int4(updatability::commands(tables, TableId(*oid), *triggers)))
            }
            (
                "pg_column_is_updatable",
                [Datum::Oid(oid), Datum::Int2(column), Datum::Bool(triggers)],
            ) => {
                let (tables, id) = (&self.ring.catalog.tables, TableId(*oid));
                Ok(Datum::Bool(updatability::is_column_updatable(tables, id, *column, *triggers)))
            }
            ("pg_relation_filenode", [Datum::Oid(oid)]) => {
                let has_rows = self.ring.catalog.by_id(TableId(*oid)).is_some_and(|t| t.has_rows());
                Ok(if has_rows { Datum::Oid(*oid) } else { Datum::Null })
            }
            ("pg_last_xact_replay_timestamp", []) => Ok(Datum::Null),
            ("pg_last_wal_receive_lsn" | "pg_last_wal_replay_lsn", []) => Ok(Datum::Null),
            ("pg_conf_load_time", []) => Ok(Datum::Timestamp(self.started)),
            ("pg_is_in_recovery", []) => Ok(Datum::Bool(self.ring.slots.restore.is_some())),
            ("pg_postmaster_start_time", []) => Ok(Datum::Timestamp(self.started)),
            ("pg_is_wal_replay_paused", []) => {
                let state = SqlState::ObjectNotInPrerequisiteState;
                let hint = "Recovery control functions can only be executed during recovery.";
                Err(SqlError::new(state, "recovery is not in progress").with_hint(hint))
            }
            ("pg_database_size", [database]) => self.database_size(database),
            // All databases are in one tablespace.
            ("pg_tablespace_size", [_]) => {
                Ok(self.size_of_databases(self.ring.catalog.databases.iter().map(|def| def.id)))
            }
            ("pico_instance_uuid", []) => Ok(instance_uuid(self.ring, self.instance)),
            ("pico_raft_leader_uuid", []) => Ok(instance_uuid(self.ring, self.ring_leader)),
            ("pico_raft_leader_id", []) => Ok(self
                .ring_leader
                .map_or(Datum::Null, |leader| crate::virtual_table::bigint(leader.0))),
            ("pico_instance_name", [Datum::Text(uuid)]) => {
                Ok(instance_name(self.ring, uuid, |instance| Some(instance.name.as_str())))
            }
            ("pico_tier_name", [Datum::Text(uuid)]) => {
                Ok(instance_name(self.ring, uuid, |instance| Some(instance.tier.as_str())))
            }
            ("pico_replicaset_name", [Datum::Text(uuid)]) => {
                Ok(instance_name(self.ring, uuid, |of| {
                    self.ring.replicasets.get(&of.replicaset).map(|set| set.name.as_str())
                }))
            }
            ("inet_server_addr", []) => Ok(self.server_address().0),
            ("inet_server_port", []) => Ok(self.server_address().1),
            ("pg_get_ruledef", [Datum::Oid(oid), ..]) => {
                Ok(text_or_null(self.rule_definition(*oid)))
            }
            ("pg_tablespace_location", [_]) => Ok(Datum::text("")),
            _ => {
                let named = self
                    .evaluate_oid_alias(name, args)
                    .or_else(|| self.evaluate_privilege_inquiry(name, args))
                    .or_else(|| self.evaluate_size(name, args))
                    .or_else(|| self.evaluate_index_property(name, args).map(Ok))
                    .or_else(|| self.evaluate_object_identity(name, args))
                    .or_else(|| type_sizes::evaluate(name, args).map(Ok))
                    .or_else(|| self.evaluate_partition_function(name, args).map(Ok))
                    .or_else(|| acl::evaluate(&self.ring.catalog.users, name, args));
                let described = || {
                    let text = function_deparse::describe(&self.ring.catalog, name, args)?;
                    Some(Ok(text_or_null(text.map(|text| self.display(&text)))))
                };
                return named.or_else(described);
            }
        })
    }

    fn is_secured(&self, oid: u32) -> Datum {
        let table = self.ring.catalog.by_id(TableId(oid));
        Datum::Bool(table.is_some_and(|table| self.ring.catalog.applies_policies(self.user, table)))
    }

    fn trigger_definition(&self, oid: u32, is_pretty: bool) -> Option<String> {
        let catalog = &self.ring.catalog;
        let (table, trigger) =
            super::triggers::all(catalog).find(|(_, trigger)| trigger.oid == oid)?;
        let quote = basalt_types::quote_identifier;
        let qualified = format!("{}.{}", quote(&table.schema), quote(&table.name));
        let table =
            self.relation_display_name(table.id.0).filter(|_| is_pretty).unwrap_or(qualified);
        let function = super::triggers::function_reference(catalog, trigger);
        let condition = super::triggers::condition_text(catalog, trigger, Style::new(is_pretty));
        Some(self.display(&trigger.definition(&table, &function, condition.as_deref())))
    }

    /// Implements `pg_get_viewdef`. `layout` has its optional argument `pretty` or `wrap_column`.
    fn view_definition(&self, oid: u32, layout: &[Datum]) -> Datum {
        let style = Style::new(matches!(layout, [Datum::Bool(true) | Datum::Int4(_)]));
        let view = self.ring.catalog.by_id(TableId(oid)).filter(|of| of.query().is_some());
        text_or_null(view.map(|view| self.display(&view_definition(self.ring, view, style))))
    }

    /// Returns the comment on an object, or NULL if it has none. If `class` is given, it names the
    /// system catalog that must contain the object.
    fn comment(&self, oid: u32, class: Option<&Datum>) -> Datum {
        let class = class.map(|name| match name {
            Datum::Text(name) => virtual_table::find(None, name).map_or(0, |catalog| catalog.oid),
            _ => 0,
        });
        let matches =
            |found: &(u32, u32, &str)| found.1 == oid && class.is_none_or(|c| c == found.0);
        let found = self.ring.catalog.comments_of(class.unwrap_or(0)).iter().find(matches);
        let is_public =
            oid == namespaces::PUBLIC_NAMESPACE.0 && class.is_none_or(|of| of == PG_NAMESPACE);
        let text = found.map(|(_, _, text)| text).or(is_public.then_some(PUBLIC_COMMENT));
        text.map_or(Datum::Null, Datum::text)
    }

    /// Implements `pg_get_serial_sequence`: returns the schema-qualified name of the sequence owned
    /// by a column, or NULL if there is none.
    fn serial_sequence(&self, table: &str, column: &str) -> SqlResult<Datum> {
        let oid = self.find_relation(table)?;
        let catalog = &self.ring.catalog;
        let found = catalog.by_id(TableId(oid)).and_then(|t| Some((t.id, t.column(column)?)));
        let Some(owner) = found else {
            let message = format!("column \"{column}\" of relation \"{table}\" does not exist");
            return Err(SqlError::new(SqlState::UndefinedColumn, message));
        };
        let belongs = |s: &SequenceDef| s.owner.is_some_and(|o| (o.table, o.column) == owner);
        let sequence =
            catalog.tables.referrers([owner.0.0]).find(|t| t.sequence().is_some_and(belongs));
        Ok(text_or_null(
            sequence
                .map(|s| format!("{}.{}", quote_identifier(&s.schema), quote_identifier(&s.name))),
        ))
    }

    /// Implements `pg_sequence_parameters`, which requires any privilege on the sequence. Returns
    /// the text of a record.
    fn sequence_parameters(&self, oid: u32) -> SqlResult<Datum> {
        let Some((_, name)) = self.relation_name(oid) else {
            let message = format!("relation with OID {oid} does not exist");
            return Err(SqlError::new(SqlState::UndefinedTable, message));
        };
        let catalog = &self.ring.catalog;
        let found = catalog.by_id(TableId(oid)).and_then(|table| Some((table, table.sequence()?)));
        let Some((relation, sequence)) = found else {
            let message = format!("\"{name}\" is not a sequence");
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        };
        let any = Privileges::USAGE | Privileges::SELECT | Privileges::UPDATE;
        catalog.check(self.user, Access::Relation(relation, any))?;
        let SequenceDef { start, min, max, increment, cycle, cache, ty, .. } = sequence;
        let ty = ty.info().oid;
        Ok(Datum::text(format!("({start},{min},{max},{increment},{cycle},{cache},{ty})")))
    }

    /// Implements `pg_ls_waldir`. The names have the form that monitoring queries look for.
    fn wal_files(&self) -> SqlResult<Datum> {
        let rights = self.ring.catalog.rights(self.user);
        if !rights.includes(MONITOR) {
            let message = "permission denied for function pg_ls_waldir";
            return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
        }
        let record = |(number, bytes): (u64, u64)| Datum::text(format!("({number:024X},{bytes},)"));
        Ok(Datum::Array((self.wal_segments)().into_iter().map(record).collect()))
    }

    fn user_name(&self, oid: u32) -> Datum {
        match self.ring.catalog.users.get(UserId(oid)) {
            Some(user) => Datum::text(user.name.as_str()),
            None => Datum::text(format!("unknown (OID={oid})")),
        }
    }

    fn index_definition(&self, oid: u32, column: i32, pretty: bool) -> Datum {
        let Ok(column) = u16::try_from(column) else { return Datum::Null };
        let text = index_definition(self.ring, oid, column, pretty);
        text_or_null(text.map(|text| self.display(&text)))
    }

    /// Implements `pg_database_size`, which takes a name or an OID and requires `CONNECT`.
    fn database_size(&self, database: &Datum) -> SqlResult<Datum> {
        let catalog = &self.ring.catalog;
        let def = match database {
            Datum::Text(name) => Some(catalog.databases.require(name)?),
            Datum::Oid(oid) => catalog.databases.get(DatabaseId(*oid)),
            _ => None,
        };
        let Some(def) = def else { return Ok(Datum::Null) };
        let rights = catalog.rights(self.user);
        if !rights.may_connect(def) && !rights.includes(READ_ALL_STATS) {
            let message = format!("permission denied for database {}", def.name);
            return Err(SqlError::new(SqlState::InsufficientPrivilege, message));
        }
        Ok(self.size_of_databases([def.id].into_iter()))
    }

    /// Returns the IP address and port at which this instance accepts clients. Each is NULL if it
    /// is unknown.
    fn server_address(&self) -> (Datum, Datum) {
        let (host, port) = self.address.rsplit_once(':').unwrap_or_default();
        let address = basalt_types::text_format::parse(
            basalt_types::SqlType::Inet,
            -1,
            host.trim_matches(['[', ']']),
        );
        (address.unwrap_or(Datum::Null), port.parse().map_or(Datum::Null, Datum::Int4))
    }

    /// Implements `pg_get_ruledef` for the rule that stands for a view's query.
    fn rule_definition(&self, oid: u32) -> Option<String> {
        let view =
            self.ring.catalog.tables.iter().find(|view| super::relations::rule_oid(view) == oid)?;
        view.query()?;
        let query = self.display(&view_definition(self.ring, view, Style::Plain));
        let name = format!("{}.{}", quote_identifier(&view.schema), quote_identifier(&view.name));
        Some(format!("CREATE RULE \"_RETURN\" AS\n    ON SELECT TO {name} DO INSTEAD {query}"))
    }

    /// Returns the schema and name of a table, index, composite type or system table.
    fn relation_name(&self, oid: u32) -> Option<(&str, &str)> {
        let tables = &self.ring.catalog.tables;
        if let Some(table) = tables.get(TableId(oid)) {
            return Some((&table.schema, &table.name));
        }
        if let Some(table) = tables.by_index(IndexId(oid)) {
            return Some(match table.indexes.iter().find(|index| index.id.0 == oid) {
                Some(index) => (&table.schema, &index.name),
                None => (&table.schema, &table.primary_key_name),
            });
        }
        let composite = self.ring.catalog.types.iter().find(|def| def.relation_oid() == Some(oid));
        if let Some(def) = composite {
            return Some((&def.schema, def.name()));
        }
        let mut system = virtual_table::in_database(&self.ring.catalog);
        system.find(|(_, t)| t.oid == oid).map(|(schema, t)| (schema, t.name))
    }

    /// Returns whether a relation can be referenced by its unqualified name, or NULL if it does not
    /// exist.
    fn relation_is_visible(&self, oid: u32) -> Datum {
        let Some((_, name)) = self.relation_name(oid) else { return Datum::Null };
        Datum::Bool(self.resolve_unqualified(name) == Some(oid))
    }

    /// Returns the OID of the session's temporary schema, or 0 if it has none.
    fn own_temporary_schema(&self) -> u32 {
        let own = self.search_path.iter().find(|name| is_temporary(name));
        own.map_or(0, |name| schema_oid(&self.ring.catalog, name))
    }

    /// Returns `pg_catalog`, which is searched implicitly, or `None` if the search path lists it.
    fn implicit_schema(&self) -> Option<&str> {
        let is_named =
            self.search_path.iter().any(|s| s == basalt_catalog::ddl::namespaces::PG_CATALOG);
        (!is_named).then_some(basalt_catalog::ddl::namespaces::PG_CATALOG)
    }

    /// Returns the schemas in the search path that exist and that the user has `USAGE` on.
    fn effective_search_path(&self) -> impl Iterator<Item = &str> {
        self.search_path.iter().map(String::as_str).filter(|name| {
            let exists = schema_oid(&self.ring.catalog, name) != 0;
            exists && self.check_schema_usage(name).is_ok()
        })
    }

    /// Fails with 42501 if the schema `name` exists and the user lacks `USAGE` on it. A session may
    /// always use its own temporary schema.
    fn check_schema_usage(&self, name: &str) -> SqlResult<()> {
        let catalog = &self.ring.catalog;
        let is_own = is_temporary(name) && self.search_path.iter().any(|own| own == name);
        let schema = catalog.namespaces.get(name).filter(|_| !is_own);
        schema.map_or(Ok(()), |schema| catalog.check(self.user, Access::UseSchema(schema)))
    }

    /// Resolves an unqualified relation name through the search path and returns its OID.
    fn resolve_unqualified(&self, name: &str) -> Option<u32> {
        let mut path = self.implicit_schema().into_iter().chain(self.effective_search_path());
        path.find_map(|schema| self.in_schema(schema, name))
    }

    fn in_schema(&self, schema: &str, name: &str) -> Option<u32> {
        let catalog = &self.ring.catalog;
        if let Some(table) = catalog.lookup(Some(schema), name) {
            return Some(table.id.0);
        }
        if let Some((_, index)) = catalog.index(Some(schema), name) {
            return Some(index.0);
        }
        let composite = catalog.types.get(schema, name).and_then(|def| def.relation_oid());
        let is_in_schema = |oid| catalog.extension_of(oid).is_some_and(|def| def.schema == schema);
        let of_extension =
            || virtual_table::of_extensions().find(|t| t.name == name && is_in_schema(t.oid));
        composite.or_else(|| {
            virtual_table::find(Some(schema), name).or_else(of_extension).map(|t| t.oid)
        })
    }
}

fn is_temporary(schema: &str) -> bool {
    schema.starts_with(namespaces::TEMPORARY_PREFIX)
}

fn text_or_null(text: Option<String>) -> Datum {
    text.map_or(Datum::Null, Datum::text)
}
