//! The properties into which PostgreSQL's JSON format divides the title of a node.

use serde_json::Value;

use crate::physical::{Access, AggregatePhase, Physical, TableScan};

/// Names and values, which replace any earlier ones of the same names.
pub type Properties = Vec<(&'static str, Value)>;

/// Returns the properties of `plan`. They are empty if its title is its node type.
pub fn of_node(plan: &Physical) -> Properties {
    let join = |method: &str, kind| {
        vec![("Node Type", method.into()), ("Join Type", format!("{kind:?}").into())]
    };
    let named = |method: &str, property, name: &str| {
        vec![("Node Type", method.into()), (property, name.into())]
    };
    match plan {
        Physical::Scan(scan) => {
            of_scan(scan_method(scan), &scan.table.name, &scan.alias, index_name(scan))
        }
        Physical::VirtualScan(scan) => {
            let keys = scan.filter.as_ref().and_then(|filter| scan.table.lookup_values(filter));
            let method = if keys.is_some() { "Virtual Lookup" } else { "Virtual Scan" };
            of_scan(method, &scan.table.name, &scan.alias, None)
        }
        Physical::Series(_) => named("Function Scan", "Function Name", "generate_series"),
        Physical::CteScan(scan) if scan.param >= crate::logical::WORKING_TABLE => {
            named("WorkTable Scan", "CTE Name", &scan.name)
        }
        Physical::CteScan(scan) => named("CTE Scan", "CTE Name", &scan.name),
        Physical::Values { rows } if rows.len() > 1 => vec![("Node Type", "Values Scan".into())],
        Physical::HashJoin(node) => join("Hash Join", node.kind),
        Physical::NestedLoop(node) => join("Nested Loop", node.kind),
        Physical::DependentJoin(node) => join("Nested Loop", node.kind),
        Physical::Sort { .. } if plan.presorted_keys().is_empty() => {
            vec![("Node Type", "Sort".into())]
        }
        Physical::SetOperation { kind, all, .. } => {
            named("SetOp", "Command", &format!("{kind:?}{}", if *all { " All" } else { "" }))
        }
        Physical::Aggregate(node) => {
            let strategy = if node.keys.is_empty() { "Plain" } else { "Hashed" };
            let mode = match node.phase {
                AggregatePhase::Single => "Simple",
                AggregatePhase::Partial => "Partial",
                AggregatePhase::Final => "Finalize",
            };
            [named("Aggregate", "Strategy", strategy), vec![("Partial Mode", mode.into())]].concat()
        }
        _ => Vec::new(),
    }
}

/// Returns the properties of a node that accesses `relation` by `method`.
pub fn of_scan(method: &str, relation: &str, alias: &str, index: Option<&str>) -> Properties {
    let index = index.map(|name| ("Index Name", name));
    let all = [("Node Type", method)]
        .into_iter()
        .chain(index)
        .chain([("Relation Name", relation), ("Alias", alias)]);
    all.map(|(name, value)| (name, value.into())).collect()
}

/// Returns PostgreSQL's name for the way in which `scan` reads its table.
pub fn scan_method(scan: &TableScan) -> &'static str {
    match (scan.access.is_sequential(), scan.is_index_only) {
        (true, _) => "Seq Scan",
        (false, true) => "Index Only Scan",
        (false, false) => "Index Scan",
    }
}

/// Returns the name of the key that `scan` reads, or `None` if it is sequential.
pub fn index_name(scan: &TableScan) -> Option<&str> {
    match &scan.access {
        access if access.is_sequential() => None,
        Access::Get { .. } | Access::KeyRange { .. } | Access::Full => {
            Some(&scan.table.primary_key_name)
        }
        Access::Index { index, .. }
        | Access::Inverted { index, .. }
        | Access::Nearest { index, .. } => Some(&scan.table.indexes[*index].name),
    }
}
