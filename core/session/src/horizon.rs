//! The horizon, which spares a transaction the validation of reads of rows that have not changed
//! recently.
//!
//! The results that a transaction receives from several replica sets must have been current at one
//! instant. Validation proves that, at the cost of a round trip after each statement. It is
//! unnecessary if the statement has read only rows that are older than that instant:
//!
//! ```text
//!   set B   x is written … commit 70 is reported                 read x: unchanged since 70
//!   set A                                          read y
//!           ───────────────────────────────────┬───┬──────────────────────────────────► time
//!                             horizon: B at 70 ┘   └ y was current, and so was x
//! ```
//!
//! Each instance remembers the last commit that each leader has reported to it. A transaction
//! copies these positions as its *horizon* when it begins, and before it validates all its
//! participants. The horizon therefore predates the instant at which the earlier reads were
//! current. A version that is within the horizon and is still the newest was current then too. No
//! clocks are compared.
//!
//! The horizon must contain only commits. Followers omit a write that is merely proposed, so
//! another transaction could see a later write of a different replica set without it.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{GroupId, Term, Timestamp, Wire, wire_struct};

/// A point in the history of a replica set's leader. Two positions are comparable only if their
/// `term` and `layout` are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderPosition {
    pub term: Term,
    /// The number of bucket moves and schema changes that the leader has applied. They change rows
    /// without leaving a new version.
    pub layout: u64,
    /// The timestamp of the newest committed write.
    pub committed: Timestamp,
}

/// A leader's report on the age of the rows that one request has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadReport {
    /// The leader's position after the request.
    pub position: LeaderPosition,
    /// A timestamp since which the result has not changed, or `None` if none is known.
    pub unchanged_since: Option<Timestamp>,
}

impl Wire for LeaderPosition {
    fn write(&self, w: &mut Writer) {
        (self.term.0, (self.layout, self.committed)).write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<LeaderPosition> {
        let (term, (layout, committed)) = Wire::read(r)?;
        Ok(LeaderPosition { term: Term(term), layout, committed })
    }
}

wire_struct!(ReadReport { position, unchanged_since });

/// The positions that the leaders had reached at some instant. Copies share their memory.
#[derive(Clone, Debug, Default)]
pub struct Horizon {
    /// The position of this instance, if it is a leader. It changes too often to be in `others`.
    own: Option<(GroupId, LeaderPosition)>,
    others: Option<Rc<BTreeMap<GroupId, LeaderPosition>>>,
}

impl Horizon {
    /// Records a `position` that the leader of `group` has reported.
    pub fn record(&mut self, group: GroupId, position: LeaderPosition) {
        let others = self.others.get_or_insert_default();
        if others.get(&group) != Some(&position) {
            Rc::make_mut(others).insert(group, position);
        }
    }

    /// Returns a copy that also has the `own` position of this instance.
    pub fn with_own(&self, own: Option<(GroupId, LeaderPosition)>) -> Horizon {
        Horizon { own, others: self.others.clone() }
    }

    /// Returns whether the result that `report` describes has been the same on `group` ever since
    /// this horizon.
    pub fn covers(&self, group: GroupId, report: &ReadReport) -> bool {
        let own = self.own.as_ref().filter(|(led, _)| *led == group).map(|(_, position)| position);
        let known = own.or_else(|| self.others.as_ref()?.get(&group));
        known.zip(report.unchanged_since).is_some_and(|(known, since)| {
            (known.term, known.layout) == (report.position.term, report.position.layout)
                && since <= known.committed
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_older_rows_of_the_same_leader_and_layout_are_covered() {
        let known = LeaderPosition { term: Term(3), layout: 5, committed: Timestamp(70) };
        let mut latest = Horizon::default();
        latest.record(GroupId(1), known);
        let horizon = latest.with_own(None);
        let position = LeaderPosition { committed: Timestamp(90), ..known };
        latest.record(GroupId(1), position);
        let covers = |group, position, since: Option<u64>| {
            let report = ReadReport { position, unchanged_since: since.map(Timestamp) };
            horizon.covers(GroupId(group), &report)
        };
        assert!(covers(1, position, Some(70)));
        assert!(!covers(1, position, Some(71)));
        assert!(!covers(1, position, None));
        assert!(!covers(2, position, Some(0)));
        assert!(!covers(1, LeaderPosition { term: Term(4), ..position }, Some(0)));
        assert!(!covers(1, LeaderPosition { layout: 6, ..position }, Some(0)));
    }
}
