//! A subscriber's copy of the tables of the `feed` workload.
//!
//! Applying a change fails if it does not continue from the row's last version, so a change that is
//! lost, repeated or out of order is noticed at once. After each transaction, the invariants of the
//! workload must hold.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_core::pgwire::pgoutput::{Message, OldRow, Relation, Value};

/// The `version` and `value` of every row, by table name and `id`.
pub type Tables = BTreeMap<(String, i64), [i64; 2]>;

/// The tables that exist from the start. Further ones are named `extra_1` and so on.
pub const FIXED_TABLES: [&str; 7] =
    ["account", "transfer", "counter", "observation", "batch", "sheet", "seat"];
/// The sum of all accounts.
const TOTAL: i64 = 1_200;

/// The tables after the transactions that committed before `position`.
#[derive(Clone, Debug, Default)]
pub struct Replica {
    pub position: u64,
    pub tables: Rc<Tables>,
}

/// Returns whether `name` is a table of the workload, and not one that every simulation has.
pub fn is_tracked(name: &str) -> bool {
    FIXED_TABLES.contains(&name) || name.starts_with("extra_")
}

/// Describes the first row in which `actual` differs from `expected`, if any.
pub fn difference(expected: &Tables, actual: &Tables) -> Option<String> {
    if expected == actual {
        return None;
    }
    let mut keys = expected.keys().chain(actual.keys());
    let key = keys.find(|key| expected.get(key) != actual.get(key))?;
    Some(format!("row {key:?} is {:?} instead of {:?}", actual.get(key), expected.get(key)))
}

/// Checks the invariants that concern only the table `name`.
pub fn check_table(tables: &Tables, name: &str) -> Result<(), String> {
    let rows: Vec<[i64; 2]> = rows_of(tables, name).collect();
    let are_equal = rows.iter().all(|row| *row == rows[0]);
    let holds = match name {
        "account" => rows.iter().map(|[_, value]| value).sum::<i64>() == TOTAL,
        "batch" => rows.len() == 24 && are_equal,
        "sheet" => matches!(rows.len(), 0 | 5) && are_equal,
        "seat" => rows.len() == 2 && rows[0][0] == rows[1][0],
        _ => true,
    };
    if holds { Ok(()) } else { Err(format!("{name} has part of a transaction: {rows:?}")) }
}

/// Returns the `id`, `version` and `value` of each row of the table `name`.
pub fn rows_in<'a>(
    tables: &'a Tables,
    name: &str,
) -> impl Iterator<Item = (i64, [i64; 2])> + use<'a> {
    let rows = tables.range((name.to_owned(), i64::MIN)..=(name.to_owned(), i64::MAX));
    rows.map(|((_, id), row)| (*id, *row))
}

fn rows_of<'a>(tables: &'a Tables, name: &str) -> impl Iterator<Item = [i64; 2]> + use<'a> {
    rows_in(tables, name).map(|(_, row)| row)
}

/// Checks that `changes`, which have one commit position, have the kinds and the order of their
/// statements. A transaction has four IDs in `outbox`. It first inserts the lowest, whose `version`
/// lists its changes as decimal digits: 1 to 4 for an insert, update, delete or truncation.
pub fn check_order(relations: &BTreeMap<u32, Relation>, changes: &[Message]) -> Result<(), String> {
    let describe = |change: &Message| {
        let (digit, relation, values) = match change {
            Message::Insert { relation, new } => (1, relation, &new[..]),
            Message::Update { relation, new, .. } => (2, relation, &new[..]),
            Message::Delete { relation, old } => (3, relation, &old.values[..]),
            Message::Truncate { relations, .. } => (4, relations.first()?, &[][..]),
            _ => return None,
        };
        let name = &relations.get(relation)?.name;
        (name.starts_with("outbox") || name == "ticket").then(|| (digit, numbers(values)))
    };
    let rows: Vec<(i64, [i64; 3])> = changes.iter().filter_map(describe).collect();
    // Several transactions can share a position, and then follow each other.
    let is_ordered = |own: &[(i64, [i64; 3])]| {
        let kinds: String = own.iter().map(|(digit, _)| digit.to_string()).collect();
        let inserts = own.iter().filter(|(digit, _)| *digit == 1);
        kinds == own[0].1[1].to_string() && inserts.is_sorted_by_key(|(_, [id, ..])| id)
    };
    match rows.chunk_by(|_, (digit, [id, ..])| *digit != 1 || id % 4 != 0).all(is_ordered) {
        true => Ok(()),
        false => Err(format!("the changes differ from the statements, as (kind, row): {rows:?}")),
    }
}

impl Replica {
    /// Applies a change to the tables that `relations` describes.
    pub fn apply(
        &mut self,
        relations: &BTreeMap<u32, Relation>,
        change: &Message,
    ) -> Result<(), String> {
        let name = |oid: &u32| match relations.get(oid) {
            Some(relation) => Ok(relation.name.clone()),
            None => Err(format!("table {oid} has not been described")),
        };
        let (oid, old, new) = match change {
            Message::Insert { relation, new } => (relation, None, Some(new)),
            Message::Update { relation, old, new } => (relation, old.as_ref(), Some(new)),
            Message::Delete { relation, old } => (relation, Some(old), None),
            Message::Truncate { relations, .. } => {
                let names = relations.iter().map(name).collect::<Result<BTreeSet<_>, _>>()?;
                Rc::make_mut(&mut self.tables).retain(|(table, _), _| !names.contains(table));
                return Ok(());
            }
            other => return Err(format!("unexpected {other:?}")),
        };
        let table = name(oid)?;
        if new.is_some_and(|new| new.len() != relations[oid].columns.len()) {
            return Err(format!("{change:?} does not match {:?}", relations[oid]));
        }
        if !is_tracked(&table) {
            return Ok(());
        }
        let is_insert = matches!(change, Message::Insert { .. });
        self.write(table.clone(), old, new.map(|new| numbers(new)), is_insert)
            .map_err(|stored| format!("{change:?} does not follow from {stored:?} in {table}"))
    }

    /// Replaces a row with `new`. Fails with the stored row if that cannot be its next version.
    fn write(
        &mut self,
        table: String,
        old: Option<&OldRow>,
        new: Option<[i64; 3]>,
        is_insert: bool,
    ) -> Result<(), Option<[i64; 2]>> {
        let full = old.filter(|old| old.is_full).map(|old| numbers(&old.values));
        let [id, ..] = new.or(old.map(|old| numbers(&old.values))).unwrap_or_default();
        let is_taken =
            |value| table == "seat" && rows_of(&self.tables, "seat").any(|row| row[1] == value);
        let stored = self.tables.get(&(table.clone(), id)).copied();
        let follows = match (stored, new) {
            (None, Some([_, _, value])) => is_insert && !is_taken(value),
            (None, None) => false,
            (Some(_), _) if is_insert => false,
            (Some(stored), _)
                if table == "counter" && full.is_none_or(|old| old[1..] != stored) =>
            {
                false
            }
            (Some([version, _]), Some([_, next, value])) => next == version + 1 && !is_taken(value),
            (Some(_), None) => true,
        };
        match new {
            _ if !follows => return Err(stored),
            Some([_, version, value]) => {
                Rc::make_mut(&mut self.tables).insert((table, id), [version, value])
            }
            None => Rc::make_mut(&mut self.tables).remove(&(table, id)),
        };
        Ok(())
    }

    /// Checks the invariants that hold between transactions.
    pub fn check(&self) -> Result<(), String> {
        let tables = &self.tables;
        FIXED_TABLES.iter().try_for_each(|name| check_table(tables, name))?;
        let updates: i64 = rows_of(tables, "account").map(|[version, _]| version).sum();
        let transfers = rows_of(tables, "transfer").count() as i64;
        if updates != 2 * transfers {
            return Err(format!("{transfers} transfers have made {updates} updates"));
        }
        for [version, id] in rows_of(tables, "observation") {
            if tables.get(&("counter".to_owned(), id)).is_none_or(|[own, _]| *own < version) {
                return Err(format!(
                    "a reader of version {version} of counter {id} precedes its writer"
                ));
            }
        }
        Ok(())
    }
}

/// Returns the first three values of a row, with -1 for a null.
fn numbers(values: &[Value]) -> [i64; 3] {
    [0, 1, 2].map(|at| match values.get(at) {
        Some(Value::Text(text)) => String::from_utf8_lossy(text).parse().unwrap_or(-1),
        _ => -1,
    })
}
