//! A transaction that reads the `scratch` table, inserts a row and reads it again, while another
//! client may truncate, alter or drop the table.

use basalt_core::pgwire::client::Reply;

use super::history::Rows;
use super::multi_statement::{Script, Statement};

/// The script of a transaction that inserts the row `id` into `scratch`.
#[derive(Debug)]
pub struct ScratchScript {
    id: i64,
    pause_us: u32,
    /// The row IDs returned by the first read.
    seen: Vec<i64>,
}

const READ: &str = "SELECT id FROM scratch ORDER BY id";

impl ScratchScript {
    pub fn new(id: i64, pause_us: u32) -> ScratchScript {
        ScratchScript { id, pause_us, seen: Vec::new() }
    }
}

impl Script for ScratchScript {
    fn statement(&self, at: usize) -> Option<Statement> {
        let read = Statement { is_read: true, ..Statement::plain(READ) };
        let insert = Statement {
            parameters: vec![self.id.into()],
            ..Statement::plain("INSERT INTO scratch (id) VALUES ($1)")
        };
        let all = [Statement::plain("BEGIN"), read, insert];
        let again = Statement { is_read: true, ..Statement::plain(READ) };
        all.into_iter().chain([again, Statement::plain("COMMIT")]).nth(at)
    }

    fn on_result(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        match at {
            1 => self.seen = ids(reply)?,
            3 => {
                let (again, mut expected) = (ids(reply)?, self.seen.clone());
                expected.push(self.id);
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
        std::mem::take(&mut self.seen).into_iter().map(|id| (id, None)).collect()
    }

    fn pause_us(&self) -> u32 {
        self.pause_us
    }
}

fn ids(reply: &Reply) -> Result<Vec<i64>, String> {
    let id = |row: &Vec<Option<bytes::Bytes>>| {
        let text = std::str::from_utf8(row.first()?.as_ref()?).ok()?;
        text.parse().ok()
    };
    reply.rows().map(|row| id(row).ok_or_else(|| format!("row {row:?}"))).collect()
}
