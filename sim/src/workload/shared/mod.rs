//! Clients that run generated transactions on the same tables.
//!
//! Every statement has two forms. The cluster runs one, on a schema with indexes, partitions, cold
//! and global tables, and triggers and policies that change nothing. The
//! [oracle](crate::oracle::serial) runs the *plain* form, on a schema without any of those. A bug
//! in one of these features is thus found even though the reference runs the same code.

mod client;
mod generate;

use basalt_sqlgen::program::Reply;
use serde::{Deserialize, Serialize};

pub use client::{clients, installer};
pub use generate::{generate, invariants};

/// Each table, with the query for its contents. `log` is only ever read through sums.
pub const CONTENTS: [(&str, &str); 8] = [
    ("account", "select * from account order by id"),
    ("folder", "select * from folder order by id"),
    ("item", "select * from item order by id"),
    ("seat", "select id, place, span from seat order by id"),
    ("booking", "select * from booking order by id"),
    ("place", "select * from place order by id"),
    ("setting", "select * from setting"),
    ("log", "select source s, id, sum(delta), sum(n) from log group by s, id order by s, id"),
];

/// The number under which reports show the read of a copy, which no client has.
const COPY_CLIENT: usize = 99;

/// The schema and the clients of the shared workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SharedPlan {
    pub schema: Vec<Statement>,
    pub clients: Vec<SharedClient>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SharedClient {
    /// Whether the client has the role to which the policies apply.
    pub is_tenant: bool,
    /// Whether the client runs at READ COMMITTED. Each of its transactions then either only reads,
    /// or locks every row that it reads.
    pub is_read_committed: bool,
    /// Each transaction is one statement, or a block with its `BEGIN` and its end.
    pub transactions: Vec<Vec<Statement>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Statement {
    pub text: String,
    /// The equivalent for the reference, which is empty if the statement changes no result.
    pub plain: String,
    /// The rows that the statement may write or lock, as `table=id` or `table=*`.
    pub writes: Vec<String>,
}

impl Statement {
    fn of(text: &str) -> Statement {
        Statement { text: text.to_owned(), plain: text.to_owned(), writes: Vec::new() }
    }
}

/// One execution of a transaction, which must appear to happen at one instant between its times.
#[derive(Clone, Debug)]
pub struct Execution {
    pub client: usize,
    pub is_tenant: bool,
    pub from_ns: u64,
    pub until_ns: u64,
    /// The statements that were sent. Only the last can have an interruption instead of a reply.
    pub steps: Vec<(Statement, Result<Reply, String>)>,
    pub effect: Effect,
}

/// Reads all tables of a copy of the database with `query`, whose search path must have them. The
/// copy was taken between the two times, so it must look like a transaction that ran then.
pub fn read_copy(
    from_ns: u64,
    until_ns: u64,
    query: impl FnOnce(&str) -> Result<Reply, String>,
) -> Result<Execution, String> {
    // One message is one transaction. A live copy could commit between separate ones.
    let queries = CONTENTS.map(|(_, sql)| sql);
    let results = query(&queries.join("; "))?.results;
    let replies = results.into_iter().map(|one| Reply { results: vec![one], ..Reply::default() });
    let steps = queries.iter().zip(replies).map(|(sql, reply)| (Statement::of(sql), Ok(reply)));
    let steps = steps.collect();
    Ok(Execution {
        client: COPY_CLIENT,
        is_tenant: false,
        from_ns,
        until_ns,
        steps,
        effect: Effect::None,
    })
}

/// The effect of an [`Execution`] on the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The transaction only read, or was rolled back.
    None,
    Committed,
    /// The transaction may have committed, at any time after its start.
    Unknown,
}

/// Formats the execution as an SQL script, with the replies in comments.
impl std::fmt::Display for Execution {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [from, until] = [self.from_ns, self.until_ns].map(|ns| ns as f64 / 1e9);
        let role = if self.is_tenant { " as tenant" } else { "" };
        writeln!(
            f,
            "-- client {}{role}, {from:.4} to {until:.4} s, effect: {:?}",
            self.client, self.effect
        )?;
        for (statement, reply) in &self.steps {
            writeln!(
                f,
                "{}; -- {}",
                statement.text,
                reply.as_ref().map_or_else(String::clone, Reply::to_string)
            )?;
        }
        Ok(())
    }
}
