//! The newest versions of a tree's keys whose rows are [shared](SharedRow). The tree itself has a
//! [`PLACEHOLDER`] for each.

use std::collections::BTreeMap;

use basalt_runtime::memory::allocation_bytes;
use basalt_types::SharedRow;

use crate::inline_key::Key;
use crate::ordered_map::map_entry_bytes;
use crate::version::{PLACEHOLDER, Version, VersionRef};

/// Shared rows by primary key, each of which owns its margins. Most trees have none, and then this
/// takes one word.
#[derive(Clone, Debug, Default)]
pub struct SharedRows(Option<Box<Contents>>);

#[derive(Clone, Debug, Default)]
struct Contents {
    rows: BTreeMap<Key, SharedRow>,
    bytes: u64,
}

impl SharedRows {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Key, &SharedRow)> {
        self.0.iter().flat_map(|contents| &contents.rows)
    }

    /// Returns the allocated bytes.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |contents| contents.bytes)
    }

    /// Recomputes [`Self::bytes`] from scratch, for verification.
    pub fn recount_bytes(&self) -> u64 {
        self.iter().map(|(key, row)| entry_bytes(key, row)).sum()
    }

    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<&SharedRow> {
        self.0.as_ref()?.rows.get(key)
    }

    /// Returns the row of `key`, so that its margins can be taken. Its size must not change.
    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut SharedRow> {
        self.0.as_mut()?.rows.get_mut(key)
    }

    pub fn insert(&mut self, key: &[u8], row: SharedRow) {
        assert!(row.owns_margins(), "the newest version of a row must be readable in place");
        let (contents, key) = (self.0.get_or_insert_default(), Key::new(key));
        contents.bytes += entry_bytes(&key, &row);
        assert!(contents.rows.insert(key, row).is_none(), "a key has two newest versions");
    }

    /// Returns `newest`, which the tree has for `key`, with its actual row.
    #[inline(always)]
    pub fn resolve<'a>(&'a self, key: &[u8], newest: VersionRef<'a>) -> VersionRef<'a> {
        if self.is_empty() || newest.row != Some(PLACEHOLDER) {
            return newest;
        }
        VersionRef { row: self.get(key).map(SharedRow::whole).or(newest.row), ..newest }
    }

    /// Returns `newest`, which is about to leave the tree at `key`, as an owned version.
    #[inline(always)]
    pub fn take(&mut self, key: &[u8], newest: VersionRef<'_>) -> Version {
        let Some(contents) = &mut self.0 else { return newest.into() };
        let Some((key, row)) = contents.rows.remove_entry(key) else { return newest.into() };
        contents.bytes -= entry_bytes(&key, &row);
        self.0.take_if(|contents| contents.rows.is_empty());
        Version::Shared(Box::new((newest.position(), row)))
    }
}

fn entry_bytes(key: &Key, row: &SharedRow) -> u64 {
    map_entry_bytes::<SharedRow>() + key.heap_bytes() + allocation_bytes(row.heap_bytes())
}
