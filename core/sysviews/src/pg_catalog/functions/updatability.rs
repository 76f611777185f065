//! The functions `pg_relation_is_updatable` and `pg_column_is_updatable`.
//!
//! A command on a view ends at the first relation in its chain of simple views that is a table or
//! has an `INSTEAD OF` trigger for it. Without a column that the chain passes on unchanged, only
//! `DELETE` gets that far.

use basalt_base::TableId;
use basalt_catalog::ddl::Tables;
use basalt_types::schema::{RelationKind, TableDef};
use basalt_types::trigger::{TriggerEvent, TriggerTiming};

/// The bits of the commands, as in PostgreSQL.
const UPDATE: i32 = 4;
const INSERT: i32 = 8;
const DELETE: i32 = 16;
/// Bounds the traversal, because views can reference each other cyclically.
const DEPTH_MAX: usize = 100;

/// Returns the bits of the commands that the relation `id` supports, or 0 if it does not exist.
pub fn commands(tables: &Tables, id: TableId, includes_triggers: bool) -> i32 {
    commands_on(tables, id, None, includes_triggers)
}

/// Returns whether the relation `id` supports `DELETE`, and `UPDATE` of the one-based column
/// `number`.
pub fn is_column_updatable(
    tables: &Tables,
    id: TableId,
    number: i16,
    includes_triggers: bool,
) -> bool {
    let Ok(number @ 1..) = u32::try_from(number) else { return false };
    let required = UPDATE | DELETE;
    commands_on(tables, id, Some(vec![number]), includes_triggers) & required == required
}

/// Returns the commands that can write any of `columns`, which are all columns if it is `None`.
fn commands_on(
    tables: &Tables,
    id: TableId,
    mut columns: Option<Vec<u32>>,
    includes_triggers: bool,
) -> i32 {
    let (mut found, mut passed_on) = (0, INSERT | UPDATE | DELETE);
    let chain = std::iter::successors(tables.get(id), |view| tables.get(view.view()?.base?));
    for relation in chain.take(DEPTH_MAX) {
        if relation.kind == RelationKind::Table {
            return found | passed_on;
        }
        if includes_triggers {
            found |= passed_on & triggered_commands(relation);
        }
        // A view from release 0.1 does not list its columns.
        if let Some(view) = relation.view().filter(|view| !view.base_columns.is_empty()) {
            let is_asked = |number: &u32| columns.as_ref().is_none_or(|all| all.contains(number));
            let shown = (1..).zip(&view.base_columns).filter(|(number, _)| is_asked(number));
            let shown: Vec<u32> = shown.map(|(_, base)| *base).filter(|base| *base > 0).collect();
            if shown.is_empty() {
                passed_on = DELETE;
            }
            columns = Some(shown);
        }
    }
    found
}

fn triggered_commands(view: &TableDef) -> i32 {
    let triggers = view.constraints.triggers.iter();
    let triggers = triggers.filter(|trigger| trigger.timing == TriggerTiming::InsteadOf);
    triggers.flat_map(|trigger| &trigger.events).fold(0, |found, event| match event {
        TriggerEvent::Insert => found | INSERT,
        TriggerEvent::Update => found | UPDATE,
        TriggerEvent::Delete => found | DELETE,
        TriggerEvent::Truncate => found,
    })
}
