//! Schema changes inside the racing transaction blocks, on the tables that those blocks write.
//!
//! The unique values always have an index, although it is replaced. While the foreign key is
//! dropped, the row -1 of `counters` exists and excuses orphaned rows. That row changes in the same
//! transaction as the constraint.

use basalt_core::runtime::Rng;
use serde::{Deserialize, Serialize};

/// The schema change of a racing transaction block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BlockDdl {
    pub change: TableChange,
    pub position: Position,
}

/// A change that replaces a table's storage, its unique index or its foreign key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TableChange {
    RewriteCounters,
    RewriteClaims,
    RewriteParents,
    RewriteChildren,
    TruncateChildren,
    TruncateBoth,
    DropForeignKey,
    /// Deletes the orphaned rows and adds the foreign key, which concurrent writes may violate.
    AddForeignKey,
    /// Like `AddForeignKey`, but the key is checked at commit.
    AddDeferredForeignKey,
    /// Builds a second index on the unique values.
    BuildClaimsIndex,
    /// Drops the older index on the unique values, provided that there are two.
    SwapClaimsIndex,
}

/// The place of a schema change in its block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Position {
    BeforeWrites,
    AfterWrites,
    /// Before the writes, and undone by a rollback to a savepoint.
    RolledBack,
}

impl TableChange {
    /// The sequences of changes that a client repeats.
    pub const CYCLES: &[&[TableChange]] = {
        use TableChange::*;
        &[
            &[RewriteCounters, RewriteCounters, RewriteClaims],
            &[RewriteParents, RewriteChildren, TruncateChildren],
            &[TruncateBoth, RewriteChildren, RewriteParents, RewriteCounters],
            &[DropForeignKey, AddForeignKey, AddForeignKey, RewriteParents],
        ]
    };
    /// The sequences of changes that further clients repeat at the same time.
    pub const CONCURRENT_CYCLES: &[&[TableChange]] = {
        use TableChange::*;
        &[
            &[RewriteCounters],
            &[RewriteCounters, TruncateChildren, RewriteParents],
            &[BuildClaimsIndex, SwapClaimsIndex],
            &[DropForeignKey, AddDeferredForeignKey, RewriteParents, RewriteCounters],
        ]
    };

    fn statements(self) -> &'static [&'static str] {
        use TableChange::*;
        match self {
            RewriteCounters => &["ALTER TABLE counters ALTER v TYPE BIGINT USING v + 0"],
            BuildClaimsIndex => &["CREATE UNIQUE INDEX claims_next ON claims (u)"],
            SwapClaimsIndex => &[
                "ALTER TABLE claims DROP CONSTRAINT IF EXISTS claims_u_key",
                "DROP INDEX IF EXISTS claims_now",
                "ALTER INDEX claims_next RENAME TO claims_now",
            ],
            RewriteClaims => &["ALTER TABLE claims ALTER u TYPE BIGINT USING u + 0"],
            RewriteParents => &["ALTER TABLE parents ALTER p TYPE BIGINT USING p + 0"],
            RewriteChildren => &["ALTER TABLE children ALTER id TYPE BIGINT USING id + 0"],
            TruncateChildren => &["TRUNCATE children"],
            TruncateBoth => &["TRUNCATE parents, children"],
            DropForeignKey => &[
                "ALTER TABLE children DROP CONSTRAINT children_p_fkey",
                "INSERT INTO counters (k, v) VALUES (-1, 0)",
            ],
            AddForeignKey => &[
                "DELETE FROM children WHERE p NOT IN (SELECT p FROM parents)",
                "ALTER TABLE children ADD CONSTRAINT children_p_fkey FOREIGN KEY (p) REFERENCES parents",
                "DELETE FROM counters WHERE k = -1",
            ],
            AddDeferredForeignKey => &[
                "DELETE FROM children WHERE p NOT IN (SELECT p FROM parents)",
                "ALTER TABLE children ADD CONSTRAINT children_p_fkey FOREIGN KEY (p) REFERENCES parents \
                 DEFERRABLE INITIALLY DEFERRED",
                "DELETE FROM counters WHERE k = -1",
            ],
        }
    }
}

impl BlockDdl {
    /// Places `change` at a random position.
    pub fn generate(change: TableChange, rng: &mut Rng) -> BlockDdl {
        let position = match rng.below(6) {
            0 => Position::RolledBack,
            1 | 2 => Position::AfterWrites,
            _ => Position::BeforeWrites,
        };
        BlockDdl { change, position }
    }

    /// Returns the statements that precede the writes of the block.
    pub fn before_writes(self) -> Vec<&'static str> {
        let statements = self.change.statements();
        match self.position {
            Position::BeforeWrites => statements.to_vec(),
            Position::AfterWrites => Vec::new(),
            Position::RolledBack => [&["SAVEPOINT s"], statements, &["ROLLBACK TO s"]].concat(),
        }
    }

    /// Returns the statements that follow the writes of the block.
    pub fn after_writes(self) -> Vec<&'static str> {
        let is_last = self.position == Position::AfterWrites;
        if is_last { self.change.statements().to_vec() } else { Vec::new() }
    }

    /// Returns whether some state of the data or the schema makes the change fail with SQLSTATE
    /// `code`.
    pub fn may_fail_with(self, code: &str) -> bool {
        match self.change {
            TableChange::DropForeignKey => code == "42704",
            TableChange::AddForeignKey | TableChange::AddDeferredForeignKey => {
                matches!(code, "42710" | "23503")
            }
            TableChange::BuildClaimsIndex => code == "42P07",
            TableChange::SwapClaimsIndex => code == "42P01",
            _ => false,
        }
    }
}
