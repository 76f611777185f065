//! A transaction that reads the `scratch` table, inserts a row and reads it again, while another
//! client may truncate, alter or drop the table.

use basalt_core::pgwire::client::Reply;

use super::history::Rows;
use super::multi_statement::{Script, Statement};
use super::pg::rows;

/// The script of a transaction that inserts the row `id` into `scratch`.
#[derive(Debug)]
pub struct ScratchScript {
    id: i64,
    pause_us: u32,
    /// The row IDs returned by the first read.
    seen: Rows,
}

const READ: &str = "SELECT id FROM scratch ORDER BY id";

impl ScratchScript {
    pub fn new(id: i64, pause_us: u32) -> ScratchScript {
        ScratchScript { id, pause_us, seen: Vec::new() }
    }
}

impl Script for ScratchScript {
    fn statement(&self, at: usize) -> Option<Statement> {
        let read = || Statement { is_read: true, ..Statement::plain(READ) };
        let insert = Statement {
            parameters: vec![self.id.into()],
            ..Statement::plain("INSERT INTO scratch (id) VALUES ($1)")
        };
        let [begin, commit] = ["BEGIN", "COMMIT"].map(Statement::plain);
        [begin, read(), insert, read(), commit].into_iter().nth(at)
    }

    fn on_result(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        match at {
            1 => self.seen = rows(reply)?,
            3 => {
                let (again, mut expected) = (rows(reply)?, self.seen.clone());
                expected.push((self.id, None));
                expected.sort_unstable();
                if again != expected {
                    return Err(format!("expected rows {expected:?}, but read {again:?}"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn may_fail_with(&self, code: &str) -> bool {
        code == "42P01"
    }

    fn take_rows(&mut self) -> Rows {
        std::mem::take(&mut self.seen)
    }

    fn pause_us(&self) -> u32 {
        self.pause_us
    }
}
