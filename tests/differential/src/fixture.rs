//! Small tables with constraints, in several variants that must all behave alike.
//!
//! | table | constraints |
//! |---|---|
//! | `item (id, v, w)` | a primary key, a check and a default |
//! | `child (id, v, w)` | a primary key, and `w` references `item` |
//! | `tag (id, v, w)` | a primary key, and `w` is unique |
//! | `heap (id, v, w)` | none |
//!
//! Each variant has its own schema, so that one statement text runs on any of them.

use std::fmt::Write;

use anyhow::Result;
use basalt_sqlgen::rng::SeededRng;
use clap::ValueEnum;

use crate::connection::{Connection, QueryResponse};

const TABLES: [&str; 4] = ["item", "child", "tag", "heap"];
/// The role that runs the statements. Policies do not apply to a superuser.
const ROLE: &str = "differential_client";
/// The statements that restore the initial rows.
pub const RESET: &str = "delete from child; delete from item; delete from tag; delete from heap; \
    insert into item values (1, 1, 0), (2, 2, 0), (3, 3, 1), (4, 1, null); \
    insert into child values (1, 1, 1), (2, 2, 1), (3, 3, 2), (5, 0, null); \
    insert into tag values (1, 1, 1), (2, 2, 2), (4, 2, null); \
    insert into heap values (1, 1, 1), (1, 1, 1), (3, 2, 4)";
/// The query that returns the rows of all tables.
pub const CONTENTS: &str = "select 'item', * from item union all select 'child', * from child \
    union all select 'tag', * from tag union all select 'heap', * from heap";

/// A change of the tables' definitions that does not change the meaning of any statement.
#[derive(Clone, Copy, PartialEq, Debug, ValueEnum)]
pub enum Variant {
    Plain,
    /// A row trigger that changes nothing.
    Trigger,
    /// A policy whose PL/pgSQL function is always true.
    Policy,
    /// A single partition.
    Partition,
    DroppedColumn,
}

impl Variant {
    fn schema(self) -> String {
        format!("variant_{self:?}").to_lowercase()
    }

    /// Returns the statements with which a session selects these tables.
    pub fn enter(self) -> String {
        format!("set role {ROLE}; set search_path = {}", self.schema())
    }

    /// Returns the script that creates the tables. Their details depend on `seed`.
    pub fn definitions(self, seed: u64) -> String {
        let (schema, rng) = (self.schema(), &mut SeededRng::new(seed, 0));
        let [on_delete, on_update] = [(); 2]
            .map(|()| *rng.pick(&["cascade", "cascade", "set null", "no action", "restrict"]));
        let has_index = rng.percent(50);
        let timing = *rng.pick(&["before", "before", "after"]);
        let read = *rng.pick(&["", "perform count(*) from item; "]);
        let mut script = format!(
            "create schema {schema};\nset search_path = {schema};\n\
             create function unchanged() returns trigger language plpgsql as $$ begin {read}\
             if tg_op = 'DELETE' then return old; end if; return new; end $$;\n\
             create function allows(n int) returns bool stable language plpgsql as \
             $$ begin loop return true; end loop; end $$;\n\
             create function total(n int) returns int stable language plpgsql as \
             $$ declare s int; begin select sum(v) into s from item; return s % 7; end $$;\n"
        );
        let references = format!(" references item on delete {on_delete} on update {on_update}");
        let constraints = [" default 2 check (w <> 6)", &references, " unique", ""];
        for (table, constraint) in TABLES.into_iter().zip(constraints) {
            script += &self.table(table, constraint, timing);
            if has_index {
                _ = writeln!(script, "create index on {table} (v);");
            }
        }
        _ = writeln!(script, "grant usage on schema {schema} to {ROLE};");
        _ = writeln!(script, "grant all on {} to {ROLE};", TABLES.join(", "));
        script
    }

    fn table(self, name: &str, constraint: &str, trigger_timing: &str) -> String {
        let key = if name == "heap" { "" } else { " primary key" };
        let dropped = if self == Variant::DroppedColumn { "gone text, " } else { "" };
        let rest = match self {
            Variant::Trigger => format!(
                "; create trigger unchanged {trigger_timing} insert or update or delete on {name} \
                 for each row execute function unchanged()"
            ),
            Variant::Policy => format!(
                "; alter table {name} enable row level security; \
                 create policy allows on {name} using (allows(id))"
            ),
            // A unique key of a partitioned table would have to include the partition key.
            Variant::Partition if name != "tag" => format!(
                " partition by range (id); create table {name}_all partition of {name} default"
            ),
            Variant::DroppedColumn => format!("; alter table {name} drop gone"),
            Variant::Plain | Variant::Partition => String::new(),
        };
        format!("create table {name} (id int{key}, {dropped}v int, w int{constraint}){rest};\n")
    }

    /// Replaces the tables with those for `seed`, through a superuser's connection.
    pub fn create(self, admin: &mut Connection, seed: u64) -> Result<()> {
        if admin.rows(&format!("select 1 from pg_roles where rolname = '{ROLE}'"))?.is_empty() {
            admin.rows(&format!("create role {ROLE}"))?;
        }
        admin.rows(&format!("drop schema if exists {} cascade", self.schema()))?;
        self.definitions(seed).lines().try_for_each(|line| admin.rows(line).map(drop))
    }
}

/// The comparable part of a response.
#[derive(Clone, PartialEq, Debug)]
pub enum Outcome {
    /// The sorted rows, each in the text format of a record, or else the number of affected rows.
    Success(Vec<String>),
    /// The SQLSTATE.
    Failure(String),
}

impl Outcome {
    /// Returns the outcome of a statement.
    pub fn of(response: &QueryResponse) -> Outcome {
        if let Some(sqlstate) = response.sqlstate() {
            return Outcome::Failure(sqlstate.into());
        }
        let record = |row: &bytes::Bytes| {
            let values = QueryResponse::values(row).into_iter().map(Option::unwrap_or_default);
            format!("({})", values.collect::<Vec<_>>().join(","))
        };
        let mut lines: Vec<String> = if response.columns.is_empty() {
            response.tag.rsplit(' ').take(1).map(String::from).collect()
        } else {
            response.rows.iter().map(record).collect()
        };
        lines.sort();
        Outcome::Success(lines)
    }

    /// Returns the SQLSTATE, or `success`.
    pub fn label(&self) -> &str {
        match self {
            Outcome::Success(_) => "success",
            Outcome::Failure(sqlstate) => sqlstate,
        }
    }
}

/// Removes each of `items` without which `still_differs` returns true.
pub fn shrink<T: Clone>(
    mut items: Vec<T>,
    mut still_differs: impl FnMut(&[T]) -> Result<bool>,
) -> Result<Vec<T>> {
    for at in (0..items.len()).rev() {
        let fewer = [&items[..at], &items[at + 1..]].concat();
        if still_differs(&fewer)? {
            items = fewer;
        }
    }
    Ok(items)
}
