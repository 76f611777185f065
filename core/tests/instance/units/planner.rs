//! The plan cache, the enumeration of joins, and sets of columns.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{CatalogVersion, DatabaseId, UserId};
use basalt_parser::SessionStmt;
use basalt_plan::cost::PlannerSettings;
use basalt_plan::{ColumnSet, Plan, Prepared, TableAccess};
use basalt_planner::cache::{CacheKey, CacheLimits, DeclaredTypes, PlanCache, VARIANTS_MAX};
use basalt_planner::connected_pairs;
use basalt_types::FormatSettings;

fn key(text: &str) -> CacheKey {
    CacheKey {
        text: text.into(),
        params: DeclaredTypes::default(),
        search_path: Arc::new([]),
        is_replica_session: false,
        settings: PlannerSettings::default(),
        class: Vec::new(),
        catalog_version: CatalogVersion(1),
        database: DatabaseId::DEFAULT,
        user: UserId(1),
        style: FormatSettings::default(),
    }
}

fn plan() -> Arc<Prepared> {
    Arc::new(Prepared {
        text: "".into(),
        query_id: 0,
        declared_params: vec![],
        plan: Plan::Session(SessionStmt::ShowAll),
        params: vec![],
        columns: None,
        subqueries: vec![],
        foreign_keys: None,
        outer_params: 0,
        converts_params: false,
        access: TableAccess::default(),
        catalog_version: CatalogVersion(1),
        style: FormatSettings::default(),
        search_path: Arc::new([]),
        basis: Default::default(),
        analyze: None,
        procedural: None,
        routings: Vec::new(),
    })
}

#[test]
fn classes_of_one_statement_do_not_evict_other_statements() {
    let mut cache = PlanCache::new(CacheLimits { entries: 100, ..CacheLimits::default() });
    cache.insert(key("a"), plan());
    for class in 0..=u8::MAX {
        cache.insert(CacheKey { class: vec![class], ..key("b") }, plan());
    }
    assert!(cache.get(&key("a")).is_some());
    assert_eq!((cache.len(), cache.text_bytes()), (VARIANTS_MAX + 1, VARIANTS_MAX + 1));
}

#[test]
fn new_plans_replace_those_of_older_catalogs() {
    let mut cache = PlanCache::new(CacheLimits::default());
    for text in ["a", "b", "c"] {
        cache.insert(key(text), plan());
    }
    for version in 2..5 {
        cache.insert(CacheKey { catalog_version: CatalogVersion(version), ..key("a") }, plan());
    }
    assert_eq!((cache.len(), cache.text_bytes()), (1, 1));
}

#[test]
fn evicts_least_recently_used() {
    let mut cache = PlanCache::new(CacheLimits { entries: 2, text_bytes: 100, longest_text: 99 });
    cache.insert(key("a"), plan());
    cache.insert(key("b"), plan());
    assert!(cache.get(&key("a")).is_some());
    cache.insert(key("c"), plan());
    assert!(cache.get(&key("b")).is_none());
    assert!(cache.get(&key("a")).is_some());
    cache.insert(key(&"x".repeat(99)), plan());
    assert_eq!(cache.len(), 2);
    assert!(cache.get(&key("c")).is_none());
    cache.insert(key(&"x".repeat(100)), plan());
    assert_eq!(cache.len(), 2);
    cache.insert(key("a"), plan());
    assert_eq!((cache.len(), cache.text_bytes()), (2, 100));
}

fn count_pairs(nodes: usize, is_edge: fn(usize, usize) -> bool) -> Option<usize> {
    let of_node = |a| (0..nodes).filter(|b| is_edge(a, *b)).map(|b| 1 << b).sum();
    let edges: Vec<u64> = (0..nodes).map(of_node).collect();
    let pairs = connected_pairs(&edges, 5_000)?;
    let distinct: BTreeSet<_> = pairs.iter().map(|[a, b]| (a.min(b), a.max(b))).collect();
    assert_eq!(distinct.len(), pairs.len());
    assert!(pairs.iter().all(|[a, b]| a & b == 0 && (0..nodes).any(|at| a >> at & 1 == 1 && edges[at] & b != 0)));
    Some(pairs.len())
}

#[test]
fn numbers_of_pairs_match_the_closed_forms() {
    assert_eq!(count_pairs(20, |a, b| a.abs_diff(b) == 1), Some((20 * 20 * 20 - 20) / 6));
    assert_eq!(count_pairs(10, |a, b| matches!(a.abs_diff(b), 1 | 9)), Some(10 * 9 * 9 / 2));
    assert_eq!(count_pairs(10, |a, b| a == 4 || b == 4), Some(9 << 8));
    assert_eq!(count_pairs(5, |_, _| true), Some(90));
    assert_eq!(count_pairs(u64::BITS as usize, |_, _| true), None);
}

#[test]
fn columns_beyond_the_bitmap_are_not_distinguished() {
    let set = ColumnSet::new([2, 700]);
    assert_eq!([1, 2, 62, 63, 700].map(|at| set.contains(at)), [false, true, false, true, true]);
}
