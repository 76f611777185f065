//! The committed history of the `feed` workload, with which all copies of its tables are compared.
//!
//! The subscribers record the state of the tables after every transaction that they receive. They
//! compare their own copies with snapshots, and with each other through this history. A restored
//! backup or a live copy must then equal the state at exactly its position, and each table of a
//! subscription must pass through the recorded states in order.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::replica::{Tables, difference, rows_in};

pub type SharedHistory = Rc<RefCell<CommittedHistory>>;

/// The states of the tables. The state at a position has the transactions that committed before it.
#[derive(Debug, Default)]
pub struct CommittedHistory {
    /// The state from each position on at which one is known to begin.
    pub states: BTreeMap<u64, Rc<Tables>>,
    /// The first and last positions of the ranges in which `states` has every change.
    pub ranges: BTreeMap<u64, u64>,
    /// The restored backups, each with its name and position.
    pub copies: Vec<(String, u64, Rc<Tables>)>,
    /// The reads of the live copy, each with the positions of the copy before and after it. The
    /// copy has had no position in between.
    pub live_reads: Vec<([u64; 2], Rc<Tables>)>,
    /// The successive reads of each table of the subscription.
    pub mirrored: BTreeMap<String, Vec<Tables>>,
}

impl CommittedHistory {
    /// Records that the state at `position` is `tables`. Fails if another one has been recorded.
    pub fn record(&mut self, position: u64, tables: &Rc<Tables>) -> Result<(), String> {
        let Some(known) = self.states.insert(position, tables.clone()) else { return Ok(()) };
        match difference(&known, tables) {
            Some(difference) => {
                Err(format!("at {position:X}, two subscribers disagree: {difference}"))
            }
            None => Ok(()),
        }
    }

    /// Declares that every change between the positions `first` and `last` has been recorded.
    pub fn cover(&mut self, first: u64, last: u64) {
        let known = self.ranges.entry(first).or_default();
        *known = last.max(*known);
    }

    /// Returns the positions at which the recorded states begin.
    pub fn positions(&self) -> impl Iterator<Item = u64> {
        self.states.keys().copied()
    }

    fn state_at(&self, position: u64) -> Option<&Tables> {
        self.ranges.range(..=position).find(|(_, last)| position <= **last)?;
        self.states.range(..=position).next_back().map(|(_, tables)| &**tables)
    }

    /// Compares the copies and the reads of the subscription with the history.
    pub fn check(&self) -> Result<(), String> {
        for (name, position, tables) in &self.copies {
            // A backup can be older than all slots, or fall between a lost slot and its successor.
            let Some(expected) = self.state_at(*position) else { continue };
            basalt_core::runtime::sometimes!("feed: a copy is compared with the history");
            if let Some(difference) = difference(expected, tables) {
                return Err(format!("in {name} at {position:X}, {difference}"));
            }
        }
        for ([before, after], tables) in &self.live_reads {
            let Some((old, new)) = self.state_at(*before).zip(self.state_at(*after)) else {
                continue;
            };
            basalt_core::runtime::sometimes!("feed: a live copy is compared with the history");
            if let Some(difference) = difference(old, tables).filter(|_| new != &**tables) {
                return Err(format!("in the live copy from {before:X} to {after:X}, {difference}"));
            }
        }
        for (name, reads) in &self.mirrored {
            let mut states = self.states.values().peekable();
            for read in reads {
                while states
                    .next_if(|state| !rows_in(state, name).eq(rows_in(read, name)))
                    .is_some()
                {}
                if states.peek().is_none() {
                    return Err(format!(
                        "the mirror has a state that {name} never had, or had earlier: {read:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}
