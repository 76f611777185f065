//! The proposal of primary, unique and foreign keys that start with the tenant.
//!
//! Such keys need no global index, and their checks stay on one replica set. They change what is
//! unique, so they are proposed in comments, and the script does not apply them.

use basalt_core::types::identifier::quote_identifier;

use super::families::Families;
use super::schema::{ColumnRef, Placement, Table, Workload};
use super::search::{Advice, advise};

/// Keys that make more statements local than those of the schema.
pub struct Proposal {
    /// One line for each key that changes.
    pub keys: Vec<String>,
    /// The executed statements that would be local.
    pub local_calls: u64,
}

/// Returns the keys that should start with the anchor of `advice`, or `None` if they would make no
/// further statement local.
pub fn propose(tables: &[Table], workload: &Workload, advice: &Advice) -> Option<Proposal> {
    let families = Families::find(tables, workload);
    let anchor = families.of(advice.anchor[0]);
    let tenant_column = |(table, def): (usize, &Table)| {
        let is_tenant = |&column: &usize| {
            families.of(ColumnRef { table, column }) == anchor && !def.columns[column].has_nulls
        };
        let chosen = match &advice.placements[table] {
            Placement::Sharded(key) => key.first().copied(),
            Placement::Global | Placement::OtherTier => return None,
        };
        chosen.into_iter().chain(0..def.columns.len()).find(is_tenant)
    };
    let tenants = Vec::from_iter(tables.iter().enumerate().map(tenant_column));
    let before = local_calls(workload, &advise(tables, workload)?);
    let local_calls_with = |changed: &[Table]| {
        let mut replanned = Workload { blocks: workload.blocks, ..Workload::default() };
        for statement in &workload.statements {
            replanned.add(changed, &statement.text, statement.calls);
        }
        Some(local_calls(&replanned, &advise(changed, &replanned)?))
    };
    let (mut changed, mut keys) = with_tenant_keys(tables, &tenants);
    let mut after = local_calls_with(&changed)?;
    // A value such as an email address may have to stay unique among all tenants, so these keys are
    // proposed only if the others do not suffice.
    let unique_keys = extend_unique_keys(&mut changed, &tenants);
    if let Some(calls) = local_calls_with(&changed).filter(|calls| *calls > after.max(before)) {
        after = calls;
        keys.extend(unique_keys);
    }
    (!keys.is_empty() && after > before).then_some(Proposal { keys, local_calls: after })
}

/// Makes the unique keys of `tables` start with their column in `tenants`, except primary keys and
/// those that are referenced. Returns a description of each key that has changed.
fn extend_unique_keys(tables: &mut [Table], tenants: &[Option<usize>]) -> Vec<String> {
    let foreign_keys = tables.iter().flat_map(|table| &table.foreign_keys);
    let referenced = Vec::from_iter(foreign_keys.map(|key| (key.parent, key.referenced.clone())));
    let mut keys = Vec::new();
    for (at, table) in tables.iter_mut().enumerate() {
        let Some(tenant) = tenants[at] else { continue };
        let mut unique_keys = std::mem::take(&mut table.unique_keys);
        for key in &mut unique_keys {
            let is_fixed = *key == table.primary_key || referenced.contains(&(at, key.clone()));
            if !is_fixed && !key.is_empty() && !key.contains(&tenant) {
                key.insert(0, tenant);
                keys.push(format!("{}: UNIQUE ({})", table.root().sql_name(), names(table, key)));
            }
        }
        table.unique_keys = unique_keys;
    }
    keys
}

/// Returns the quoted names of the `columns` of `table`, separated by commas.
fn names(table: &Table, columns: &[usize]) -> String {
    let names = columns.iter().map(|at| quote_identifier(&table.columns[*at].name));
    Vec::from_iter(names).join(", ")
}

fn local_calls(workload: &Workload, advice: &Advice) -> u64 {
    let statements = workload.statements.iter().zip(&advice.is_local);
    statements.filter(|(_, is_local)| **is_local).map(|(statement, _)| statement.calls).sum()
}

/// Returns `tables` with keys that start with their column in `tenants`, and a description of each
/// key that has changed.
fn with_tenant_keys(tables: &[Table], tenants: &[Option<usize>]) -> (Vec<Table>, Vec<String>) {
    // Each foreign key to a primary key must be able to follow its change.
    let is_extended = |at: usize| {
        let key = &tables[at].primary_key;
        let can_follow = |(child, tenant): (&Table, &Option<usize>)| {
            tenant.is_some() || child.foreign_keys.iter().all(|key| key.parent != at)
        };
        tenants[at].is_some_and(|tenant| !key.is_empty() && !key.contains(&tenant))
            && tables.iter().zip(tenants).all(can_follow)
    };
    let (mut changed, mut keys) = (tables.to_vec(), Vec::new());
    for (at, (old, new)) in tables.iter().zip(&mut changed).enumerate() {
        let Some(tenant) = tenants[at] else { continue };
        let name = old.root().sql_name();
        if is_extended(at) {
            new.primary_key.insert(0, tenant);
            new.unique_keys.retain(|key| *key != old.primary_key);
            new.unique_keys.push(new.primary_key.clone());
            keys.push(format!("{name}: PRIMARY KEY ({})", names(old, &new.primary_key)));
        }
        for key in &mut new.foreign_keys {
            let parent = &tables[key.parent];
            let is_affected = is_extended(key.parent) && key.referenced == parent.primary_key;
            let Some(parent_tenant) = tenants[key.parent].filter(|_| is_affected) else { continue };
            key.columns.insert(0, tenant);
            key.referenced.insert(0, parent_tenant);
            let (columns, parent) = (names(old, &key.columns), parent.root().sql_name());
            keys.push(format!("{name}: FOREIGN KEY ({columns}) REFERENCES {parent}"));
        }
    }
    (changed, keys)
}

#[cfg(test)]
mod tests {
    use super::super::schema::testing;
    use super::*;

    fn proposed_keys(write: &str) -> Vec<String> {
        let tables = testing::tables(
            "org 1: *id\nproject 100: *id org_id>org\ntask 900: *id org_id project_id>project",
        );
        let mut workload = Workload::default();
        let read = "SELECT * FROM project JOIN task USING (org_id) WHERE task.org_id = $1";
        for sql in ["BEGIN", read, "DELETE FROM org", "UPDATE project SET org_id = $1", write] {
            workload.add(&tables, sql, 10);
        }
        let proposal = propose(&tables, &workload, &advise(&tables, &workload).unwrap());
        proposal.map_or(Vec::new(), |proposal| proposal.keys)
    }

    #[test]
    fn keys_are_proposed_only_if_they_make_a_statement_local() {
        let expected = [
            "public.project: PRIMARY KEY (org_id, id)",
            "public.task: PRIMARY KEY (org_id, id)",
            "public.task: FOREIGN KEY (org_id, project_id) REFERENCES public.project",
        ];
        assert_eq!(proposed_keys("INSERT INTO task VALUES ($1, $2, $3)"), expected);
        assert_eq!(proposed_keys("SELECT * FROM task WHERE org_id = $1"), [""; 0]);
    }

    #[test]
    fn unique_key_is_proposed_if_it_would_keep_an_insert_distributed() {
        let mut tables = testing::tables("org 1: *id\ntask 900: *id org_id>org slug");
        tables[1].unique_keys.push(vec![2]);
        let mut workload = Workload::default();
        let read = "SELECT * FROM task WHERE org_id = $1";
        let insert = "INSERT INTO task VALUES ($1, $2, $3)";
        for sql in ["BEGIN", read, "DELETE FROM org WHERE id = $1", insert] {
            workload.add(&tables, sql, 10);
        }
        let proposal = propose(&tables, &workload, &advise(&tables, &workload).unwrap()).unwrap();
        let expected =
            ["public.task: PRIMARY KEY (org_id, id)", "public.task: UNIQUE (org_id, slug)"];
        assert_eq!(proposal.keys, expected);
    }
}
