//! The per-instance plan cache, keyed by statement text and the context that determines its
//! meaning.
//!
//! The cache is bounded by the number of entries and by the total length of their texts. Text
//! length is a proxy for plan size: a plan is at most about a hundred times as large as its text,
//! because constants are folded only if they barely grow. Eviction is LRU. Plans for an older
//! catalog version are never looked up again, and keep the definitions of that version alive, so
//! new plans replace them even if the cache is not full.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{CatalogVersion, DatabaseId, UserId};
use basalt_plan::Prepared;
use basalt_plan::cost::PlannerSettings;
use basalt_types::{FormatSettings, SqlType};

/// The number of plans of one statement, which keeps it from evicting all others. It suffices for
/// the generic plan and every combination of six optional filters.
pub const VARIANTS_MAX: usize = 65;

/// The number of outdated plans that a new one evicts. With two, they drain faster than plans are
/// added, and no turn frees the whole cache.
const OUTDATED_PER_INSERT: usize = 2;

/// The declared types of a statement's parameters. Two lists are equal only if their types are
/// [identical](SqlType::is_identical), because a routine can still hold values of an earlier
/// definition. The order varies between runs, and must not be observable.
#[derive(Clone, Debug, Default)]
pub struct DeclaredTypes(pub Vec<SqlType>);

impl Ord for DeclaredTypes {
    fn cmp(&self, other: &DeclaredTypes) -> Ordering {
        let others = other.0.iter().map(|ty| ty.definition_id());
        self.0.iter().map(|ty| ty.definition_id()).cmp(others)
    }
}

impl PartialOrd for DeclaredTypes {
    fn partial_cmp(&self, other: &DeclaredTypes) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for DeclaredTypes {
    fn eq(&self, other: &DeclaredTypes) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for DeclaredTypes {}

/// A statement text with all the context that affects its plan.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CacheKey {
    pub text: Arc<str>,
    pub params: DeclaredTypes,
    pub search_path: Arc<[String]>,
    pub catalog_version: CatalogVersion,
    pub database: DatabaseId,
    /// The current user, whose privileges affect name resolution and have been checked.
    pub user: UserId,
    pub style: FormatSettings,
    /// Whether `session_replication_role` is `replica`.
    pub is_replica_session: bool,
    pub settings: PlannerSettings,
    /// The [class](basalt_plan::basis) of parameter values, or empty for the plan for any values.
    /// It is the last field, so that the plans of one statement are adjacent.
    pub class: Vec<u8>,
}

/// An LRU cache of prepared statements.
#[derive(Debug)]
pub struct PlanCache {
    entries: BTreeMap<Arc<CacheKey>, Entry>,
    /// A logical clock that advances on each hit or insertion.
    clock: u64,
    /// The key of every entry by time of last use. The first is evicted next. Each hit moves a key,
    /// so it is shared with `entries` instead of being copied.
    lru: BTreeMap<u64, Arc<CacheKey>>,
    text_bytes: usize,
    limits: CacheLimits,
}

#[derive(Debug)]
struct Entry {
    plan: Arc<Prepared>,
    last_used: u64,
}

/// The size limits of a plan cache.
#[derive(Clone, Copy, Debug)]
pub struct CacheLimits {
    pub entries: usize,
    /// The maximum total length of all statement texts, in bytes.
    pub text_bytes: usize,
    /// The maximum length of one text, in bytes. Longer statements are typically bulk loads that
    /// never repeat.
    pub longest_text: usize,
}

impl Default for CacheLimits {
    fn default() -> CacheLimits {
        CacheLimits { entries: 4_096, text_bytes: 2 << 20, longest_text: 64 << 10 }
    }
}

impl PlanCache {
    pub fn new(limits: CacheLimits) -> PlanCache {
        PlanCache {
            entries: BTreeMap::new(),
            clock: 0,
            lru: BTreeMap::new(),
            text_bytes: 0,
            limits,
        }
    }

    /// Returns the cached plan for `key`, if any, and marks it as most recently used.
    pub fn get(&mut self, key: &CacheKey) -> Option<Arc<Prepared>> {
        if basalt_runtime::buggify!("sql: a plan made again")
            || basalt_runtime::probe::is_reference()
        {
            return None;
        }
        let entry = self.entries.get_mut(key)?;
        self.clock += 1;
        let key = self.lru.remove(&entry.last_used).expect("every entry is in the LRU index");
        entry.last_used = self.clock;
        self.lru.insert(self.clock, key);
        Some(entry.plan.clone())
    }

    /// Caches a plan, evicting the least recently used entries as needed. Does nothing if the text
    /// is too long.
    pub fn insert(&mut self, key: CacheKey, plan: Arc<Prepared>) {
        let longest = self.limits.longest_text.min(self.limits.text_bytes);
        if key.text.len() > longest || self.limits.entries == 0 {
            return;
        }
        if !key.class.is_empty() {
            self.make_room_for_variant(&key);
        }
        for _ in 0..OUTDATED_PER_INSERT {
            // Outdated plans get no hits, so they are the least recently used.
            let oldest = self.lru.values().next();
            if oldest.is_some_and(|oldest| oldest.catalog_version < key.catalog_version) {
                self.evict_oldest();
            }
        }
        let key = Arc::new(key);
        self.clock += 1;
        self.text_bytes += key.text.len();
        self.lru.insert(self.clock, key.clone());
        if let Some(old) = self.entries.insert(key, Entry { plan, last_used: self.clock }) {
            let key = self.lru.remove(&old.last_used).expect("every entry is in the LRU index");
            self.text_bytes -= key.text.len();
        }
        while self.entries.len() > self.limits.entries || self.text_bytes > self.limits.text_bytes {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        let (_, oldest) = self.lru.pop_first().expect("every entry is in the LRU index");
        self.entries.remove(&oldest);
        self.text_bytes -= oldest.text.len();
    }

    /// Evicts the least recently used plan of the statement of `key` if it has too many.
    fn make_room_for_variant(&mut self, key: &CacheKey) {
        let [first, last] = [Vec::new(), vec![u8::MAX; key.class.len()]]
            .map(|class| CacheKey { class, ..key.clone() });
        let uses =
            self.entries.range::<CacheKey, _>(first..=last).map(|(_, entry)| entry.last_used);
        if uses.clone().count() >= VARIANTS_MAX
            && let Some(oldest) = uses.min().and_then(|time| self.lru.remove(&time))
        {
            self.entries.remove(&oldest);
            self.text_bytes -= oldest.text.len();
        }
    }

    /// Returns the total size of the texts of the cached plans.
    pub fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Drops all plans, such as under memory pressure or after a change to settings that affect
    /// planning.
    pub fn clear(&mut self) {
        self.entries.clear();
        self.lru.clear();
        self.text_bytes = 0;
    }
}
