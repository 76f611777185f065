//! Checks that `pg_stat_statements` counts each successful execution exactly once.
//!
//! An operation runs a statement with a unique column alias on several keys, and then reads its
//! count. The session's own instance keeps that count, so no fault can make it inexact while the
//! connection lasts.

use basalt_core::pgwire::client::Reply;

use super::multi_statement::{Script, Statement};
use super::pg::{Value, rows};

pub const SETUP: &str = "CREATE EXTENSION IF NOT EXISTS pg_stat_statements";
const RUN: &str = "SELECT count(*) AS $1 FROM registers WHERE k = $2";
const READ: &str = "SELECT calls, rows FROM pg_stat_statements WHERE query = $1";
const CALLS: usize = 3;

/// Runs a statement [`CALLS`] times, and checks its statistics.
#[derive(Debug)]
pub struct StatisticsScript {
    /// A number that no other operation or attempt uses.
    pub id: i64,
}

impl Script for StatisticsScript {
    fn statement(&self, at: usize) -> Option<Statement> {
        let alias = format!("n{}", self.id);
        let (sql, parameters) = match at {
            ..CALLS => (RUN, vec![Value::Identifier(alias), Value::Number(at as i64)]),
            CALLS => (READ, vec![Value::Text(RUN.replace("$1", &alias).replace("$2", "$1"))]),
            _ => return None,
        };
        Some(Statement { parameters, ..Statement::plain(sql) })
    }

    fn on_result(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        let counted = if at == CALLS { rows(reply)? } else { return Ok(()) };
        if counted == [(CALLS as i64, Some(CALLS as i64))] {
            return Ok(());
        }
        Err(format!("pg_stat_statements shows {counted:?} after {CALLS} calls"))
    }
}
