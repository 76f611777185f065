//! Turns: an instance does one thing at a time, so nothing that it does may take long.
//!
//! A long turn delays heartbeats and answers. Both are looked at: how long a turn takes, and, where nothing fails,
//! whether a leader is lost all the same.

use std::collections::BTreeMap;

use basalt_core::base::{GroupId, Term};
use basalt_core::runtime::TurnWork;

use crate::node::GroupView;

/// A turn on a healthy machine takes no longer.
const TURN_NS_MAX: u64 = 10_000_000;

#[derive(Default)]
pub struct TurnCheck {
    /// The term in which each group is led, where nothing fails.
    led: Option<BTreeMap<GroupId, Term>>,
}

impl TurnCheck {
    /// From now on no leader may be lost.
    pub fn nothing_will_fail(&mut self) {
        self.led = Some(BTreeMap::new());
    }

    /// After a turn.
    pub fn is_short(host: u16, work: &TurnWork) -> Result<(), String> {
        if work.cost_ns() <= TURN_NS_MAX {
            return Ok(());
        }
        let ms = work.cost_ns() / 1_000_000;
        let (kind, units) =
            work.dominant().map_or(("other", 0), |(kind, units)| (kind.name(), units));
        Err(format!("a turn of n{} took {ms} ms, most of it for {units} times {kind}", host + 1))
    }

    /// `views`: of the groups of a host.
    pub fn look(&mut self, host: u16, views: &[GroupView]) -> Result<(), String> {
        let Some(led) = &mut self.led else { return Ok(()) };
        for GroupView { group, term, .. } in views.iter().filter(|view| view.is_leader) {
            let first = *led.entry(*group).or_insert(*term);
            if *term != first {
                return Err(format!(
                    "n{} leads group {group} in term {term}, after another did in term {first}, and nothing failed",
                    host + 1
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use basalt_core::base::{InstanceId, LogIndex};
    use basalt_core::runtime::{WorkKind, WorkMeter};

    use super::*;
    use crate::node::Votes;

    #[test]
    fn a_long_turn_is_told_by_what_took_longest() {
        let meter = WorkMeter::default();
        meter.add(WorkKind::Scan, 10);
        assert_eq!(TurnCheck::is_short(0, &meter.take()), Ok(()));
        meter.add(WorkKind::Scan, 10);
        meter.add(WorkKind::Apply, 100_000);
        let told = TurnCheck::is_short(0, &meter.take()).unwrap_err();
        assert!(told.ends_with("60 ms, most of it for 100000 times apply"), "{told}");
    }

    #[test]
    fn a_leader_may_be_lost_only_where_something_fails() {
        let leads = |term| GroupView {
            group: GroupId(1),
            member: InstanceId(1),
            term: Term(term),
            is_leader: true,
            last: LogIndex(1),
            commit: LogIndex(1),
            applied: LogIndex(1),
            lease_until: None,
            vote: None,
            votes: Votes::default(),
        };
        let mut check = TurnCheck::default();
        assert_eq!([1, 2].map(|term| check.look(0, &[leads(term)])), [Ok(()), Ok(())]);
        check.nothing_will_fail();
        assert_eq!([2, 2].map(|term| check.look(0, &[leads(term)])), [Ok(()), Ok(())]);
        assert!(check.look(1, &[leads(3)]).is_err());
    }
}
