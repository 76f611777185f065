//! Checks that turns are short, because an instance is single-threaded.
//!
//! A long turn delays heartbeats and responses. The check therefore bounds the cost of each turn,
//! and also verifies that no leader changes in a run without faults.

use std::collections::BTreeMap;

use basalt_core::base::{GroupId, Term};
use basalt_core::runtime::TurnWork;
use basalt_core::runtime::cost_meter::TURN_NS_MAX;

use crate::node::GroupView;

#[derive(Default)]
pub struct TurnCheck {
    /// The first leader term observed for each group, or `None` while leader changes are allowed.
    leader_terms: Option<BTreeMap<GroupId, Term>>,
}

impl TurnCheck {
    /// Treats every later leader change as a failure, unless `has_faults` is set.
    pub fn expect_faults(&mut self, has_faults: bool) {
        self.leader_terms = (!has_faults).then(BTreeMap::new);
    }

    /// Checks that a turn cost at most `TURN_NS_MAX`. The error names the dominant kind of work.
    pub fn check_cost(host: u16, work: &TurnWork) -> Result<(), String> {
        if work.cost_ns() <= TURN_NS_MAX {
            return Ok(());
        }
        let ms = work.cost_ns() / 1_000_000;
        let (kind, units) =
            work.dominant().map_or(("other", 0), |(kind, units)| (kind.name(), units));
        Err(format!("a turn of n{} took {ms} ms, mostly for {units} units of {kind}", host + 1))
    }

    /// Fails if leader changes are forbidden and `views`, the Raft states of `host`, show it
    /// leading a group in a term other than the first one observed.
    pub fn observe(&mut self, host: u16, views: &[GroupView]) -> Result<(), String> {
        let Some(leader_terms) = &mut self.leader_terms else { return Ok(()) };
        for GroupView { group, term, .. } in views.iter().filter(|view| view.is_leader) {
            let first = *leader_terms.entry(*group).or_insert(*term);
            if *term != first {
                return Err(format!(
                    "n{} leads group {group} in term {term} after term {first}, without any fault",
                    host + 1
                ));
            }
        }
        Ok(())
    }
}
