//! Formats advice as an SQL script, with the prediction and its assumptions in comments.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use basalt_core::types::identifier::quote_identifier;

use super::forecast::Forecast;
use super::schema::{Placement, Relation, Table, Workload};
use super::search::{Advice, GLOBAL_BYTES_MAX, GLOBAL_WRITES_PERCENT_MAX};
use super::tenant_keys::{self, Proposal};

/// The number of statements that are listed as not local.
const LISTED_STATEMENTS_MAX: usize = 5;
/// The number of characters that are shown of each.
const STATEMENT_CHARACTERS_MAX: usize = 80;
/// The number of executed statements below which the statistics may not represent the application.
const REPRESENTATIVE_CALLS_MIN: u64 = 1_000;

/// Returns the script that applies `advice`. `tier` is the name of the default tier.
pub fn script(tables: &[Table], workload: &Workload, advice: &Advice, tier: &str) -> String {
    let anchor = &tables[advice.anchor[0].table];
    let column = quote_identifier(&anchor.columns[advice.anchor[0].column].name);
    let key = format!("{}.{column}", anchor.root().sql_name());
    let mut lines = vec![comment(&format!("The best distribution key is {key}.")), String::new()];
    let calls: u64 = workload.statements.iter().map(|statement| statement.calls).sum();
    if (1..REPRESENTATIVE_CALLS_MIN).contains(&calls) {
        let warning = [
            &format!(
                "Warning: only {calls} executions have been recorded. A table may look read-only"
            ),
            "or local by chance. Run the application for longer before you apply this.",
        ];
        lines.splice(1..1, warning.map(comment));
    }
    let statements = workload.statements.iter().zip(&advice.is_local);
    let remote_calls: u64 =
        statements.filter(|(_, is_local)| !**is_local).map(|(statement, _)| statement.calls).sum();
    let transactions = if workload.blocks == 0 { calls } else { workload.blocks };
    if 2 * remote_calls > transactions {
        let warning = [
            "Warning: even with this key, most transactions may need several replica sets, which",
            "makes them slower. Keep the database in its home unless it has outgrown one core.",
        ];
        lines.splice(1..1, warning.map(comment));
    }
    let header = lines.len();
    for at in order_of_tables(tables, workload, advice) {
        lines.extend(alterations(&tables[at], &advice.placements[at], tier));
    }
    for (table, index) in advice.forecast.iter().flat_map(|forecast| &forecast.new_global_indexes) {
        let (table, index) = (&tables[*table], &tables[*table].indexes[*index]);
        let column = quote_identifier(&table.columns[index.key[0]].name);
        lines.push(comment(&format!("Lookups by {column} would otherwise ask every replica set.")));
        let (schema, name) =
            (quote_identifier(&table.root().schema), quote_identifier(&index.name));
        lines.push(format!("ALTER INDEX {schema}.{name} SET (global);"));
    }
    if lines.len() == header {
        lines.push(comment("The tables are already distributed in this way."));
    } else {
        let usage = "Run these in order, outside a transaction block, so that writes continue.";
        lines.insert(header, comment(usage));
    }
    lines.push(String::new());
    let proposal = tenant_keys::propose(tables, workload, advice);
    let better_keys = proposal.map_or(Vec::new(), |proposal| better_keys(&proposal, calls));
    let notes = [prediction(workload, advice), assumptions(workload, &key), better_keys].concat();
    lines.extend(notes.iter().map(|note| comment(note)));
    lines.join("\n") + "\n"
}

/// Returns the positions of `tables` in the order in which they should change.
///
/// While some tables of a transaction are sharded and others are not, it needs several replica
/// sets. That period starts only once the first table has been copied, so the largest goes first.
/// Global and unused tables precede it, because they make no transaction slower.
fn order_of_tables(tables: &[Table], workload: &Workload, advice: &Advice) -> Vec<usize> {
    let accesses = workload.statements.iter().flat_map(|statement| &statement.accesses);
    let used = BTreeSet::from_iter(accesses.map(|access| access.table));
    let mut order = Vec::from_iter(0..tables.len());
    order.sort_by_key(|at| {
        let is_global = advice.placements[*at] == Placement::Global;
        (!is_global, used.contains(at), Reverse(tables[*at].bytes))
    });
    order
}

/// Describes `proposal` for a workload of `calls` executed statements.
fn better_keys(proposal: &Proposal, calls: u64) -> Vec<String> {
    let percent = proposal.local_calls * 100 / calls.max(1);
    let introduction = [
        String::new(),
        format!("With these keys, {percent}% of the statements could be local. A value is then"),
        "unique only within its tenant, so every statement should name the tenant:".to_owned(),
    ];
    introduction.into_iter().chain(proposal.keys.iter().map(|key| format!("- {key}"))).collect()
}

/// Returns `text` as one comment. A line break in a name or statement must not end the comment,
/// because the script may run as a superuser.
fn comment(text: &str) -> String {
    format!("-- {}", text.replace(char::is_control, " ")).trim_end().to_owned()
}

/// Returns the statements that give `table` and its partitions `placement`, after their caveats.
fn alterations(table: &Table, placement: &Placement, tier: &str) -> Vec<String> {
    let names = |columns: &[usize]| {
        Vec::from_iter(columns.iter().map(|at| quote_identifier(&table.columns[*at].name)))
            .join(", ")
    };
    let changes = |relation: &&Relation| {
        relation.placement != Placement::OtherTier
            && (relation.is_at_home || relation.placement != *placement)
    };
    let mut lines = Vec::new();
    let action = match placement {
        _ if !table.relations.iter().any(|relation| changes(&relation)) => return lines,
        Placement::OtherTier => return lines,
        Placement::Global => "DISTRIBUTED GLOBALLY".to_owned(),
        Placement::Sharded(key) if key.is_empty() => {
            lines.push(comment("This shards the table by a hidden key."));
            format!("SET (tier = '{}')", tier.replace('\'', "''"))
        }
        Placement::Sharded(key) => {
            if key.iter().any(|at| table.columns[*at].is_nullable) {
                lines.push(comment(&format!("This makes {} NOT NULL.", names(key))));
            }
            if !table.primary_key.is_empty() && key.iter().any(|at| !table.primary_key.contains(at))
            {
                let primary_key = names(&table.primary_key);
                let note = format!("This adds a global index for the primary key ({primary_key}).");
                lines.push(comment(&note));
            }
            format!("DISTRIBUTED BY ({})", names(key))
        }
    };
    let relations = table.relations.iter().filter(changes);
    lines.extend(relations.map(|of| format!("ALTER TABLE {} {action};", of.sql_name())));
    lines
}

fn prediction(workload: &Workload, advice: &Advice) -> Vec<String> {
    let calls: u64 = workload.statements.iter().map(|statement| statement.calls).sum();
    if calls == 0 {
        return vec![
            "No statement could be analyzed, so this follows from the schema alone. For a".into(),
            "prediction, run the application with the extension pg_stat_statements.".into(),
        ];
    }
    let statements = workload.statements.iter().zip(&advice.is_local);
    let mut remote: Vec<_> =
        statements.filter(|(_, is_local)| !**is_local).map(|of| of.0).collect();
    remote.sort_by_key(|statement| Reverse(statement.calls));
    let remote_calls: u64 = remote.iter().map(|statement| statement.calls).sum();
    // Rounding down shows 100% only if nothing is missing.
    let local_percent = |total: u64| total.saturating_sub(remote_calls) * 100 / total;
    let mut lines = vec![format!(
        "Predicted to be local: {}% of {calls} executed statements.",
        local_percent(calls)
    )];
    lines.push(match workload.blocks {
        0 => "Each statement counts as a transaction, because there were no blocks.".to_owned(),
        // At worst, every statement that is not local is in another block.
        blocks => format!("That is at least {}% of {blocks} transactions.", local_percent(blocks)),
    });
    if let Some(Forecast { cores, speedup, .. }) = &advice.forecast {
        let cores = if *cores == 1 { "1 core".to_owned() } else { format!("{cores} cores") };
        lines.push(format!(
            "Predicted on {cores}: {speedup:.1} times the throughput of one instance."
        ));
    }
    if workload.unknown_calls > 0 {
        let count = workload.unknown_calls;
        lines.push(format!("Another {count} executions could not be analyzed, and are left out."));
    }
    if !remote.is_empty() {
        lines.extend([String::new(), "The most frequent statements that are not local:".into()]);
    }
    for statement in remote.iter().take(LISTED_STATEMENTS_MAX) {
        let text = Vec::from_iter(statement.text.split_whitespace()).join(" ");
        let shown: String = text.chars().take(STATEMENT_CHARACTERS_MAX).collect();
        let ellipsis = if shown.len() < text.len() { "..." } else { "" };
        lines.push(format!("{:>10}  {shown}{ellipsis}", statement.calls));
    }
    lines
}

fn assumptions(workload: &Workload, key: &str) -> Vec<String> {
    let megabytes = GLOBAL_BYTES_MAX >> 20;
    let mut lines = vec![
        String::new(),
        "Assumptions:".to_owned(),
        format!("- A transaction uses one value of {key}, in every column that refers to it."),
        "- That key has many more values than there are replica sets, with similar loads.".into(),
        format!(
            "- Global tables stay below {megabytes} MB, and writes are at most \
             {GLOBAL_WRITES_PERCENT_MAX}% of their statements."
        ),
    ];
    if !workload.statements.is_empty() {
        lines.push("- Functions, triggers and policies access no further rows.".into());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::super::schema::testing;
    use super::super::search::advise;
    use super::*;

    #[test]
    fn script_has_the_statements_their_caveats_and_the_prediction() {
        let tables = testing::tables("org 1: *id\nlog 1: line\ntask 1: *id org_id?");
        let mut workload = Workload::default();
        for (calls, sql) in [
            (40, "BEGIN"),
            (90, "SELECT * FROM task WHERE org_id = $1"),
            (10, "DELETE FROM task\nWHERE org_id = $1"),
            (3, "CALL report()"),
        ] {
            workload.add(&tables, sql, calls);
        }
        let expected = "-- The best distribution key is public.org.id.
-- Warning: only 100 executions have been recorded. A table may look read-only
-- or local by chance. Run the application for longer before you apply this.

-- Run these in order, outside a transaction block, so that writes continue.
ALTER TABLE public.org DISTRIBUTED BY (id);
-- This shards the table by a hidden key.
ALTER TABLE public.log SET (tier = 'hot');
-- This makes org_id NOT NULL.
-- This adds a global index for the primary key (id).
ALTER TABLE public.task DISTRIBUTED BY (org_id);

-- Predicted to be local: 90% of 100 executed statements.
-- That is at least 75% of 40 transactions.
-- Another 3 executions could not be analyzed, and are left out.
--
-- The most frequent statements that are not local:
--         10  DELETE FROM task WHERE org_id = $1
--
-- Assumptions:
";
        let script = script(&tables, &workload, &advise(&tables, &workload).unwrap(), "hot");
        assert!(script.starts_with(expected), "{script}");
    }

    #[test]
    fn global_and_unused_tables_change_first_and_then_the_largest() {
        let tables = testing::tables(
            "a 100: *id org_id\nb 900: *id org_id\nlog 1: line\norg 200: *id\nplan 1: *id",
        );
        let mut workload = Workload::default();
        let read = "SELECT * FROM a JOIN b USING (org_id) JOIN org ON org.id = a.org_id, plan \
                    WHERE org.id = $1";
        workload.add(&tables, read, 100);
        let advice = advise(&tables, &workload).unwrap();
        assert_eq!(order_of_tables(&tables, &workload, &advice), [4, 2, 1, 3, 0]);
    }

    #[test]
    fn script_warns_if_most_transactions_would_be_distributed() {
        let tables = testing::tables("org 1: *id\ntask 1: *id org_id");
        let mut workload = Workload::default();
        for sql in ["BEGIN", "SELECT * FROM task WHERE org_id = $1", "DELETE FROM task"] {
            workload.add(&tables, sql, 1_000);
        }
        let script = script(&tables, &workload, &advise(&tables, &workload).unwrap(), "hot");
        assert!(script.contains("Keep the database in its home"), "{script}");
    }

    #[test]
    fn a_name_cannot_end_a_comment() {
        assert_eq!(comment("a\nDROP TABLE t;\r"), "-- a DROP TABLE t;");
    }
}
