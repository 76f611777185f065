//! The cost model. The unit of cost is the work of reading one row in a sequential scan.

/// The cost of descending a tree to a key.
pub const SEEK: f64 = 4.0;
/// The cost of opening the tree of one bucket in a scan of all buckets.
pub const BUCKET: f64 = 3.0;
/// The cost of starting a scan that reads every bucket.
pub const ALL_BUCKETS: f64 = 100.0;
/// The cost of fetching a row through a secondary index or the key directory.
pub const INDEX_ROW: f64 = 10.0;
/// The cost of building a row from the key of such an entry instead.
pub const INDEX_ONLY_ROW: f64 = 4.0;
/// The additional cost of a random read in a cold table, which reads and decompresses a block.
pub const BLOCK_READ: f64 = 72.0;
/// The cost of evaluating an operator's expressions for one row.
pub const ROW: f64 = 0.5;
/// The cost of adding a row to a hash table.
pub const HASH_ROW: f64 = 3.0;
/// The cost of offering a row to a top-N sort.
pub const TOP_N_ROW: f64 = 2.0;
/// The cost of starting a subplan for one outer row.
pub const RESTART: f64 = 20.0;
/// The cost of one read on another replica set, in a request that it shares with many others.
pub const BATCHED_READ: f64 = 20.0;
/// The cost of sending a row from one replica set to another.
pub const MOTION_ROW: f64 = 4.0;
/// The assumed number of replica sets in a cluster that has several.
pub const REPLICA_SETS: f64 = 3.0;
/// The cost of a request to other replica sets that nothing else shares.
pub const ROUND_TRIP: f64 = 1_000.0;
/// The cost of building all rows of a virtual table, and those for one key of a lookup.
pub const VIRTUAL_TABLE: f64 = 10_000.0;
pub const VIRTUAL_LOOKUP: f64 = 50.0;
/// The cost that makes a method the last resort if a setting disables it.
pub const DISABLED: f64 = 1e10;
/// The assumed value of a `LIMIT` or `OFFSET` that is not known.
pub const DEFAULT_LIMIT: f64 = 100.0;
/// The upper limit of estimates, which keeps the product of many of them finite.
const ESTIMATE_MAX: f64 = 1e100;

/// The `enable_*` settings. A disabled method is still used if there is no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlannerSettings {
    pub enable_seqscan: bool,
    pub enable_indexscan: bool,
    pub enable_indexonlyscan: bool,
    pub enable_hashjoin: bool,
    pub enable_nestloop: bool,
}

impl Default for PlannerSettings {
    fn default() -> PlannerSettings {
        PlannerSettings {
            enable_seqscan: true,
            enable_indexscan: true,
            enable_indexonlyscan: true,
            enable_hashjoin: true,
            enable_nestloop: true,
        }
    }
}

/// The estimated size and cost of one execution of a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Estimate {
    pub rows: f64,
    /// The cost until the first row is available.
    pub startup: f64,
    /// The cost of all rows, including `startup`.
    pub total: f64,
}

impl Estimate {
    /// Creates an estimate whose rows together cost `run` after the `startup`.
    pub fn new(rows: f64, startup: f64, run: f64) -> Estimate {
        let (startup, total) = (startup.min(ESTIMATE_MAX), (startup + run).min(ESTIMATE_MAX));
        Estimate { rows: clamp_rows(rows), startup, total }
    }

    fn run(self) -> f64 {
        self.total - self.startup
    }

    /// Returns the cost of the first `fraction` of the rows.
    pub fn cost_of(self, fraction: f64) -> f64 {
        self.startup + self.run() * fraction
    }

    /// Adds the cost of a disabled method unless `is_enabled`.
    #[must_use]
    pub fn penalized_unless(self, is_enabled: bool) -> Estimate {
        let penalty = if is_enabled { 0.0 } else { DISABLED };
        Estimate::new(self.rows, self.startup + penalty, self.run())
    }

    /// Returns the estimate with `cost` added before the first row.
    #[must_use]
    pub fn delayed(self, cost: f64) -> Estimate {
        Estimate { startup: self.startup + cost, total: self.total + cost, ..self }
    }

    /// Returns the estimate of an operator that spends `per_row` on each of these rows as it
    /// arrives, and outputs `rows`.
    #[must_use]
    pub fn streamed(self, per_row: f64, rows: f64) -> Estimate {
        Estimate::new(rows, self.startup, self.run() + self.rows * per_row)
    }

    /// Returns the estimate of an operator that spends `per_row` on all of these rows before it
    /// outputs `rows`.
    #[must_use]
    pub fn consumed(self, per_row: f64, rows: f64) -> Estimate {
        Estimate::new(rows, self.total + self.rows * per_row, rows * ROW)
    }

    /// Returns the estimate of sorting all of these rows.
    #[must_use]
    pub fn sorted(self) -> Estimate {
        self.consumed(sort_row(self.rows), self.rows)
    }

    /// Returns the estimate of reading only the first `count` of these rows.
    #[must_use]
    pub fn limited(self, count: f64) -> Estimate {
        let rows = self.rows.min(count);
        Estimate::new(rows, self.startup, self.run() * rows / self.rows.max(1.0))
    }

    /// Returns the estimate of these rows followed by the `other` ones.
    #[must_use]
    pub fn followed_by(self, other: Estimate) -> Estimate {
        Estimate::new(
            self.rows + other.rows,
            self.startup + other.startup,
            self.run() + other.run(),
        )
    }

    /// Returns the estimate of a hash join that these rows probe, and that outputs `rows`.
    #[must_use]
    pub fn hash_join(self, build: Estimate, rows: f64) -> Estimate {
        let startup = self.startup + build.total + build.rows * HASH_ROW;
        Estimate::new(rows, startup, self.run() + self.rows + rows * ROW)
    }

    /// Returns the estimate of testing each of these rows with every `inner` row.
    #[must_use]
    pub fn nested_loop(self, inner: Estimate, rows: f64) -> Estimate {
        let startup = self.startup + inner.total + inner.rows * HASH_ROW;
        Estimate::new(rows, startup, self.run() + self.rows * inner.rows.max(2.0) + rows * ROW)
    }

    /// Returns the estimate of running a subplan that costs `inner` for each of these rows.
    #[must_use]
    pub fn dependent_join(self, inner: f64, rows: f64) -> Estimate {
        Estimate::new(rows, self.startup, self.run() + self.rows * (RESTART + inner) + rows * ROW)
    }
}

/// Returns whether a coordinator fetches this many `rows` of a correlated key range, in a batch
/// with those of other outer rows, more cheaply than it runs a fragment for them.
pub fn is_batched_range(rows: f64) -> bool {
    rows * MOTION_ROW <= ROUND_TRIP * REPLICA_SETS
}

/// Returns the cost per row of sorting this many `rows`.
pub fn sort_row(rows: f64) -> f64 {
    f64::from((rows as u64).max(2).ilog2())
}

/// Returns `rows` limited to the range of row estimates, which starts at 1.
pub fn clamp_rows(rows: f64) -> f64 {
    rows.clamp(1.0, ESTIMATE_MAX)
}
