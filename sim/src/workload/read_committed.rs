//! Transaction blocks that race at READ COMMITTED, against each other and against the same blocks
//! at SERIALIZABLE.
//!
//! The clients go through the same rounds at about the same time. In each round they compete for
//! two counters, a unique value or a parent row.

use basalt_core::pgwire::client::Reply;
use basalt_core::runtime::Rng;
use serde::{Deserialize, Serialize};

use super::block_ddl::BlockDdl;
use super::history::Rows;
use super::multi_statement::{Script, Statement};
use super::op::{ForeignKeyChange, Op};
use super::pg::{Value, rows};
use crate::plan::{ClientPlan, Topology};

/// The statements that create the tables. Counters 0 to 2 are created by their first increment.
pub const SETUP: [&str; 3] = [
    "CREATE TABLE IF NOT EXISTS counters (k BIGINT PRIMARY KEY, v BIGINT NOT NULL)",
    "INSERT INTO counters (k, v) VALUES (3, 0), (4, 0), (5, 0)",
    "CREATE TABLE IF NOT EXISTS claims (id BIGINT PRIMARY KEY, u BIGINT UNIQUE)",
];
/// The number of counters of each of the two kinds.
pub const COUNTERS: u64 = 3;
/// The number of clients. The last one uses SERIALIZABLE.
const CLIENTS: i64 = 3;
/// The key of the parent row of round 0. Other clients use only lower keys.
const FIRST_PARENT: i64 = 100;

/// A transaction block that competes with those of other clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Race {
    pub action: RaceAction,
    /// Whether the block runs at READ COMMITTED instead of SERIALIZABLE.
    pub is_read_committed: bool,
    /// The average pause between the statements, in microseconds.
    pub pause_us: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ddl: Option<BlockDdl>,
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
            _ if self.ddl.is_some_and(|ddl| ddl.may_fail_with(code)) => true,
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
        let ddl = self.race.ddl.map(BlockDdl::before_writes).unwrap_or_default();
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
        let epilogue = self.race.ddl.into_iter().flat_map(BlockDdl::after_writes).chain(["COMMIT"]);
        let prologue = self.prologue().into_iter().map(Statement::plain);
        prologue.chain(self.body()).chain(epilogue.map(Statement::plain)).nth(at)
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

    fn may_fail_with(&self, code: &str) -> bool {
        self.race.may_fail_with(code)
    }

    fn take_rows(&mut self) -> Rows {
        std::mem::take(&mut self.counters)
    }

    fn pause_us(&self) -> u32 {
        self.race.pause_us
    }
}

/// Generates the racing clients, whose operations are spread over `chaos_ms` milliseconds.
pub fn generate_race_clients(chaos_ms: u64, topology: &Topology, rng: &mut Rng) -> Vec<ClientPlan> {
    let kinds: Vec<u64> = (0..rng.range(4, 12)).map(|_| rng.below(3)).collect();
    let think_us = chaos_ms * 1_000 / (4 * kinds.len() as u64);
    // Blocks stay open for about as long as clients think, so that they overlap.
    let pause_us = think_us.min(100_000) as u32;
    let mut client = |client: i64| {
        let mut ops = Vec::new();
        for (round, kind) in (0..).zip(&kinds) {
            // Negative IDs cannot collide with those of other clients.
            let (id, p) = (-1 - round * CLIENTS - client, FIRST_PARENT + round);
            let action = match kind {
                0 => RaceAction::Increment {
                    upserted: rng.below(COUNTERS) as i64,
                    locked: (COUNTERS + rng.below(COUNTERS)) as i64,
                },
                1 => RaceAction::Claim { id, u: round },
                _ if (round + client) % 2 == 0 => RaceAction::AddChild { id, p },
                _ => RaceAction::RemoveParent { p },
            };
            if *kind == 2 {
                ops.push(Op::Family { change: ForeignKeyChange::AddParent(p) });
            }
            let is_read_committed = client + 1 < CLIENTS;
            ops.push(Op::Race { race: Race { action, is_read_committed, pause_us, ddl: None } });
        }
        let dc = topology.random_dc(rng);
        ClientPlan::new(dc, think_us, ops)
    };
    (0..CLIENTS).map(&mut client).collect()
}
