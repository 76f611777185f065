//! Programs: the transactions of one client, which mix DDL, DML, privileges and settings.
//!
//! ```text
//!   seed ──► generate ──► Program ──► Requests ──► database A ──► Reply ──┐
//!                            ▲            └──────► database B ──► Reply ──┴──► difference
//!                            └────────────────────── shrink ◄──────────────────────┘
//! ```
//!
//! Most bugs need several ordinary things at once. A program therefore draws each
//! [property](Kind::PROPERTIES) of a table independently of the others, and a statement
//! independently of its table and of its [caller](Kind::CALLERS).
//!
//! A program is plain data. Many of its statements fail on purpose, and shrinking removes arbitrary
//! parts of it, so a runner must take the outcome of each transaction from the database's replies.
//!
//! Two correct databases give the same replies to a program, apart from the differences that
//! [`Reply::difference`] accepts. To keep it so, a program never stores or returns a value that
//! depends on row order, the time or an OID. Sequence values reach only columns whose names start
//! with [`SERIAL_PREFIX`], which no expression reads, and statements with
//! [`Comparison::SequenceValue`].
//!
//! All global names contain [`Namespace::DEFAULT`], so that several programs can run in one
//! database.

mod access_control;
pub mod audit;
mod builder;
pub mod concurrent;
mod kind;
mod model;
mod reads_and_writes;
mod repetition;
mod reply;
mod request;
mod scalars;
mod schema_objects;
mod session_state;
mod shrink;
mod table_ddl;
mod templates;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::tree::Tree;
pub use builder::{generate, tables};
pub use kind::{Group, Kind};
pub use model::words;
pub use reply::{Difference, Reply, ResultSet, SqlError};
pub use request::{Namespace, Purpose, Request, Requests};
pub use scalars::boundary_calls;
pub use shrink::shrink;

/// The prefix of the names of columns that take their values from a sequence.
pub const SERIAL_PREFIX: &str = "serial";

/// The transactions of one client, in order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Program {
    pub transactions: Vec<Transaction>,
}

/// A unit of a program, which a runner repeats as a whole after a transient failure.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Transaction {
    /// One statement in autocommit mode.
    Single(Statement),
    /// Several statements in one simple query, which form an implicit transaction.
    MultiStatement(Vec<Statement>),
    /// A transaction block, which the statement `begin` opens.
    Block { begin: String, steps: Vec<Step>, ending: Ending },
    /// Autocommit statements on one connection that set up, use and observe non-transactional
    /// state, such as a sequence. No other transaction depends on their effects.
    Probe(Vec<Statement>),
    /// The end of the session. The next transaction opens a new connection.
    Reconnect,
    /// A read of the program's whole catalog and of all its tables. See [`audit`].
    Audit,
}

/// The way in which a client ends a transaction block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    Commit,
    Rollback,
    /// The client closes its connection while the block is open.
    Disconnect,
}

/// A part of a transaction block.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Step {
    Statement(Statement),
    /// Steps within a savepoint. It is released if `is_kept` is set and none of them fails, and
    /// rolled back otherwise.
    Savepoint {
        steps: Vec<Step>,
        is_kept: bool,
    },
}

/// The rule by which two results of a statement are compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    /// The same rows in any order.
    #[default]
    Unordered,
    /// The same rows in the same order.
    Ordered,
    /// One value of an ascending sequence, which may be larger if the sequence can have gaps.
    SequenceValue,
}

/// One SQL statement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Statement {
    pub kind: Kind,
    pub text: String,
    pub comparison: Comparison,
    /// The input of a `COPY FROM STDIN`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_data: Option<String>,
    /// The [properties](Kind::PROPERTIES) of the first table that a query or DML names, and its
    /// [callers](Kind::CALLERS). It is empty after deserialization.
    #[serde(skip)]
    pub context: Vec<Kind>,
    /// The structure of `text`, which lets shrinking simplify its expressions. It is `None` for
    /// simple statements and after deserialization.
    #[serde(skip)]
    tree: Option<Tree>,
}

impl PartialEq for Statement {
    fn eq(&self, other: &Statement) -> bool {
        (self.kind, &self.text, self.comparison, &self.copy_data)
            == (other.kind, &other.text, other.comparison, &other.copy_data)
    }
}

impl Statement {
    /// Creates a statement whose rows may be returned in any order.
    pub fn new(kind: Kind, text: impl Into<String>) -> Statement {
        let (comparison, context) = (Comparison::Unordered, Vec::new());
        Statement { kind, text: text.into(), comparison, copy_data: None, context, tree: None }
    }

    fn from_tree(kind: Kind, tree: Tree) -> Statement {
        let comparison =
            if tree.is_ordered() { Comparison::Ordered } else { Comparison::Unordered };
        let plain = Statement::new(kind, tree.to_string());
        Statement { comparison, tree: Some(tree), ..plain }
    }

    fn compared(self, comparison: Comparison) -> Statement {
        Statement { comparison, ..self }
    }
}

impl Step {
    fn statements(&self) -> Vec<&Statement> {
        match self {
            Step::Statement(statement) => vec![statement],
            Step::Savepoint { steps, .. } => steps.iter().flat_map(Step::statements).collect(),
        }
    }
}

impl Transaction {
    /// Returns the statements in order, without those that control the transaction.
    pub fn statements(&self) -> Vec<&Statement> {
        match self {
            Transaction::Single(statement) => vec![statement],
            Transaction::MultiStatement(all) | Transaction::Probe(all) => all.iter().collect(),
            Transaction::Block { steps, .. } => steps.iter().flat_map(Step::statements).collect(),
            Transaction::Reconnect | Transaction::Audit => Vec::new(),
        }
    }

    /// Returns whether a statement changes the catalog, including roles and privileges.
    pub fn has_ddl(&self) -> bool {
        self.statements().iter().any(|statement| statement.kind.is_ddl())
    }

    /// Returns whether committing the transaction can change the result of an audit.
    pub fn writes(&self) -> bool {
        let is_dml = |statement: &&Statement| statement.kind.group() == Group::Dml;
        self.has_ddl() || self.statements().iter().any(is_dml)
    }

    /// Returns whether the client closes its connection at the end.
    pub fn ends_session(&self) -> bool {
        matches!(
            self,
            Transaction::Reconnect | Transaction::Block { ending: Ending::Disconnect, .. }
        )
    }
}

impl Program {
    /// Returns the number of statements, without those that control transactions.
    pub fn statement_count(&self) -> usize {
        self.transactions.iter().map(|transaction| transaction.statements().len()).sum()
    }
}
