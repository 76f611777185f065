//! The choice of global indexes, and the prediction of the speedup on a number of cores.
//!
//! Both use one estimate of CPU time. A statement has the cost that it would have on one instance,
//! plus that of each request to another replica set, plus that of each further replica set in its
//! commit. With an even load, `n` cores are then `n × local / (local + overhead)` times as fast as
//! one. The constants are microseconds of CPU time on four instances, of which only the ratios
//! matter.

use super::schema::{Access, AccessKind, Index, Placement, Statement, Table, Workload};
use super::search::Advice;

/// The cost on one instance of a statement, of each row that it returns or writes, and of a write.
const STATEMENT_US: f64 = 24.0;
const ROW_US: f64 = 1.0;
const WRITE_US: f64 = 25.0;
/// The cost of a request to another replica set and of its response, on both sides: for a statement
/// that is its own transaction, and for one in a transaction block.
const REQUEST_US: f64 = 43.0;
const BLOCK_REQUEST_US: f64 = 77.0;
/// The cost of each replica set in a commit beyond the first.
const PARTICIPANT_US: f64 = 75.0;

/// An index, as the positions of its table and of the index in that table.
pub type IndexRef = (usize, usize);

/// The part of the advice that depends on the number of cores.
#[derive(Debug)]
pub struct Forecast {
    pub cores: u16,
    /// The local indexes that should become global.
    pub new_global_indexes: Vec<IndexRef>,
    /// The throughput on `cores` as a multiple of that of one instance.
    pub speedup: f64,
}

/// Adds the forecast for `cores` to `advice`, unless `workload` has no statements. A statement that
/// writes to a global index no longer counts as local.
pub fn add(tables: &[Table], workload: &Workload, advice: &mut Advice, cores: u16) {
    let mut model = Model { tables, workload, advice, sets: f64::from(cores), chosen: Vec::new() };
    let local = model.local_us();
    if local == 0.0 {
        return;
    }
    let mut overhead = model.overhead_us();
    for (at, table) in tables.iter().enumerate() {
        for index in (0..table.indexes.len()).filter(|index| may_become_global(table, *index)) {
            model.chosen.push((at, index));
            let with_index = model.overhead_us();
            if with_index < overhead {
                overhead = with_index;
            } else {
                model.chosen.pop();
            }
        }
    }
    let writes_entry = |access: &Access| {
        model
            .global_indexes(access.table)
            .any(|index| access.kind.writes_any(&index.stored_columns()))
    };
    let is_distributed: Vec<bool> = workload
        .statements
        .iter()
        .map(|statement| statement.accesses.iter().any(writes_entry))
        .collect();
    let speedup = model.sets * local / (local + overhead);
    let forecast = Forecast { cores, new_global_indexes: model.chosen, speedup };
    for (is_local, is_distributed) in advice.is_local.iter_mut().zip(is_distributed) {
        *is_local &= !is_distributed;
    }
    advice.forecast = Some(forecast);
}

/// Returns whether `ALTER INDEX` can make the index at position `at` global, and its entries would
/// then be spread over many buckets.
fn may_become_global(table: &Table, at: usize) -> bool {
    let index = &table.indexes[at];
    !index.is_global && table.relations.len() == 1 && table.columns[index.key[0]].has_many_values()
}

struct Model<'a> {
    tables: &'a [Table],
    workload: &'a Workload,
    advice: &'a Advice,
    /// The number of replica sets.
    sets: f64,
    chosen: Vec<IndexRef>,
}

impl Model<'_> {
    /// Returns the CPU time of the workload on one instance.
    fn local_us(&self) -> f64 {
        let cost = |statement: &Statement| {
            let writes = statement.accesses.iter().filter(|access| access.kind != AccessKind::Read);
            statement.calls as f64 * (STATEMENT_US + WRITE_US * writes.count() as f64)
                + statement.rows as f64 * ROW_US
        };
        let blocks = 2.0 * STATEMENT_US * self.workload.blocks as f64;
        blocks + self.workload.statements.iter().map(cost).sum::<f64>()
    }

    /// Returns the CPU time that the distribution adds to the workload.
    fn overhead_us(&self) -> f64 {
        // Any one bucket belongs to the session's own instance by chance.
        let remote_share = 1.0 - 1.0 / self.sets;
        let statements = self.workload.statements.iter().zip(&self.advice.is_local);
        let cost = |(statement, is_local): (&Statement, &bool)| {
            statement.calls as f64 * self.statement_overhead_us(statement, *is_local)
        };
        remote_share
            * (BLOCK_REQUEST_US * self.workload.blocks as f64 + statements.map(cost).sum::<f64>())
    }

    /// Returns the overhead of one call of `statement` if no bucket belongs to its session's
    /// instance.
    /// `is_local` tells whether its rows are on the replica set that its transaction uses anyway.
    fn statement_overhead_us(&self, statement: &Statement, is_local: bool) -> f64 {
        let rows = statement.rows as f64 / statement.calls.max(1) as f64;
        let (mut requests, mut participants) = (0.0, 0.0);
        for access in &statement.accesses {
            let sets = self.sets_of(access, rows);
            let entries = self.written_entries(access);
            requests = if is_local { sets.max(requests) } else { requests + sets };
            participants += entries;
            if access.kind != AccessKind::Read && !is_local {
                // A statement that is its own transaction has one participant for free.
                participants += sets - f64::from(u8::from(self.workload.blocks == 0));
            }
        }
        let request_us = if self.workload.blocks == 0 { REQUEST_US } else { BLOCK_REQUEST_US };
        requests * request_us + participants * PARTICIPANT_US
    }

    /// Returns the number of replica sets that `access` asks for its `rows`.
    fn sets_of(&self, Access { table, kind, fixed }: &Access, rows: f64) -> f64 {
        let is_fixed = |key: &[usize]| !key.is_empty() && key.iter().all(|at| fixed.contains(at));
        let through = |index: &Index| {
            let is_covering = !index.included.is_empty() && *kind == AccessKind::Read;
            1.0 + if is_covering { 0.0 } else { rows.min(self.sets) }
        };
        match &self.advice.placements[*table] {
            Placement::Global if *kind == AccessKind::Read => 0.0,
            Placement::Global | Placement::OtherTier => self.sets,
            Placement::Sharded(key) if is_fixed(key) || *kind == AccessKind::Insert => 1.0,
            _ if self.tables[*table].unique_keys.iter().any(|key| is_fixed(key)) => 2.0,
            Placement::Sharded(_) => {
                let usable = self.global_indexes(*table).filter(|index| is_fixed(&index.key[..1]));
                usable.map(through).reduce(f64::min).unwrap_or(self.sets)
            }
        }
    }

    /// Returns the number of entries that `access` writes in global indexes.
    fn written_entries(&self, Access { table, kind, .. }: &Access) -> f64 {
        let Placement::Sharded(key) = &self.advice.placements[*table] else { return 0.0 };
        let is_global =
            |unique: &&Vec<usize>| key.is_empty() || key.iter().any(|at| !unique.contains(at));
        let unique = self.tables[*table].unique_keys.iter().filter(is_global).cloned();
        let all = unique.chain(self.global_indexes(*table).map(Index::stored_columns));
        all.filter(|columns| kind.writes_any(columns)).count() as f64
    }

    /// Iterates over the nonunique indexes of `table` that are or will be distributed by their own
    /// key.
    fn global_indexes(&self, table: usize) -> impl Iterator<Item = &Index> {
        let indexes = self.tables[table].indexes.iter().enumerate();
        let declared = indexes
            .filter(move |(at, index)| index.is_global || self.chosen.contains(&(table, *at)));
        declared.map(|(_, index)| index).filter(move |index| {
            matches!(&self.advice.placements[table], Placement::Sharded(key) if key[..] != index.key[..1])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::schema::testing;
    use super::super::search::advise;
    use super::*;

    const BY_ID: &str = "SELECT * FROM post WHERE id = $1";
    const BY_AUTHOR: &str = "SELECT * FROM post WHERE author = $1";
    const INSERT: &str = "INSERT INTO post VALUES ($1, $2)";

    /// Returns the number of new global indexes and the speedup. Each statement has `rows` per
    /// call.
    fn forecast(statements: &[(u64, &str)], rows: u64, cores: u16) -> (usize, f64) {
        let mut tables = testing::tables("post 900: *id author");
        tables[0].indexes.push(Index { key: vec![1], ..Index::default() });
        let mut workload = Workload::default();
        for (calls, sql) in statements {
            workload.add(&tables, sql, *calls);
            workload.statements.last_mut().unwrap().rows = calls * rows;
        }
        let mut advice = advise(&tables, &workload).unwrap();
        add(&tables, &workload, &mut advice, cores);
        let forecast = advice.forecast.unwrap();
        (forecast.new_global_indexes.len(), forecast.speedup)
    }

    #[test]
    fn index_becomes_global_only_if_its_reads_save_more_than_its_writes_cost() {
        let proposed =
            |writes, rows, cores| forecast(&[(100, BY_AUTHOR), (writes, INSERT)], rows, cores).0;
        assert_eq!([proposed(10, 1, 4), proposed(200, 1, 4), proposed(200, 1, 64)], [1, 0, 1]);
        assert_eq!([proposed(0, 1, 2), proposed(0, 50, 16)], [0, 0]);
    }

    #[test]
    fn only_statements_that_need_few_replica_sets_get_faster_with_each_core() {
        let speedup = |sql, cores| forecast(&[(100, sql)], 1, cores).1;
        assert_eq!(speedup(BY_ID, 1), 1.0);
        assert!(speedup(BY_ID, 64) > 3.5 * speedup(BY_ID, 16));
        let scan = "SELECT count(*) FROM post";
        assert!(speedup(scan, 64) < 1.2 * speedup(scan, 16));
    }
}
