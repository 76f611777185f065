//! A transaction that only reads: it sees the bank twice, and nothing has changed in between.

use basalt_core::pgwire::client::Reply;

use super::history::Rows;
use super::multi_statement::{Script, Statement};
use super::pg::rows;

const READ: &str = "SELECT k, v FROM accounts ORDER BY k";

#[derive(Debug, Default)]
pub struct Snapshot {
    /// What the first read gave.
    seen: Rows,
}

impl Script for Snapshot {
    fn statement(&self, at: usize) -> Option<Statement> {
        let read = || Statement { is_read: true, ..Statement::plain(READ) };
        let begin = Statement::plain("BEGIN READ ONLY");
        [begin, read(), read(), Statement::plain("COMMIT")].into_iter().nth(at)
    }

    fn done(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        match at {
            1 => self.seen = rows(reply)?,
            2 => {
                let again = rows(reply)?;
                if again != self.seen {
                    return Err(format!("the bank held {:?}, and then {again:?}", self.seen));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn seen(&mut self) -> Rows {
        std::mem::take(&mut self.seen)
    }

    fn pause_us(&self) -> u32 {
        2_000
    }
}
