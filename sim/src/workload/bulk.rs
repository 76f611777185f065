//! A transaction of several statements over thousands of rows: it changes all rows of its client twice and counts them.

use basalt_core::pgwire::client::Reply;

use super::history::Rows;
use super::multi_statement::{Script, Statement};
use super::pg::{Value, rows};

pub const UPDATE: &str = "UPDATE bulk SET n = n + 1 WHERE c = $1";
pub const READ: &str = "SELECT c, count(*), sum(n) FROM bulk WHERE c = $1 GROUP BY c";

/// `client` is whose rows they are.
#[derive(Debug)]
pub struct BulkBlock {
    client: u16,
    /// The end of the first update.
    updated: Option<String>,
    /// What was counted in the end.
    seen: Rows,
}

impl BulkBlock {
    pub fn new(client: u16) -> BulkBlock {
        BulkBlock { client, updated: None, seen: Rows::new() }
    }
}

impl Script for BulkBlock {
    fn statement(&self, at: usize) -> Option<Statement> {
        let of_client = |sql, is_read| {
            let parameters = vec![Value::Number(self.client.into())];
            Statement { sql, parameters, is_read }
        };
        match at {
            0 => Some(Statement::plain("BEGIN")),
            1 | 2 => Some(of_client(UPDATE, false)),
            3 => Some(of_client(READ, true)),
            4 => Some(Statement::plain("COMMIT")),
            _ => None,
        }
    }

    fn done(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        let tag = reply.tag().map(str::to_owned);
        match at {
            1 => self.updated = tag,
            2 if tag != self.updated => {
                return Err(format!("{:?}, and then {tag:?} of the same rows", self.updated));
            }
            3 => self.seen = rows(reply)?,
            _ => {}
        }
        Ok(())
    }

    fn seen(&mut self) -> Rows {
        std::mem::take(&mut self.seen)
    }
}
