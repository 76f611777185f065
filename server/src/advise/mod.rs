//! `basalt advise`: recommends the distribution of a database's tables.
//!
//! ```text
//!   catalog ──► tables ──► families ──┐
//!      └──────► statements ───────────┴──► search ──► forecast ──► report
//! ```
//! Only [`catalog`] uses the connection, and it changes nothing. The approach, choosing keys by the
//! share of single-partition transactions in a recorded workload, follows Pavlo et al., "Skew-Aware
//! Automatic Database Partitioning in Shared-Nothing, Parallel OLTP Systems" (SIGMOD 2012).

mod catalog;
mod families;
mod forecast;
mod report;
mod schema;
mod search;
mod statements;
mod tenant_keys;

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::Result;

use crate::arguments::AdviseArguments;
use crate::print_stdout;
use crate::shell::{Connection, Target};
use schema::{ColumnRef, Placement, Table, Workload};
use search::Advice;

/// Prints the recommended `ALTER TABLE` and `ALTER INDEX` statements as an SQL script.
pub fn run(arguments: &AdviseArguments) -> Result<ExitCode> {
    let mut target = Target::from_socket_or_url(&arguments.connect)?;
    if let Some(database) = &arguments.database {
        target.database.clone_from(database);
    }
    let connection = &mut Connection::open(target)?;
    let tier = catalog::default_tier(connection)?;
    // A policy that hides rows would also hide their NULL values. This makes it an error.
    connection.execute("SET row_security = off")?;
    let mut tables = catalog::read_tables(connection, &tier)?;
    let workload = catalog::read_workload(connection, &tables)?;
    print_stdout(&match advise_without_nulls(connection, &mut tables, &workload)? {
        Some(mut advice) => {
            forecast::add(&tables, &workload, &mut advice, arguments.cores);
            report::script(&tables, &workload, &advice, &tier)
        }
        None => "-- No table has a column that suits a distribution key.\n".to_owned(),
    });
    Ok(ExitCode::SUCCESS)
}

/// Repeats the search until none of its keys contains a NULL. Only the nullable columns that it
/// chooses are scanned, each at most once.
fn advise_without_nulls(
    connection: &mut Connection,
    tables: &mut [Table],
    workload: &Workload,
) -> Result<Option<Advice>> {
    let mut scanned = BTreeSet::new();
    loop {
        let Some(advice) = search::advise(tables, workload) else { return Ok(None) };
        let mut is_valid = true;
        for (table, placement) in advice.placements.iter().enumerate() {
            let Placement::Sharded(key) = placement else { continue };
            for &column in key {
                let at = ColumnRef { table, column };
                if tables[table].columns[column].is_nullable
                    && scanned.insert(at)
                    && catalog::has_nulls(connection, tables, at)?
                {
                    (tables[table].columns[column].has_nulls, is_valid) = (true, false);
                }
            }
        }
        if is_valid {
            return Ok(Some(advice));
        }
    }
}
