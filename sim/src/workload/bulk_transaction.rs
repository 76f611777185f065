//! A large multi-statement transaction, which updates all of its client's rows twice and then
//! counts them.

use basalt_core::pgwire::client::Reply;

use super::history::Rows;
use super::multi_statement::{Script, Statement};
use super::pg::{Value, rows};

pub const UPDATE: &str = "UPDATE bulk SET n = n + 1 WHERE c = $1";
pub const READ: &str = "SELECT c, count(*), sum(n) FROM bulk WHERE c = $1 GROUP BY c";

/// The script of a bulk transaction on the rows that belong to `client`.
#[derive(Debug)]
pub struct BulkScript {
    client: u16,
    /// The command tag of the first `UPDATE`, which the second must match.
    first_tag: Option<String>,
    /// The result of the final `SELECT`.
    seen: Rows,
}

impl BulkScript {
    pub fn new(client: u16) -> BulkScript {
        BulkScript { client, first_tag: None, seen: Rows::new() }
    }
}

impl Script for BulkScript {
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

    fn on_result(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        let tag = reply.tag().map(str::to_owned);
        match at {
            1 => self.first_tag = tag,
            2 if tag != self.first_tag => {
                return Err(format!(
                    "two updates of the same rows returned {:?} and {tag:?}",
                    self.first_tag
                ));
            }
            3 => self.seen = rows(reply)?,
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
