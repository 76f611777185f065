//! Fault coverage: how often each kind of fault took effect. A fault that never takes effect tests
//! nothing.

use std::collections::BTreeMap;

use super::FaultKind;

/// A counter for each kind of fault.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    counts: BTreeMap<FaultKind, u64>,
}

impl FaultCounts {
    pub fn record(&mut self, kind: FaultKind) {
        *self.counts.entry(kind).or_default() += 1;
    }

    pub fn record_if(&mut self, took_effect: bool, kind: FaultKind) {
        if took_effect {
            self.record(kind);
        }
    }

    pub fn add(&mut self, other: &FaultCounts) {
        for (kind, count) in &other.counts {
            *self.counts.entry(*kind).or_default() += count;
        }
    }

    pub fn count(&self, kind: FaultKind) -> u64 {
        self.counts.get(&kind).copied().unwrap_or(0)
    }
}
