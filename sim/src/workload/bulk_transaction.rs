//! A large multi-statement transaction, which updates all of its client's rows twice and then
//! counts them. Before that, it tries to insert some of them again, and rolls that back.

use basalt_core::pgwire::client::Reply;

use super::history::Rows;
use super::multi_statement::{Script, Statement};
use super::pg::{Value, rows};

pub const UPDATE: &str = "UPDATE bulk SET n = n + 1 WHERE c = $1";
pub const READ: &str = "SELECT c, count(*), sum(n) FROM bulk WHERE c = $1 GROUP BY c";
/// Inserts enough new rows to reach the batch path, and then duplicates if the client has any rows.
const INSERT_AGAIN: &str = "INSERT INTO bulk (id, c, n) \
    SELECT -100 * $1::BIGINT - i, $1::BIGINT, 0 FROM generate_series(1, 70) AS i \
    UNION ALL (SELECT id, c, n FROM bulk WHERE c = $1::BIGINT LIMIT 2)";

/// The script of a bulk transaction on the rows that belong to `client`.
#[derive(Debug)]
pub struct BulkScript {
    client: u16,
    /// Whether `INSERT_AGAIN` has failed with a unique violation.
    has_duplicates: bool,
    /// The command tag of the first `UPDATE`, which the second must match.
    first_tag: Option<String>,
    /// The result of the final `SELECT`.
    seen: Rows,
}

impl BulkScript {
    pub fn new(client: u16) -> BulkScript {
        BulkScript { client, has_duplicates: false, first_tag: None, seen: Rows::new() }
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
            1 => Some(Statement::plain("SAVEPOINT again")),
            2 => Some(of_client(INSERT_AGAIN, false)),
            3 => Some(Statement::plain("ROLLBACK TO again")),
            4 => Some(Statement::plain("RELEASE again")),
            5 | 6 => Some(of_client(UPDATE, false)),
            7 => Some(of_client(READ, true)),
            8 => Some(Statement::plain("COMMIT")),
            _ => None,
        }
    }

    fn on_result(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        let tag = reply.tag().map(str::to_owned);
        match at {
            2 => self.has_duplicates = reply.error.is_some(),
            5 if self.has_duplicates == (reply.tag() == Some("UPDATE 0")) => {
                let outcome = if self.has_duplicates { "failed" } else { "succeeded" };
                return Err(format!("inserting rows again {outcome}, but then {tag:?} followed"));
            }
            5 => self.first_tag = tag,
            6 if tag != self.first_tag => {
                return Err(format!(
                    "two updates of the same rows returned {:?} and {tag:?}",
                    self.first_tag
                ));
            }
            7 => self.seen = rows(reply)?,
            _ => {}
        }
        Ok(())
    }

    fn recovers_from(&self, at: usize, code: &str) -> bool {
        (at, code) == (2, "23505")
    }

    fn take_rows(&mut self) -> Rows {
        std::mem::take(&mut self.seen)
    }
}
