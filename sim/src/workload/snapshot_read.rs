//! A read-only transaction that reads all accounts twice and checks that both reads match.

use basalt_core::pgwire::client::Reply;

use super::history::Rows;
use super::multi_statement::{Script, Statement};
use super::pg::rows;

const BEGIN: [&str; 2] = ["BEGIN READ ONLY", "BEGIN ISOLATION LEVEL REPEATABLE READ"];
const READ: &str = "SELECT k, v FROM accounts ORDER BY k";

/// The script of the read-only transaction.
#[derive(Debug)]
pub struct SnapshotScript {
    begin: &'static str,
    /// The result of the first read.
    seen: Rows,
}

impl SnapshotScript {
    /// Returns the script of `client`, which determines the kind of snapshot.
    pub fn new(client: u16) -> SnapshotScript {
        let begin = BEGIN[usize::from(client) % BEGIN.len()];
        SnapshotScript { begin, seen: Rows::new() }
    }
}

impl Script for SnapshotScript {
    fn statement(&self, at: usize) -> Option<Statement> {
        let read = || Statement { is_read: true, ..Statement::plain(READ) };
        let begin = Statement::plain(self.begin);
        [begin, read(), read(), Statement::plain("COMMIT")].into_iter().nth(at)
    }

    fn on_result(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        match at {
            1 => self.seen = rows(reply)?,
            2 => {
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
        (statements > 1).then_some(&self.seen)
    }

    fn take_rows(&mut self) -> Rows {
        std::mem::take(&mut self.seen)
    }

    fn pause_us(&self) -> u32 {
        2_000
    }
}
