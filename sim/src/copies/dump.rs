//! The rows and definitions of a database, in a form that does not depend on its topology.

use std::collections::BTreeMap;

use basalt_core::backup::environment::run_blocking;
use basalt_sqlgen::program::Reply;

use super::target::Target;
use crate::workload::feed::union_all;
use crate::workload::{Problem, Session};

/// The permanent relations that users have created, as `c`, and their schemas, as `n`.
const RELATIONS: &str = "pg_class c join pg_namespace n on n.oid = c.relnamespace \
                         and c.oid >= 16384 and c.relpersistence <> 't'";
/// The query for the relations that store rows.
const TABLES: &str = "select format('%I.%I', n.nspname, c.relname) from {relations} \
                      where c.relkind in ('r', 'm') and c.relispopulated";
/// The queries for the definitions in a database, without the OIDs of relations and roles.
const DEFINITIONS: [&str; 8] = [
    "select n.nspname, c.relname, c.relkind, c.relowner::regrole, c.relacl, c.relrowsecurity, c.relam, \
     pg_get_expr(c.relpartbound, c.oid), case when c.relkind = 'i' then pg_get_indexdef(c.oid) \
     when c.relkind in ('v', 'm') then pg_get_viewdef(c.oid) end from {relations}",
    "select c.relname, a.attnum, a.attname, a.atttypid::regtype, a.atttypmod, a.attnotnull, a.attacl \
     from {relations} join pg_attribute a on a.attrelid = c.oid and a.attrelid >= 16384 \
     and a.attnum > 0 and c.relkind = 'r'",
    "select c.relname, k.conname, pg_get_constraintdef(k.oid) from {relations} \
     join pg_constraint k on k.conrelid = c.oid",
    "select c.relname, pg_get_expr(d.adbin, d.adrelid) from {relations} \
     join pg_attrdef d on d.adrelid = c.oid",
    "select pg_get_triggerdef(t.oid), t.tgenabled from {relations} \
     join pg_trigger t on t.tgrelid = c.oid",
    "select tablename, policyname, qual, with_check from pg_policies",
    "select schemaname, sequencename, increment_by from pg_sequences \
     where schemaname not like 'pg_temp%'",
    "select oid, proname, prosrc, proacl from pg_proc where oid >= 16384",
];
/// The queries for the OIDs that a copy of the whole cluster keeps too.
const OIDS: [&str; 3] = [
    "select c.oid, n.nspname, c.relname from {relations}",
    "select oid, rolname from pg_roles where oid >= 16384",
    "select oid, datname from pg_database",
];
/// The query for the progress of each used sequence, which only grows.
const SEQUENCES: &str = "select format('%I.%I', schemaname, sequencename), \
    last_value * sign(increment_by::numeric) from pg_sequences \
    where schemaname not like 'pg_temp%' and not cycle";

/// The results of some queries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dump {
    /// A line of text for each row, in sorted order.
    lines: Vec<String>,
    /// The progress of each sequence. A copy has the logged bound, so it can be ahead.
    sequences: BTreeMap<String, i128>,
}

impl Dump {
    pub fn of(replies: &[Reply]) -> Dump {
        let rows = replies.iter().flat_map(|reply| &reply.results).flat_map(|result| &result.rows);
        let line = |row: &Vec<Option<String>>| {
            row.iter().map(|value| value.as_deref().unwrap_or("null")).collect::<Vec<_>>().join("|")
        };
        let mut lines: Vec<String> = rows.map(line).collect();
        lines.sort_unstable();
        Dump { lines, sequences: BTreeMap::new() }
    }

    /// Fails with the first line that `copy` lacks or has in excess, or with a sequence that
    /// would repeat a value.
    pub fn compare(&self, copy: &Dump) -> Result<(), String> {
        for (name, own) in &self.sequences {
            let copied = copy.sequences.get(name);
            if copied < Some(own) {
                return Err(format!(
                    "sequence {name} is at {copied:?}, but at {own} in the source"
                ));
            }
        }
        let common =
            self.lines.iter().zip(&copy.lines).take_while(|(own, copied)| own == copied).count();
        match (self.lines.get(common), copy.lines.get(common)) {
            (None, None) => Ok(()),
            (own, copied) => Err(format!("the source has {own:?}, but the copy has {copied:?}")),
        }
    }
}

/// Returns one query for all rows of `tables`, each with the name of its table.
pub fn select_rows<'a>(tables: impl Iterator<Item = &'a str>) -> String {
    let select = |table| format!("select $${table}$$, whole_row::text from {table} whole_row");
    union_all(tables.map(select))
}

/// Dumps the session's database with `query`, which must fail if the reply is an error. `more` are
/// further queries for definitions.
async fn read<E>(
    more: &[&str],
    mut query: impl AsyncFnMut(&str) -> Result<Reply, E>,
) -> Result<Dump, E> {
    // Definitions omit the schemas that are in the search path.
    let definitions =
        format!("set local search_path = ''; {}", [&DEFINITIONS[..], more].concat().join("; "));
    let definitions = query(&definitions.replace("{relations}", RELATIONS)).await?;
    let tables = Dump::of(&[query(&TABLES.replace("{relations}", RELATIONS)).await?]);
    let rows = query(&select_rows(tables.lines.iter().map(String::as_str))).await?;
    let progress =
        |row: &Vec<Option<String>>| Some((row[0].clone()?, row[1].as_ref()?.parse().ok()?));
    let sequences = query(SEQUENCES).await?.results[0].rows.iter().filter_map(progress).collect();
    Ok(Dump { sequences, ..Dump::of(&[definitions, rows]) })
}

/// Waits until the workloads have ended, and dumps the simulated cluster.
pub async fn of_source(session: &mut Session) -> Result<Dump, Problem> {
    session.wait_until(|view| view.is_quiet).await?;
    read(&OIDS, async |sql| session.require(&session.simple_query(sql)).await).await
}

pub fn of_target(target: &mut Target) -> Result<Dump, String> {
    run_blocking(read(&OIDS, async |sql| target.require(sql)))
}

/// Dumps the parts of the client's database that a restore of only that database keeps.
pub fn of_database(target: &mut Target) -> Result<Dump, String> {
    run_blocking(read(&[], async |sql| target.require(sql)))
}
