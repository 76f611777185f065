//! Databases that are created, copied and dropped while clients use them.
//!
//! One client makes all changes, and others connect to a database, read it and leave. Each database
//! has a table `inserted`, like the default database, and the statements on it have the same text.

use std::sync::LazyLock;

use basalt_core::runtime::Rng;
use serde::{Deserialize, Serialize};

use super::op::Op;

/// The number of names that the created databases share.
pub const DATABASES: usize = 3;

/// The SQLSTATE for a database or template that does not exist.
pub const UNDEFINED_DATABASE: &str = "3D000";
pub const DUPLICATE_DATABASE: &str = "42P04";
/// The SQLSTATE for a database that other sessions use.
pub(super) const DATABASE_IN_USE: &str = "55006";

/// The action of an [`Op::Database`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DatabaseAction {
    /// Creates the database as a copy of another one, or of `template1` for `None`.
    Create {
        template: Option<usize>,
    },
    Drop {
        force: bool,
    },
    /// Opens a session in the database. Without one, the actions below are skipped.
    Connect,
    /// Creates the table unless it exists. It has a sequence and a global unique index.
    CreateTable,
    Insert {
        id: i64,
    },
    Read,
}

impl DatabaseAction {
    /// Returns whether the action runs in its database, rather than in the default database.
    pub fn is_inside(self) -> bool {
        !matches!(self, DatabaseAction::Create { .. } | DatabaseAction::Drop { .. })
    }

    pub fn is_read(self) -> bool {
        matches!(self, DatabaseAction::Connect | DatabaseAction::Read)
    }

    pub(super) fn is_ddl(self) -> bool {
        !self.is_inside() || self == DatabaseAction::CreateTable
    }

    /// Returns whether some state of the databases and sessions causes the SQLSTATE `code`.
    pub(super) fn may_fail_with(self, code: &str) -> bool {
        code == UNDEFINED_DATABASE
            || match self {
                DatabaseAction::Create { .. } => {
                    [DUPLICATE_DATABASE, DATABASE_IN_USE].contains(&code)
                }
                DatabaseAction::Drop { .. } => code == DATABASE_IN_USE,
                DatabaseAction::Insert { .. } | DatabaseAction::Read => code == "42P01",
                DatabaseAction::Connect | DatabaseAction::CreateTable => false,
            }
    }
}

/// Returns the name of database `number`, or of the default database for `None`.
pub(super) fn name(number: Option<usize>) -> &'static str {
    const NAMES: [&str; DATABASES] = ["d0", "d1", "d2"];
    number.map_or("basalt", |number| NAMES[number])
}

/// The statements that create and drop one database.
struct Statements {
    create: String,
    /// The statements that copy each of the databases.
    copy: [String; DATABASES],
    drop: String,
    force_drop: String,
}

static STATEMENTS: LazyLock<[Statements; DATABASES]> = LazyLock::new(|| {
    std::array::from_fn(|number| {
        let create = format!("CREATE DATABASE {}", name(Some(number)));
        let copy = std::array::from_fn(|from| format!("{create} TEMPLATE {}", name(Some(from))));
        let drop = format!("DROP DATABASE {}", name(Some(number)));
        Statements { create, copy, force_drop: format!("{drop} WITH (FORCE)"), drop }
    })
});

/// Returns the SQL text and the parameters of `action` on database `number`. Panics for
/// [`DatabaseAction::Connect`], which is not a statement.
pub(super) fn statement(number: usize, action: DatabaseAction) -> (&'static str, Vec<i64>) {
    let statements = &STATEMENTS[number];
    let sql: &str = match action {
        DatabaseAction::Create { template: None } => &statements.create,
        DatabaseAction::Create { template: Some(from) } => &statements.copy[from],
        DatabaseAction::Drop { force: false } => &statements.drop,
        DatabaseAction::Drop { force: true } => &statements.force_drop,
        DatabaseAction::CreateTable => {
            "CREATE TABLE IF NOT EXISTS inserted (id BIGINT PRIMARY KEY, n BIGSERIAL UNIQUE)"
        }
        DatabaseAction::Insert { id } => return (INSERT, vec![id]),
        DatabaseAction::Read => READ,
        DatabaseAction::Connect => unreachable!("a connection is not a statement"),
    };
    (sql, Vec::new())
}

/// The statements on the table `inserted` of any database.
pub(super) const INSERT: &str = "INSERT INTO inserted (id) VALUES ($1)";
pub(super) const READ: &str = "SELECT id FROM inserted ORDER BY id";

/// Generates about `count` operations that fill a database, copy it, and then drop the oldest one
/// to make room for the next copy. `new_id` returns a new row ID for each position.
pub(super) fn generate_changes(count: u64, new_id: impl Fn(u64) -> i64, rng: &mut Rng) -> Vec<Op> {
    use DatabaseAction::{Connect, Create, CreateTable, Drop, Insert, Read};
    // Forced drops excuse terminated sessions, so half of the runs have none.
    let forces = rng.below(2) == 0;
    let mut ops = Vec::new();
    for round in 0.. {
        let number = round % DATABASES;
        let mut actions = Vec::new();
        if round >= DATABASES || rng.below(8) == 0 {
            actions.push(Drop { force: forces && rng.below(2) == 0 });
        }
        let template = (round > 0 && rng.below(6) != 0).then(|| (round - 1) % DATABASES);
        actions.extend([Create { template }, Connect, CreateTable]);
        let first = (ops.len() + actions.len()) as u64;
        actions.extend((first..first + rng.range(1, 4)).map(|k| Insert { id: new_id(k) }));
        actions.push(Read);
        ops.extend(actions.into_iter().map(|action| Op::Database { number, action }));
        if ops.len() as u64 >= count {
            break;
        }
    }
    ops
}

/// Generates about `count` operations that connect to random databases and read them.
pub(super) fn generate_visits(count: u64, rng: &mut Rng) -> Vec<Op> {
    let mut ops = Vec::new();
    while (ops.len() as u64) < count {
        let number = rng.below(DATABASES as u64) as usize;
        let reads = std::iter::repeat_n(DatabaseAction::Read, rng.range(2, 12) as usize);
        let actions = [DatabaseAction::Connect].into_iter().chain(reads);
        ops.extend(actions.map(|action| Op::Database { number, action }));
    }
    ops
}
