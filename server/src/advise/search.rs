//! The search for the distribution that makes the most statements local. It is a pure function.
//!
//! The statistics do not say which statements share a transaction. The search therefore chooses one
//! [key family](super::families) as the *anchor*, and assumes that a transaction uses one value of
//! it. A transaction is then local if each of its statements needs only the bucket of that value
//! and global tables.
//!
//! For each candidate anchor, every table starts with its preferred placement. The search then
//! changes one table at a time while that raises the score. Ties, as when there are no statistics,
//! go to the anchor that distributes the most tables, and then the most bytes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::families::Families;
use super::forecast::Forecast;
use super::schema::{Access, AccessKind, ColumnRef, Placement, Statement, Table, Workload};

/// The size of the largest table that is made global, and so copied to every replica set.
pub const GLOBAL_BYTES_MAX: u64 = 64 << 20;
/// The largest share of writes among the accesses to such a table. Each involves all replica sets.
pub const GLOBAL_WRITES_PERCENT_MAX: u64 = 1;
/// The number of families that are tried as the anchor, in the order of their numbers of tables.
const ANCHORS_MAX: usize = 32;

/// The result of the search.
#[derive(Debug)]
pub struct Advice {
    /// The columns of the anchor. A column that is a whole primary key comes first, if there is
    /// one.
    pub anchor: Vec<ColumnRef>,
    /// The placement of each table.
    pub placements: Vec<Placement>,
    /// Whether each statement of the workload is local under these placements.
    pub is_local: Vec<bool>,
    /// The [forecast](super::forecast::add), if one has been made.
    pub forecast: Option<Forecast>,
}

/// The replica sets that a statement needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    /// Only the owner of the anchor's value, or any one.
    Anchor,
    /// One replica set, which another key selects.
    OneSet,
    Several,
}

/// Returns the best placements for `tables`, or `None` if no column can be a distribution key.
pub fn advise(tables: &[Table], workload: &Workload) -> Option<Advice> {
    let families = Families::find(tables, workload);
    let members = families.members();
    let search = Search::new(tables, workload, &families, &members);
    let mut anchors: Vec<ColumnRef> = members.keys().copied().collect();
    anchors.retain(|anchor| members[anchor].iter().any(|column| search.is_candidate(*column)));
    anchors.sort_by_cached_key(|anchor| {
        Reverse(members[anchor].iter().map(|of| of.table).collect::<BTreeSet<_>>().len())
    });
    let layouts = anchors.into_iter().take(ANCHORS_MAX).map(|anchor| search.optimize(anchor));
    let best = layouts.min_by_key(|layout| Reverse(search.rank(layout)))?;
    let mut anchor = members[&best.anchor].clone();
    anchor.sort_by_key(|of| tables[of.table].primary_key != [of.column]);
    let statements = workload.statements.iter();
    let is_local = statements.map(|of| search.is_local(search.reach(&best, of))).collect();
    Some(Advice { anchor, placements: best.placements, is_local, forecast: None })
}

struct Layout {
    anchor: ColumnRef,
    placements: Vec<Placement>,
}

struct Search<'a> {
    tables: &'a [Table],
    workload: &'a Workload,
    families: &'a Families,
    members: &'a BTreeMap<ColumnRef, Vec<ColumnRef>>,
    /// The statements that access each table.
    statements_of: Vec<Vec<&'a Statement>>,
    may_be_global: Vec<bool>,
}

impl<'a> Search<'a> {
    fn new(
        tables: &'a [Table],
        workload: &'a Workload,
        families: &'a Families,
        members: &'a BTreeMap<ColumnRef, Vec<ColumnRef>>,
    ) -> Search<'a> {
        let mut statements_of = vec![Vec::new(); tables.len()];
        for statement in &workload.statements {
            let used: BTreeSet<usize> = statement.accesses.iter().map(|of| of.table).collect();
            used.into_iter().for_each(|table| statements_of[table].push(statement));
        }
        let keys = tables.iter().flat_map(|table| &table.foreign_keys);
        let referenced: BTreeSet<usize> = keys.map(|key| key.parent).collect();
        let may_be_global = |(at, table): (usize, &Table)| {
            let is_write = |of: &Access| of.table == at && of.kind != AccessKind::Read;
            let statements = statements_of[at].iter();
            let calls: u64 = statements.clone().map(|of| of.calls).sum();
            let writes = statements.filter(|of| of.accesses.iter().any(is_write));
            (calls > 0 || referenced.contains(&at))
                && writes.map(|of| of.calls).sum::<u64>() * 100 <= calls * GLOBAL_WRITES_PERCENT_MAX
                && table.bytes <= GLOBAL_BYTES_MAX
                && !table.is_unlogged
        };
        let may_be_global = tables.iter().enumerate().map(may_be_global).collect();
        Search { tables, workload, families, members, statements_of, may_be_global }
    }

    /// Returns whether `column` may become a distribution key. It must identify an entity, unlike a
    /// status for example, which would put all rows in a few buckets.
    fn is_candidate(&self, column: ColumnRef) -> bool {
        let table = &self.tables[column.table];
        let def = &table.columns[column.column];
        let is_identifier = self.members[&self.families.of(column)].len() > 1
            || table.primary_key.first() == Some(&column.column);
        is_identifier
            && !def.has_nulls
            && def.has_many_values()
            && table.root().placement != Placement::OtherTier
    }

    /// Returns the possible placements of `table`, the preferred one first.
    fn options(&self, table: usize, anchor: ColumnRef) -> Vec<Placement> {
        let def = &self.tables[table];
        let current = def.root().placement.clone();
        if current == Placement::OtherTier {
            return vec![current];
        }
        let mut columns: Vec<usize> = (0..def.columns.len()).collect();
        columns.retain(|&column| self.is_candidate(ColumnRef { table, column }));
        // A longer name usually marks a secondary role, as `supply_w_id` does beside `w_id`.
        columns.sort_by_key(|&at| {
            let (column, is_current) = (&def.columns[at], current == Placement::Sharded(vec![at]));
            (!is_current, !def.primary_key.contains(&at), column.is_nullable, column.name.len())
        });
        let (anchored, others): (Vec<usize>, _) = columns
            .into_iter()
            .partition(|&column| self.families.of(ColumnRef { table, column }) == anchor);
        let by = |column| Placement::Sharded(vec![column]);
        let global = self.may_be_global[table].then_some(Placement::Global);
        // Only the anchor justifies making a column NOT NULL.
        let others = others.into_iter().filter(|at| !def.columns[*at].is_nullable);
        anchored.into_iter().map(by).chain(global).chain([current]).chain(others.map(by)).collect()
    }

    fn optimize(&self, anchor: ColumnRef) -> Layout {
        let options: Vec<_> = (0..self.tables.len()).map(|at| self.options(at, anchor)).collect();
        let placements = options.iter().map(|options| options[0].clone()).collect();
        let mut layout = Layout { anchor, placements };
        // Each round but the last raises the score, which is bounded.
        let mut has_improved = true;
        while std::mem::take(&mut has_improved) {
            for (table, options) in options.iter().enumerate() {
                let statements = || self.statements_of[table].iter().copied();
                let mut best = self.score(&layout, statements());
                for option in options {
                    let previous = std::mem::replace(&mut layout.placements[table], option.clone());
                    let score = self.score(&layout, statements());
                    if score > best {
                        (best, has_improved) = (score, true);
                    } else {
                        layout.placements[table] = previous;
                    }
                }
            }
        }
        layout
    }

    /// Returns the values by which layouts are compared. Higher is better.
    fn rank(&self, layout: &Layout) -> (u64, usize, u64) {
        let anchored = (0..self.tables.len()).filter(|&table| {
            matches!(&layout.placements[table], Placement::Sharded(key)
                if self.families_of(table, key) == [layout.anchor])
        });
        let bytes = anchored.clone().map(|table| self.tables[table].bytes).sum();
        (self.score(layout, self.workload.statements.iter()), anchored.count(), bytes)
    }

    /// Gives two points for each local call, and one for another call on a single replica set.
    fn score(&self, layout: &Layout, statements: impl Iterator<Item = &'a Statement>) -> u64 {
        let points = |statement: &Statement| match self.reach(layout, statement) {
            reach if self.is_local(reach) => 2 * statement.calls,
            Reach::OneSet => statement.calls,
            _ => 0,
        };
        statements.map(points).sum()
    }

    fn is_local(&self, reach: Reach) -> bool {
        // Without transaction blocks, any single replica set will do.
        reach == Reach::Anchor || reach == Reach::OneSet && self.workload.blocks == 0
    }

    fn families_of(&self, table: usize, key: &[usize]) -> Vec<ColumnRef> {
        key.iter().map(|&column| self.families.of(ColumnRef { table, column })).collect()
    }

    fn reach(&self, layout: &Layout, statement: &Statement) -> Reach {
        let mut keys = BTreeSet::new();
        for Access { table, kind, fixed } in &statement.accesses {
            let key = match (&layout.placements[*table], kind) {
                (Placement::Global, AccessKind::Read) => continue,
                (Placement::Sharded(key), _) => key,
                (Placement::Global | Placement::OtherTier, _) => return Reach::Several,
            };
            let writes_global_index = self.tables[*table].unique_keys.iter().any(|unique| {
                kind.writes_any(unique)
                    && (key.is_empty() || key.iter().any(|at| !unique.contains(at)))
            });
            // A new row with a hidden key goes to a replica set that is in use anyway.
            let has_bucket = match key.is_empty() {
                true => *kind == AccessKind::Insert,
                false => key.iter().all(|column| fixed.contains(column)),
            };
            if writes_global_index || !has_bucket {
                return Reach::Several;
            }
            keys.extend((!key.is_empty()).then(|| self.families_of(*table, key)));
        }
        match keys.first() {
            _ if keys.len() > 1 => Reach::Several,
            Some(key) if *key != [layout.anchor] => Reach::OneSet,
            _ => Reach::Anchor,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::schema::testing;
    use super::*;

    const TENANTS: &str = "tenant 1: *id plan_id>plan
        plan 1: *id
        project 100: *id tenant_id>tenant
        task 900: *id tenant_id project_id>project";

    /// Returns the key of each table, and a `+` for each local statement or else a `-`.
    fn advice(tables: &[Table], statements: &[(u64, &str)]) -> String {
        let mut workload = Workload::default();
        statements.iter().for_each(|(calls, sql)| workload.add(tables, sql, *calls));
        assert_eq!(workload.unknown_calls, 0);
        let advice = advise(tables, &workload).unwrap();
        let key = |(table, placement): (&Table, &Placement)| match placement {
            Placement::Sharded(key) => {
                key.first().map_or("hidden".into(), |at| table.columns[*at].name.clone())
            }
            other => format!("{other:?}"),
        };
        let keys: Vec<String> = tables.iter().zip(&advice.placements).map(key).collect();
        let marks = advice.is_local.iter().map(|is_local| if *is_local { '+' } else { '-' });
        format!("{} {}", keys.join(" "), String::from_iter(marks)).trim_end().to_owned()
    }

    #[test]
    fn names_alone_reveal_the_key_that_most_tables_have() {
        let tables = testing::tables(
            "item 10: *i_id
             warehouse 1: *w_id
             stock 300: *s_w_id *s_i_id>item
             history 20: h_c_w_id? h_w_id?
             line 200: *ol_w_id *ol_number ol_supply_w_id ol_i_id",
        );
        assert_eq!(advice(&tables, &[]), "Global w_id s_w_id h_w_id ol_w_id");
    }

    #[test]
    fn statements_decide_between_a_tenant_and_the_primary_key() {
        let tables = testing::tables(TENANTS);
        let calls = |by_tenant, by_id| {
            [
                (10, "BEGIN"),
                (900, "SELECT * FROM project, plan WHERE tenant_id = $1"),
                (by_tenant, "UPDATE task SET project_id = $2 WHERE tenant_id = $1"),
                (by_tenant, "SELECT * FROM task WHERE tenant_id = $1"),
                (by_id, "SELECT * FROM task WHERE id = $1"),
                (50, "INSERT INTO project (tenant_id) VALUES ($1)"),
            ]
        };
        // The check of the foreign key and the insert need the global index of `project`.
        assert_eq!(advice(&tables, &calls(100, 100)), "id Global tenant_id tenant_id +-+--");
        assert_eq!(advice(&tables, &calls(100, 300)), "id Global tenant_id id +----");
    }

    #[test]
    fn single_statements_are_local_under_any_key() {
        let tables = testing::tables("a 1: *id n\nb 1: *id n");
        let updates =
            [(5, "UPDATE a SET n = $2 WHERE id = $1"), (9, "DELETE FROM b WHERE id = $1")];
        assert_eq!(advice(&tables, &updates), "id id ++");
        assert_eq!(advice(&tables, &[updates[0], updates[1], (1, "BEGIN")]), "id id -+");
    }

    #[test]
    fn only_a_small_logged_table_with_few_writes_becomes_global() {
        let plan = |change: fn(&mut Table), writes| {
            let mut tables = testing::tables(TENANTS);
            change(&mut tables[1]);
            let reads = (990, "SELECT * FROM task, plan WHERE tenant_id = $1");
            advice(&tables, &[reads, (writes, "DELETE FROM plan")]).contains(" Global ")
        };
        assert!(plan(|_| (), 10));
        assert!(!plan(|_| (), 11));
        assert!(!plan(|table| table.bytes = GLOBAL_BYTES_MAX + 1, 0));
        assert!(!plan(|table| table.is_unlogged = true, 0));
    }

    #[test]
    fn columns_with_nulls_or_other_types_and_other_tiers_are_left_alone() {
        let task = |change: fn(&mut Table)| {
            let mut tables = testing::tables(TENANTS);
            change(&mut tables[3]);
            let writes = [(9, "DELETE FROM tenant"), (9, "DELETE FROM project")];
            advice(&tables, &writes).split(' ').nth(3).unwrap().to_owned()
        };
        assert_eq!(task(|_| ()), "tenant_id");
        assert_ne!(task(|table| table.columns[1].has_nulls = true), "tenant_id");
        assert_ne!(task(|table| table.columns[1].hash_type = "text".into()), "tenant_id");
        assert_eq!(task(|table| table.relations[0].placement = Placement::OtherTier), "OtherTier");
        assert!(advise(&testing::tables("log 1: line"), &Workload::default()).is_none());
    }
}
