//! Reads the schema and the statement statistics of a database.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use basalt_core::types::identifier::quote_identifier;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::schema::{Column, ColumnRef, ForeignKey, Index, Placement, Relation, Table, Workload};
use crate::shell::Connection;

/// The alias that keeps the advisor's scans of tables out of the workload of its next run.
const OWN_QUERY_MARK: &str = "basalt_advise";
/// The permanent tables and partitions, with each partition's parent.
const RELATIONS: &str = "
    SELECT c.oid::int8, coalesce(i.inhparent::int8, 0), n.nspname, c.relname,
        pg_table_is_visible(c.oid), c.relpersistence = 'u', pg_total_relation_size(c.oid),
        t.distribution::json
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        JOIN _pico_table t ON t.id = c.oid::int8 LEFT JOIN pg_inherits i ON i.inhrelid = c.oid
    WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't'
    ORDER BY c.relispartition, n.nspname, c.relname";
const COLUMNS: &str = "
    SELECT a.attrelid::int8, a.attnum, a.attname, NOT a.attnotnull, CASE
        WHEN b.typname IN ('int2', 'int4', 'int8') THEN 'integer'
        WHEN b.typname IN ('text', 'varchar') THEN 'text'
        WHEN b.typtype = 'e' THEN 'enum'
        ELSE format_type(b.oid, NULL) END
    FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
        JOIN pg_type b ON b.oid = coalesce(nullif(t.typbasetype, 0), t.oid)
    WHERE a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attrelid, a.attnum";
const UNIQUE_KEYS: &str = "
    SELECT indrelid::int8, indisprimary, (string_to_array(indkey::text, ' '))[1:indnkeyatts]::int2[]
    FROM pg_index WHERE indisunique ORDER BY indexrelid";
const INDEXES: &str = "
    SELECT i.indrelid::int8, c.relname, string_to_array(i.indkey::text, ' ')::int2[], i.indnkeyatts,
        coalesce((SELECT option_value::bool FROM pg_options_to_table(c.reloptions)
                  WHERE option_name = 'global'), false)
    FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_am a ON a.oid = c.relam
    WHERE NOT i.indisunique AND NOT i.indisexclusion AND i.indisvalid AND i.indpred IS NULL
        AND i.indexprs IS NULL AND a.amname IN ('btree', 'hash')
    ORDER BY i.indexrelid";
const FOREIGN_KEYS: &str = "
    SELECT conrelid::int8, conkey, confrelid::int8, confkey, 'n' IN (confdeltype, confupdtype)
    FROM pg_constraint WHERE contype = 'f' ORDER BY oid";

/// Runs `query` and converts each row to the tuple `T`, which has `width` fields.
fn rows<T: DeserializeOwned>(
    connection: &mut Connection,
    width: usize,
    query: &str,
) -> Result<Vec<T>> {
    let names = Vec::from_iter((0..width).map(|at| format!("c{at}"))).join(", ");
    let sql = format!("SELECT json_build_array({names}) FROM ({query}) AS q ({names})");
    let reply = connection.execute(&sql)?;
    let values = reply.rows().flatten().flatten();
    values.map(|json| serde_json::from_slice(json).context("unexpected catalog row")).collect()
}

/// Returns the name of the default tier.
pub fn default_tier(connection: &mut Connection) -> Result<String> {
    let is_basalt =
        connection.execute("SELECT to_regclass('pg_catalog._pico_tier') IS NOT NULL")?;
    if is_basalt.single_value() != Some("t") {
        bail!("the server is not Basalt");
    }
    let reply = connection.execute("SELECT name FROM _pico_tier WHERE is_default")?;
    Ok(reply.single_value().context("the cluster has no default tier")?.to_owned())
}

/// Returns the tables of the connection's database. `tier` is the name of the default tier.
pub fn read_tables(connection: &mut Connection, tier: &str) -> Result<Vec<Table>> {
    type RelationRow = (u32, u32, String, String, bool, bool, Option<u64>, Value);
    let relations: Vec<RelationRow> = rows(connection, 8, RELATIONS)?;
    let parents: BTreeMap<u32, u32> = relations.iter().map(|row| (row.0, row.1)).collect();
    let roots = relations.iter().filter(|row| row.1 == 0).map(|row| row.0);
    let roots: BTreeMap<u32, usize> = roots.zip(0..).collect();
    let mut tables = vec![Table::default(); roots.len()];
    let mut positions: BTreeMap<(u32, i16), usize> = BTreeMap::new();
    for (oid, number, name, is_nullable, hash_type) in rows(connection, 5, COLUMNS)? {
        let Some(&at) = roots.get(&oid) else { continue };
        positions.insert((oid, number), tables[at].columns.len());
        tables[at].columns.push(Column { name, hash_type, is_nullable, has_nulls: false });
    }
    for (oid, _, schema, name, is_visible, is_unlogged, bytes, distribution) in relations {
        let mut ancestors = std::iter::successors(Some(oid), |oid| parents.get(oid).copied());
        let Some(&at) = ancestors.find_map(|oid| roots.get(&oid)) else { continue };
        let table = &mut tables[at];
        let placement = placement(table, &distribution, tier);
        let is_at_home = distribution.get("Home").is_some();
        table.relations.push(Relation { schema, name, is_visible, placement, is_at_home });
        table.bytes += bytes.unwrap_or(0);
        table.is_unlogged |= is_unlogged;
    }
    let columns = |oid: u32, numbers: Vec<i16>| -> Vec<usize> {
        numbers.into_iter().filter_map(|number| positions.get(&(oid, number)).copied()).collect()
    };
    for (oid, is_primary, numbers) in rows(connection, 3, UNIQUE_KEYS)? {
        let Some(&at) = roots.get(&oid) else { continue };
        let key = columns(oid, numbers);
        if is_primary {
            tables[at].primary_key.clone_from(&key);
        }
        tables[at].unique_keys.push(key);
    }
    for (oid, name, numbers, key_count, is_global) in
        rows::<(u32, _, _, usize, _)>(connection, 5, INDEXES)?
    {
        let Some(&at) = roots.get(&oid) else { continue };
        let mut key = columns(oid, numbers);
        if (1..=key.len()).contains(&key_count) {
            let included = key.split_off(key_count);
            tables[at].indexes.push(Index { name, key, included, is_global });
        }
    }
    for (oid, own, referenced_oid, referenced, sets_null) in rows(connection, 5, FOREIGN_KEYS)? {
        let Some((&at, &parent)) = roots.get(&oid).zip(roots.get(&referenced_oid)) else {
            continue;
        };
        let (columns, referenced) = (columns(oid, own), columns(referenced_oid, referenced));
        if sets_null {
            for column in &columns {
                let column = &mut tables[at].columns[*column];
                column.has_nulls |= column.is_nullable;
            }
        }
        tables[at].foreign_keys.push(ForeignKey { columns, parent, referenced });
    }
    Ok(tables)
}

/// Interprets a value of `_pico_table.distribution` for `table` or one of its partitions.
fn placement(table: &Table, distribution: &Value, default_tier: &str) -> Placement {
    let key = match (distribution.get("Home"), distribution.get("ShardedImplicitly")) {
        (Some(home), _) => &home[0],
        (_, Some(sharded)) if sharded[2] == default_tier => &sharded[0],
        (_, Some(_)) => return Placement::OtherTier,
        (None, None) => return Placement::Global,
    };
    let names = key.as_array().into_iter().flatten();
    Placement::Sharded(names.filter_map(|name| table.column(name.as_str()?)).collect())
}

/// Returns the database's statements, or none if `pg_stat_statements` is not installed.
pub fn read_workload(connection: &mut Connection, tables: &[Table]) -> Result<Workload> {
    let schema = connection.execute(
        "SELECT extnamespace::regnamespace FROM pg_extension WHERE extname = 'pg_stat_statements'",
    )?;
    let mut workload = Workload::default();
    let Some(schema) = schema.single_value() else { return Ok(workload) };
    let query = format!(
        "SELECT query, queryid IS NULL, sum(calls)::int8, sum(rows)::int8
         FROM {schema}.pg_stat_statements
         WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
             AND strpos(query, '{OWN_QUERY_MARK}') = 0
         GROUP BY 1, 2 ORDER BY 1"
    );
    for (text, is_hidden, calls, row_count) in
        rows::<(String, bool, u64, u64)>(connection, 4, &query)?
    {
        if is_hidden {
            bail!(
                "cannot read the statements of other roles: connect as a superuser or as a member \
                 of pg_read_all_stats"
            );
        }
        workload.add(tables, &text, calls);
        if let Some(added) = workload.statements.last_mut().filter(|last| last.text == text) {
            added.rows = row_count;
        }
    }
    Ok(workload)
}

/// Returns whether any row has a NULL in `column`, which can take a scan of its table.
pub fn has_nulls(connection: &mut Connection, tables: &[Table], column: ColumnRef) -> Result<bool> {
    let table = &tables[column.table];
    let name = quote_identifier(&table.columns[column.column].name);
    let sql = format!(
        "SELECT EXISTS (SELECT FROM {} WHERE {name} IS NULL) AS {OWN_QUERY_MARK}",
        table.root().sql_name()
    );
    Ok(connection.execute(&sql)?.single_value() == Some("t"))
}
