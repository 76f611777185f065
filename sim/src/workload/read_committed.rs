//! Transaction blocks that race at READ COMMITTED, against each other and against the same blocks
//! at SERIALIZABLE.
//!
//! The blocks compete for two counters, a unique value or a parent row. Some first change the
//! tables that they write. While the foreign key is dropped, the row -1 of `counters` exists and
//! excuses orphaned rows. That row changes in the same transaction as the constraint.

use basalt_core::pgwire::client::Reply;
use serde::{Deserialize, Serialize};

use super::history::Rows;
use super::multi_statement::{Script, Statement};
use super::pg::{Value, rows};

/// The statements that create the tables. Counters 0 to 2 are created by their first increment.
pub const SETUP: [&str; 3] = [
    "CREATE TABLE IF NOT EXISTS counters (k BIGINT PRIMARY KEY, v BIGINT NOT NULL)",
    "INSERT INTO counters (k, v) VALUES (3, 0), (4, 0), (5, 0)",
    "CREATE TABLE IF NOT EXISTS claims (id BIGINT PRIMARY KEY, u BIGINT UNIQUE)",
];
/// The number of counters of each of the two kinds.
pub const COUNTERS: u64 = 3;
const ADD_KEY: &str =
    "ALTER TABLE children ADD CONSTRAINT children_p_fkey FOREIGN KEY (p) REFERENCES parents";
const ADD_DEFERRED_KEY: &str = "ALTER TABLE children ADD CONSTRAINT children_p_fkey \
                                FOREIGN KEY (p) REFERENCES parents INITIALLY DEFERRED";

/// A transaction block that competes with those of other clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Race {
    pub action: RaceAction,
    /// Whether the block runs at READ COMMITTED instead of SERIALIZABLE.
    pub is_read_committed: bool,
    /// The average pause between the statements, in microseconds.
    pub pause_us: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ddl: Option<TableChange>,
}

/// A change that replaces the storage or the foreign key of `parents` and `children`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TableChange {
    RewriteParents,
    RewriteChildren,
    TruncateChildren,
    TruncateBoth,
    DropForeignKey,
    /// Deletes the orphaned rows and adds the foreign key, which concurrent writes may violate.
    AddForeignKey {
        is_deferred: bool,
    },
}

impl TableChange {
    fn statements(self) -> Vec<&'static str> {
        use TableChange::*;
        match self {
            RewriteParents => vec!["ALTER TABLE parents ALTER p TYPE BIGINT USING p + 0"],
            RewriteChildren => vec!["ALTER TABLE children ALTER id TYPE BIGINT USING id + 0"],
            TruncateChildren => vec!["TRUNCATE children"],
            TruncateBoth => vec!["TRUNCATE parents, children"],
            DropForeignKey => vec![
                "ALTER TABLE children DROP CONSTRAINT children_p_fkey",
                "INSERT INTO counters (k, v) VALUES (-1, 0)",
            ],
            AddForeignKey { is_deferred } => vec![
                "DELETE FROM children WHERE p NOT IN (SELECT p FROM parents)",
                if is_deferred { ADD_DEFERRED_KEY } else { ADD_KEY },
                "DELETE FROM counters WHERE k = -1",
            ],
        }
    }
}

/// The writes of a [`Race`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RaceAction {
    /// Increments one counter with an upsert, and another by writing back a value that was read
    /// with `FOR UPDATE`. The result holds both new values.
    Increment {
        upserted: i64,
        locked: i64,
    },
    /// Inserts a row with the unique value `u`.
    Claim {
        id: i64,
        u: i64,
    },
    AddChild {
        id: i64,
        p: i64,
    },
    RemoveParent {
        p: i64,
    },
}

impl Race {
    /// Returns whether some state of the data makes the block fail with SQLSTATE `code`. An insert
    /// can collide with its own earlier attempt, whose outcome was unknown.
    pub fn may_fail_with(self, code: &str) -> bool {
        match self.action {
            _ if matches!(code, "40001" | "40P01") => true,
            _ if code == "42704" => self.ddl == Some(TableChange::DropForeignKey),
            _ if code == "42710" => matches!(self.ddl, Some(TableChange::AddForeignKey { .. })),
            RaceAction::Increment { .. } => false,
            RaceAction::Claim { .. } => code == "23505",
            RaceAction::AddChild { .. } => matches!(code, "23503" | "23505"),
            RaceAction::RemoveParent { .. } => code == "23503",
        }
    }
}

/// The script of a [`Race`].
#[derive(Debug)]
pub struct RaceScript {
    race: Race,
    /// The new value of each counter that the block has read.
    counters: Rows,
}

impl RaceScript {
    pub fn new(race: Race) -> RaceScript {
        RaceScript { race, counters: Rows::new() }
    }

    /// Returns `BEGIN` and the other statements that precede the writes.
    fn prologue(&self) -> Vec<&'static str> {
        let begin = if self.race.is_read_committed {
            "BEGIN ISOLATION LEVEL READ COMMITTED"
        } else {
            "BEGIN ISOLATION LEVEL SERIALIZABLE"
        };
        let ddl = self.race.ddl.map(TableChange::statements).unwrap_or_default();
        [vec![begin], ddl].concat()
    }

    /// Returns whether an increment locks its row through a cursor. At READ COMMITTED, the fetch
    /// must notice a change since the declaration.
    fn uses_cursor(&self) -> bool {
        let RaceAction::Increment { upserted, locked } = self.race.action else { return false };
        self.race.is_read_committed && self.race.ddl.is_none() && (upserted + locked) % 2 == 0
    }

    /// Returns the statements of the block's action.
    fn body(&self) -> Vec<Statement> {
        let statement = |sql, parameters: &[Option<i64>]| Statement {
            parameters: parameters.iter().copied().map(Value::from).collect(),
            ..Statement::plain(sql)
        };
        match self.race.action {
            RaceAction::Increment { upserted, locked } => {
                let upsert = "INSERT INTO counters (k, v) VALUES ($1, 1) \
                              ON CONFLICT (k) DO UPDATE SET v = counters.v + 1 RETURNING k, v";
                let lock = "SELECT k, v + 1 FROM counters WHERE k = $1 FOR UPDATE";
                let declare = "DECLARE counter CURSOR FOR SELECT k, v + 1 FROM counters WHERE k = $1 FOR UPDATE";
                let next = self.counters.get(1).and_then(|(_, value)| *value);
                let mut statements = vec![statement(upsert, &[Some(upserted)])];
                if self.uses_cursor() {
                    statements.push(statement(declare, &[Some(locked)]));
                    statements.push(Statement::plain("FETCH counter"));
                } else {
                    statements.push(statement(lock, &[Some(locked)]));
                }
                let update = "UPDATE counters SET v = $2 WHERE k = $1";
                statements.push(statement(update, &[Some(locked), next]));
                statements
            }
            RaceAction::Claim { id, u } => {
                vec![statement("INSERT INTO claims (id, u) VALUES ($1, $2)", &[Some(id), Some(u)])]
            }
            RaceAction::AddChild { id, p } => {
                let insert = "INSERT INTO children (id, p) VALUES ($1, $2)";
                vec![statement(insert, &[Some(id), Some(p)])]
            }
            RaceAction::RemoveParent { p } => {
                vec![statement("DELETE FROM parents WHERE p = $1", &[Some(p)])]
            }
        }
    }
}

impl Script for RaceScript {
    fn statement(&self, at: usize) -> Option<Statement> {
        let prologue = self.prologue().into_iter().map(Statement::plain);
        prologue.chain(self.body()).chain([Statement::plain("COMMIT")]).nth(at)
    }

    fn on_result(&mut self, at: usize, reply: &Reply) -> Result<(), String> {
        let reads = [0, 1 + usize::from(self.uses_cursor())];
        let reads_counter =
            at.checked_sub(self.prologue().len()).is_some_and(|at| reads.contains(&at));
        if matches!(self.race.action, RaceAction::Increment { .. }) && reads_counter {
            match rows(reply)?.as_slice() {
                [counter] => self.counters.push(*counter),
                other => return Err(format!("statement {at} of {self:?} returned {other:?}")),
            }
        }
        Ok(())
    }

    fn take_rows(&mut self) -> Rows {
        std::mem::take(&mut self.counters)
    }

    fn pause_us(&self) -> u32 {
        self.race.pause_us
    }
}
