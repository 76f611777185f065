//! Read-only transactions on the accounts. Some share a snapshot, as the workers of
//! `pg_dump --jobs` do, and some read the past.
//!
//! An exporter publishes its name and its snapshot's identifier as its `application_name`, and an
//! importer finds them in `pg_stat_activity`.

use basalt_core::backup::archive::format_stamp;
use basalt_core::base::Timestamp;
use basalt_core::pgwire::client::Reply;

use super::history::Rows;
use super::multi_statement::{Script, Statement};
use super::pg::{Value, rows};

const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY";
const READ: &str = "SELECT k, v FROM accounts ORDER BY k";
/// The SQLSTATE for a snapshot whose exporter has ended.
pub const NO_SUCH_SNAPSHOT: &str = "22023";
/// The SQLSTATE for a time that the history of a table does not reach.
pub const NO_HISTORY: &str = "72000";
/// The SQLSTATE for a time in the future, which a clock that is set back can cause.
pub const FUTURE_TIME: &str = "22023";
/// The SQLSTATE for a read of the past before an upgrade is finalized.
pub const OLD_FORMAT: &str = "0A000";

/// Reads the accounts twice, and checks that both reads match.
#[derive(Debug)]
pub struct SnapshotScript {
    /// The statements before the first read.
    opening: Vec<Statement>,
    /// The result of the first read.
    seen: Rows,
    pause_us: u32,
}

impl SnapshotScript {
    /// Returns the script of `client`, which determines the kind of snapshot.
    pub fn private(client: u16) -> SnapshotScript {
        let begins = ["BEGIN READ ONLY", "BEGIN ISOLATION LEVEL REPEATABLE READ"];
        let mut opening = vec![Statement::plain(begins[usize::from(client % 2)])];
        // This query takes the snapshot without reading a table.
        opening.extend((client / 2 % 2 == 1).then(|| Statement::plain("SELECT 1")));
        SnapshotScript { opening, seen: Rows::new(), pause_us: 2_000 }
    }

    /// Returns a script that exports its snapshot under `name`, and keeps it for a while.
    pub fn exported(name: i64) -> SnapshotScript {
        let export = "SELECT set_config('application_name', $1::BIGINT || '/' || pg_export_snapshot(), true)";
        let export = Statement { parameters: vec![name.into()], ..Statement::plain(export) };
        let opening = vec![Statement::plain(BEGIN), export];
        SnapshotScript { opening, seen: Rows::new(), pause_us: 30_000 }
    }
}

impl Script for SnapshotScript {
    fn statement(&self, at: usize) -> Option<Statement> {
        let read = || Statement { is_read: true, ..Statement::plain(READ) };
        self.opening.iter().cloned().chain([read(), read(), Statement::plain("COMMIT")]).nth(at)
    }

    fn on_result(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        match at.checked_sub(self.opening.len()) {
            Some(0) => self.seen = rows(reply)?,
            Some(1) if rows(reply)? != self.seen => {
                return Err(format!(
                    "nonrepeatable read: {:?}, then {:?}",
                    self.seen,
                    rows(reply)?
                ));
            }
            _ => {}
        }
        Ok(())
    }

    fn rows_after(&self, statements: usize) -> Option<&Rows> {
        (statements > self.opening.len()).then_some(&self.seen)
    }

    fn take_rows(&mut self) -> Rows {
        std::mem::take(&mut self.seen)
    }

    fn pause_us(&self) -> u32 {
        self.pause_us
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

/// The spacing of the times that are read. It is coarse enough for several clients to choose the
/// same one, before and after its versions have been collected.
const PAST_STEP_US: u64 = 5_000;

/// Reads the accounts as of an earlier time. The last row of the result is that time, in
/// microseconds since the Unix epoch.
#[derive(Debug)]
pub struct PastScript {
    ago_ms: u64,
    time_us: u64,
    seen: Rows,
}

impl PastScript {
    pub fn new(ago_ms: u64) -> PastScript {
        PastScript { ago_ms, time_us: 0, seen: Rows::new() }
    }
}

impl Script for PastScript {
    fn statement(&self, at: usize) -> Option<Statement> {
        let time = Value::Literal(format_stamp(Timestamp::from_micros(self.time_us)));
        let begin =
            Statement { parameters: vec![time], ..Statement::plain("BEGIN AS OF SYSTEM TIME $1") };
        let now = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::BIGINT";
        let [now, read, commit] = [now, READ, "COMMIT"].map(Statement::plain);
        [now, begin, read, commit].into_iter().nth(at)
    }

    fn on_result(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        if at == 0 {
            let (now_us, _) = *rows(reply)?.first().ok_or("there is no time")?;
            let time_us = now_us.cast_unsigned() - self.ago_ms * 1_000;
            self.time_us = time_us - time_us % PAST_STEP_US;
        } else if at == 2 {
            self.seen = [rows(reply)?, vec![(self.time_us.cast_signed(), None)]].concat();
        }
        Ok(())
    }

    fn rows_after(&self, statements: usize) -> Option<&Rows> {
        (statements > 2).then_some(&self.seen)
    }

    fn take_rows(&mut self) -> Rows {
        std::mem::take(&mut self.seen)
    }
}
