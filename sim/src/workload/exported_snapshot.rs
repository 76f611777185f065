//! Transactions that share a snapshot of the accounts, as the workers of `pg_dump --jobs` do.
//!
//! An exporter publishes its name and its snapshot's identifier as its `application_name`, and an
//! importer finds them in `pg_stat_activity`.

use basalt_core::pgwire::client::Reply;

use super::history::Rows;
use super::multi_statement::{Script, Statement};
use super::pg::{Value, rows};

const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY";
const READ: &str = "SELECT k, v FROM accounts ORDER BY k";
/// The SQLSTATE for a snapshot whose exporter has ended.
pub const NO_SUCH_SNAPSHOT: &str = "22023";

/// Exports a snapshot, keeps it for a while, and reads the accounts.
#[derive(Debug)]
pub struct ExportScript {
    name: i64,
    balances: Rows,
}

impl ExportScript {
    pub fn new(name: i64) -> ExportScript {
        ExportScript { name, balances: Rows::new() }
    }
}

impl Script for ExportScript {
    fn statement(&self, at: usize) -> Option<Statement> {
        let export = "SELECT set_config('application_name', $1::BIGINT || '/' || pg_export_snapshot(), true)";
        let export = Statement { parameters: vec![self.name.into()], ..Statement::plain(export) };
        let rest = [READ, "SELECT pg_sleep(0.08)", "COMMIT"].map(Statement::plain);
        [Statement::plain(BEGIN), export].into_iter().chain(rest).nth(at)
    }

    fn on_result(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        if at == 2 {
            self.balances = rows(reply)?;
        }
        Ok(())
    }

    fn rows_after(&self, statements: usize) -> Option<&Rows> {
        (statements > 2).then_some(&self.balances)
    }

    fn take_rows(&mut self) -> Rows {
        std::mem::take(&mut self.balances)
    }
}

/// Imports the snapshot of an open exporter, if there is one, and reads the accounts. The last row
/// of the result is the exporter's name.
#[derive(Debug, Default)]
pub struct ImportScript {
    /// The exporter's name and the identifier of its snapshot.
    exporter: Option<(i64, String)>,
    seen: Rows,
}

impl Script for ImportScript {
    fn statement(&self, at: usize) -> Option<Statement> {
        let Some(at) = at.checked_sub(1) else {
            return Some(Statement::plain(
                "SELECT max(application_name) FROM pg_stat_activity WHERE application_name LIKE '%/%'",
            ));
        };
        let (_, identifier) = self.exporter.as_ref()?;
        let import = Statement {
            parameters: vec![Value::Literal(identifier.clone())],
            ..Statement::plain("SET TRANSACTION SNAPSHOT $1")
        };
        let [begin, read, commit] = [BEGIN, READ, "COMMIT"].map(Statement::plain);
        [begin, import, read, commit].into_iter().nth(at)
    }

    fn on_result(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        match (at, &self.exporter) {
            (0, _) => self.exporter = published_snapshot(reply),
            (3, Some((name, _))) => self.seen = [rows(reply)?, vec![(*name, None)]].concat(),
            _ => {}
        }
        Ok(())
    }

    fn may_fail_with(&self, code: &str) -> bool {
        code == NO_SUCH_SNAPSHOT
    }

    fn rows_after(&self, statements: usize) -> Option<&Rows> {
        (statements > 3).then_some(&self.seen)
    }

    fn take_rows(&mut self) -> Rows {
        std::mem::take(&mut self.seen)
    }
}

/// Parses the `application_name` of an exporter into its name and its snapshot's identifier.
fn published_snapshot(reply: &Reply) -> Option<(i64, String)> {
    let published = reply.results.last()?.rows.first()?.first()?.as_ref()?;
    let (name, identifier) = std::str::from_utf8(published).ok()?.split_once('/')?;
    Some((name.parse().ok()?, identifier.to_owned()))
}
