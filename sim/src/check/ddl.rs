//! Checks statements that run concurrently with DDL on the `scratch` table and on indexes.
//!
//! Only one client changes the schema, so the schema can be tracked over time as
//! [`PossibleStates`]. A statement may fail with an undefined table error (SQLSTATE 42P01) only if
//! the table may have been absent while it ran. An acknowledged row must appear in every later read
//! until the table is dropped or truncated. After that, no row acknowledged earlier may reappear.

use std::collections::{BTreeMap, BTreeSet};

use super::possible_states::{PossibleStates, Timeline};
use crate::workload::{History, Op, Operation, Outcome, Rows, SchemaChange};

/// The schema objects that exist: the `scratch` table and three indexes on `items`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Schema {
    table: bool,
    index: bool,
    unique: bool,
    /// Whether the unique index on `items (g)` exists.
    pub unique_g: bool,
}

const INITIAL_SCHEMA: Schema = Schema { table: false, index: true, unique: false, unique_g: false };

/// Checks the DDL outcomes, the statements on `scratch` and the final catalog reads, and returns
/// the first violation.
pub fn check(history: &History) -> Result<(), String> {
    let operations = history.operations();
    let timeline = timeline(&operations)?;
    let is_statement =
        |op| matches!(op, Op::ScratchInsert { .. } | Op::ScratchRead | Op::ScratchBlock { .. });
    check_statements(&operations, &timeline, is_statement)?;
    Contents::gather(&operations).check(&operations)?;
    check_catalogs_agree(&operations)
}

/// Checks that `pg_class` lists the `scratch` table exactly while it exists. This holds only in
/// fault-free runs, because a partitioned instance may serve a stale catalog.
pub fn check_catalog(history: &History) -> Result<(), String> {
    let operations = history.operations();
    check_statements(&operations, &timeline(&operations)?, |op| op == Op::ScratchListed)
}

/// Builds the timeline of possible schemas. Fails if a DDL statement had an outcome that no
/// possible schema explains.
pub fn timeline(operations: &[Operation<'_>]) -> Result<Timeline<Schema>, String> {
    let mut possible = PossibleStates::new(INITIAL_SCHEMA, |schema, change| next(schema, *change));
    let mut timeline = Timeline::new(INITIAL_SCHEMA);
    for operation in operations {
        let Op::Schema { change } = operation.invocation.op else { continue };
        let fits = match operation.outcome() {
            Some(Outcome::Ok(_)) => possible.apply(|schema| next(schema, change)),
            Some(Outcome::Fail(reason)) if reason.starts_with(change.expected_sqlstate()) => {
                possible.apply(|schema| next(schema, change).is_none().then_some(*schema))
            }
            Some(Outcome::Fail(_)) => Ok(()),
            _ => {
                possible.add_pending(change);
                Ok(())
            }
        };
        let outcome = operation.outcome();
        fits.map_err(|before| {
            format!("{change:?} ended as {outcome:?}, the model allows {before:?} before")
        })?;
        timeline.push(operation.invoked_at, operation.ended_at(), possible.states());
    }
    Ok(timeline)
}

/// Returns the result of applying the DDL statement `change` to `schema`, or `None` if the
/// statement must fail, such as when it creates an existing object.
fn next(schema: &Schema, change: SchemaChange) -> Option<Schema> {
    let now = *schema;
    match change {
        SchemaChange::CreateScratch if !now.table => Some(Schema { table: true, ..now }),
        SchemaChange::DropScratch if now.table => Some(Schema { table: false, ..now }),
        SchemaChange::TruncateScratch | SchemaChange::AddColumn if now.table => Some(now),
        SchemaChange::CreateIndex if !now.index => Some(Schema { index: true, ..now }),
        SchemaChange::DropIndex if now.index => Some(Schema { index: false, ..now }),
        SchemaChange::CreateUnique if !now.unique => Some(Schema { unique: true, ..now }),
        SchemaChange::DropUnique if now.unique => Some(Schema { unique: false, ..now }),
        SchemaChange::CreateOnce if !now.unique_g => Some(Schema { unique_g: true, ..now }),
        SchemaChange::DropOnce if now.unique_g => Some(Schema { unique_g: false, ..now }),
        SchemaChange::AlterLists
        | SchemaChange::AlterListsBack
        | SchemaChange::ListsToDisk
        | SchemaChange::ListsToMemory
        | SchemaChange::KeyInserted => Some(now),
        _ => None,
    }
}

/// Checks that each statement accepted by `is_selected` found the `scratch` table present or absent
/// only if `timeline` allows that schema while the statement ran.
fn check_statements(
    operations: &[Operation<'_>],
    timeline: &Timeline<Schema>,
    is_selected: impl Fn(Op) -> bool,
) -> Result<(), String> {
    for operation in operations.iter().filter(|operation| is_selected(operation.invocation.op)) {
        let op = operation.invocation.op;
        let existed = match operation.outcome() {
            Some(Outcome::Ok(rows)) if op == Op::ScratchListed => *rows == [(1, None)],
            Some(Outcome::Ok(_)) => true,
            Some(Outcome::Fail(reason)) if reason.starts_with("42P01") => false,
            _ => continue,
        };
        let (from, until) = (operation.invoked_at, operation.ended_at());
        if !timeline.any_during(from, until, |schema| schema.table == existed) {
            let client = operation.invocation.client;
            let found = if existed { "succeeded" } else { "found no table" };
            return Err(format!("c{client} {op:?} {found}, which contradicts the schema"));
        }
    }
    Ok(())
}

/// The writes that determine which rows the `scratch` table may contain.
#[derive(Default)]
struct Contents {
    /// The start and end positions of each insert that did not fail, by row ID. The end is
    /// `u64::MAX` if the insert was not acknowledged.
    inserts: BTreeMap<i64, (u64, u64)>,
    /// The `DROP TABLE` and `TRUNCATE` statements that did not fail.
    truncations: Vec<Truncation>,
}

struct Truncation {
    from: u64,
    /// The history position at which the statement ended, or `u64::MAX` if it was not acknowledged.
    until: u64,
}

impl Contents {
    fn gather(operations: &[Operation<'_>]) -> Contents {
        let mut contents = Contents::default();
        for operation in operations {
            let until = match operation.outcome() {
                Some(Outcome::Fail(_)) => continue,
                Some(Outcome::Ok(_)) => operation.ended_at(),
                _ => u64::MAX,
            };
            let from = operation.invoked_at;
            match operation.invocation.op {
                Op::ScratchInsert { id } | Op::ScratchBlock { id, .. } => {
                    contents.inserts.insert(id, (from, until));
                }
                Op::Schema {
                    change: SchemaChange::DropScratch | SchemaChange::TruncateScratch,
                } => {
                    contents.truncations.push(Truncation { from, until });
                }
                _ => {}
            }
        }
        contents
    }

    fn check(&self, operations: &[Operation<'_>]) -> Result<(), String> {
        let mut gone: BTreeMap<i64, u64> = BTreeMap::new();
        // For each row inserted by a transaction, the rows that this transaction saw in the table.
        let mut seen_with: BTreeMap<i64, BTreeSet<i64>> = BTreeMap::new();
        for read in operations {
            let (Op::ScratchRead | Op::ScratchBlock { .. }, Some(Outcome::Ok(rows))) =
                (read.invocation.op, read.outcome())
            else {
                continue;
            };
            let ids: BTreeSet<i64> = rows.iter().map(|(id, _)| *id).collect();
            for id in &ids {
                let lost = seen_with.get(id).and_then(|others| others.difference(&ids).next());
                if let Some(lost) = lost {
                    return Err(format!("row {lost} is lost, but the later row {id} is not"));
                }
            }
            if let Op::ScratchBlock { id, .. } = read.invocation.op {
                seen_with.insert(id, ids.clone());
            }
            self.check_visible_rows(read, rows, &gone)?;
            // The last truncation must have begun before any visible row was acknowledged.
            let confirmed = |id| self.inserts.get(id).map_or(u64::MAX, |(_, until)| *until);
            let earliest = ids.iter().map(confirmed).min().unwrap_or(u64::MAX).min(read.ended_at());
            let candidates: Vec<&Truncation> =
                self.truncations.iter().filter(|truncation| truncation.from < earliest).collect();
            let missing = self.inserts.iter().filter(|(id, _)| !ids.contains(id));
            for (id, (from, until)) in missing.filter(|(_, (_, until))| *until < read.invoked_at) {
                let after = |emptied: &&Truncation| *from < emptied.until.min(earliest);
                if !candidates.iter().any(after) {
                    return Err(format!("row {id} was acknowledged at {until} but is lost"));
                }
                let since = gone.entry(*id).or_insert(u64::MAX);
                *since = read.ended_at().min(*since);
            }
        }
        Ok(())
    }

    /// Checks that each of the `rows` returned by `read` had been inserted and not yet removed.
    /// `gone` maps row IDs to the history position from which the row is known to be absent.
    fn check_visible_rows(
        &self,
        read: &Operation<'_>,
        rows: &Rows,
        gone: &BTreeMap<i64, u64>,
    ) -> Result<(), String> {
        for (id, _) in rows {
            let Some((from, until)) = self.inserts.get(id).filter(|a| a.0 < read.ended_at()) else {
                return Err(format!("row {id} is visible but was never inserted"));
            };
            let emptied = |e: &Truncation| *until < e.from && e.until < read.invoked_at;
            if self.truncations.iter().any(emptied) {
                return Err(format!(
                    "row {id}, inserted at {from}, is visible after the table was emptied"
                ));
            }
            if gone.get(id).is_some_and(|since| *since < read.invoked_at) {
                return Err(format!("row {id} reappeared after it was removed"));
            }
        }
        Ok(())
    }
}

/// Checks that all instances list the same tables in the final reads. The check is skipped if a
/// schema change has an unknown outcome, because it may still be in progress.
fn check_catalogs_agree(operations: &[Operation<'_>]) -> Result<(), String> {
    let is_change = |o: &&Operation<'_>| matches!(o.invocation.op, Op::Schema { .. });
    let is_known =
        |o: Operation<'_>| matches!(o.outcome(), Some(Outcome::Ok(_) | Outcome::Fail(_)));
    if !operations.iter().filter(is_change).copied().all(is_known) {
        return Ok(());
    }
    let reads = operations.iter().filter(|read| read.invocation.op == Op::CatalogRead);
    let mut seen = reads.filter_map(|o| match o.outcome() {
        Some(Outcome::Ok(rows)) => Some(rows),
        _ => None,
    });
    let Some(first) = seen.next() else { return Ok(()) };
    match seen.find(|rows| *rows != first) {
        Some(other) => Err(format!("two instances list different tables: {first:?} and {other:?}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(operations: &[(Op, Outcome)]) -> Result<(), String> {
        let entries = operations.iter().cloned().map(|(op, outcome)| (0, op, outcome));
        check(&History::sequential(entries))
    }

    fn schema(change: SchemaChange) -> (Op, Outcome) {
        (Op::Schema { change }, Outcome::Ok(vec![]))
    }

    fn add(id: i64) -> (Op, Outcome) {
        (Op::ScratchInsert { id }, Outcome::Ok(vec![]))
    }

    fn read(ids: &[i64]) -> (Op, Outcome) {
        (Op::ScratchRead, Outcome::Ok(ids.iter().map(|id| (*id, None)).collect()))
    }

    fn failed((op, _): (Op, Outcome), code: &str) -> (Op, Outcome) {
        (op, Outcome::Fail(code.to_owned()))
    }

    fn unknown((op, _): (Op, Outcome)) -> (Op, Outcome) {
        (op, Outcome::Info(String::new()))
    }

    use SchemaChange::{CreateIndex, CreateScratch, DropIndex, DropScratch, TruncateScratch};

    #[test]
    fn table_is_undefined_only_when_possibly_dropped() {
        let create = schema(CreateScratch);
        assert!(run(&[failed(add(1), "42P01"), create.clone(), add(1)]).is_ok());
        assert!(run(&[create.clone(), failed(add(1), "42P01")]).is_err());
        assert!(run(&[add(1)]).is_err(), "not created yet");
        assert!(run(&[create.clone(), schema(DropScratch), read(&[])]).is_err());
        assert!(run(&[unknown(create.clone()), failed(add(1), "42P01"), add(1)]).is_ok());
        assert!(run(&[create.clone(), failed(create, "42P07")]).is_ok());
        assert!(run(&[schema(DropIndex), schema(CreateIndex)]).is_ok());
        assert!(run(&[schema(CreateIndex)]).is_err(), "already exists");
    }

    #[test]
    fn rows_persist_until_truncation_and_never_reappear() {
        let (create, emptied) = (schema(CreateScratch), schema(TruncateScratch));
        assert!(run(&[create.clone(), add(1), read(&[1])]).is_ok());
        assert!(run(&[create.clone(), add(1), read(&[])]).is_err(), "lost");
        assert!(run(&[create.clone(), add(1), emptied.clone(), read(&[])]).is_ok());
        assert!(run(&[create.clone(), add(1), emptied.clone(), read(&[1])]).is_err(), "kept");
        let maybe = unknown(emptied);
        assert!(run(&[create.clone(), add(1), maybe.clone(), read(&[1]), read(&[])]).is_ok());
        assert!(
            run(&[create.clone(), add(1), maybe.clone(), read(&[]), read(&[1])]).is_err(),
            "resurrected"
        );
        let both = [create.clone(), add(1), add(2), maybe.clone()];
        assert!(run(&[&both[..], &[read(&[1])]].concat()).is_err(), "partly truncated");
        let later = [create.clone(), maybe, add(1), add(2)];
        assert!(run(&[&later[..], &[read(&[1])]].concat()).is_err(), "emptied before either");
        assert!(run(&[&later[..], &[read(&[2])]].concat()).is_ok(), "emptied between them");
        assert!(run(&[create, read(&[3])]).is_err(), "never inserted");
    }

    #[test]
    fn rows_seen_together_are_truncated_together() {
        let (create, emptied) = (schema(CreateScratch), schema(TruncateScratch));
        let block = |id, seen: &[i64]| {
            let rows = seen.iter().map(|id| (*id, None)).collect();
            (Op::ScratchBlock { id, pause_us: 0 }, Outcome::Ok(rows))
        };
        let begun = [create, add(1), block(2, &[1])];
        let then = |more: &[(Op, Outcome)]| run(&[&begun, more].concat());
        assert_eq!(then(&[read(&[1, 2])]), Ok(()));
        assert_eq!(then(&[emptied.clone(), read(&[])]), Ok(()));
        assert!(then(&[unknown(emptied), read(&[2])]).is_err(), "the other one is gone");
    }

    #[test]
    fn catalog_lists_the_table_while_it_exists() {
        let listed = |count| (Op::ScratchListed, Outcome::Ok(vec![(count, None)]));
        let run = |operations: &[(Op, Outcome)]| {
            let entries = operations.iter().cloned().map(|(op, outcome)| (0, op, outcome));
            check_catalog(&History::sequential(entries))
        };
        assert_eq!(run(&[listed(0), schema(CreateScratch), listed(1)]), Ok(()));
        assert!(run(&[schema(CreateScratch), listed(0)]).is_err());
        assert!(run(&[schema(CreateScratch), schema(DropScratch), listed(1)]).is_err());
    }

    #[test]
    fn instances_agree_on_the_tables() {
        let catalog = |id| (Op::CatalogRead, Outcome::Ok(vec![(id, Some(1))]));
        assert!(run(&[catalog(1), catalog(1)]).is_ok());
        assert!(run(&[catalog(1), catalog(2)]).is_err());
    }
}
