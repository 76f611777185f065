//! A read-only transaction that reads all accounts twice and checks that both reads match.

use basalt_core::pgwire::client::Reply;

use super::history::Rows;
use super::multi_statement::{Script, Statement};
use super::pg::rows;

const BEGIN: [&str; 2] = ["BEGIN READ ONLY", "BEGIN ISOLATION LEVEL REPEATABLE READ"];
const READ: &str = "SELECT k, v FROM accounts ORDER BY k";
/// A query that takes the snapshot without reading a table.
const NO_TABLE: &str = "SELECT 1";

/// The script of the read-only transaction.
#[derive(Debug)]
pub struct SnapshotScript {
    begin: &'static str,
    /// The position of the first read, which is 2 if [`NO_TABLE`] precedes it and otherwise 1.
    first_read: usize,
    /// The result of the first read.
    seen: Rows,
}

impl SnapshotScript {
    /// Returns the script of `client`, which determines the kind of snapshot.
    pub fn new(client: u16) -> SnapshotScript {
        let begin = BEGIN[usize::from(client) % BEGIN.len()];
        let first_read = 1 + usize::from(client) / BEGIN.len() % 2;
        SnapshotScript { begin, first_read, seen: Rows::new() }
    }
}

impl Script for SnapshotScript {
    fn statement(&self, at: usize) -> Option<Statement> {
        let read = || Statement { is_read: true, ..Statement::plain(READ) };
        let opening =
            [self.begin, NO_TABLE].map(Statement::plain).into_iter().take(self.first_read);
        opening.chain([read(), read(), Statement::plain("COMMIT")]).nth(at)
    }

    fn on_result(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        match at.checked_sub(self.first_read) {
            Some(0) => self.seen = rows(reply)?,
            Some(1) => {
                let again = rows(reply)?;
                if again != self.seen {
                    return Err(format!("nonrepeatable read: {:?}, then {again:?}", self.seen));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn rows_after(&self, statements: usize) -> Option<&Rows> {
        (statements > self.first_read).then_some(&self.seen)
    }

    fn take_rows(&mut self) -> Rows {
        std::mem::take(&mut self.seen)
    }

    fn pause_us(&self) -> u32 {
        2_000
    }
}
