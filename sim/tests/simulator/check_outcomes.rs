//! Tests of [`basalt_sim::check::outcomes`].

use basalt_core::base::{GroupId, InstanceId, TransactionId};
use basalt_core::views::outcome_view::TwoPhaseStep;
use basalt_sim::check::outcomes::*;

const ID: TransactionId = TransactionId { instance: InstanceId(1), number: 7 };
const PRIMARY: GroupId = GroupId(1);
const OTHER: GroupId = GroupId(2);

/// Returns the state after both groups have prepared and then logged `ends`.
fn after(ends: &[(GroupId, bool)]) -> Result<OutcomeCheck, String> {
    after_votes(&[], ends)
}

/// Like [`after`], if the groups in `finals` have given final votes.
fn after_votes(finals: &[GroupId], ends: &[(GroupId, bool)]) -> Result<OutcomeCheck, String> {
    let mut check = OutcomeCheck::default();
    for group in [PRIMARY, OTHER] {
        let writers = if finals.contains(&group) { vec![PRIMARY, OTHER] } else { Vec::new() };
        let step = TwoPhaseStep::Prepare { transaction: ID, primary: PRIMARY, writers };
        check.record_step(group, step)?;
    }
    for (group, is_committed) in ends.iter().copied() {
        check.record_step(group, TwoPhaseStep::End { transaction: ID, is_committed })?;
    }
    Ok(check)
}

#[test]
fn participants_follow_the_primary() {
    assert!(after(&[(PRIMARY, true), (OTHER, true)]).is_ok());
    assert!(after(&[(OTHER, false), (PRIMARY, false)]).is_ok());
    assert!(after(&[(PRIMARY, true), (OTHER, false)]).is_err());
    assert!(after(&[(OTHER, false), (PRIMARY, true)]).is_err());
    assert!(after(&[(OTHER, true)]).is_err());
}

#[test]
fn final_votes_of_all_participants_commit() {
    assert!(after_votes(&[PRIMARY, OTHER], &[(OTHER, true)]).is_ok());
    assert!(after_votes(&[PRIMARY, OTHER], &[(PRIMARY, false)]).is_err());
    assert!(after_votes(&[OTHER], &[(OTHER, true)]).is_err());
}

#[test]
fn the_client_gets_the_decision() {
    let reply = |ends, is_committed| after(ends)?.record_outcome(ID, Party::Client, is_committed);
    assert!(reply(&[(PRIMARY, true)][..], true).is_ok());
    assert!(reply(&[(PRIMARY, true)][..], false).is_err());
    assert!(reply(&[][..], true).is_err());
}

#[test]
fn a_decision_outlasts_all_doubt() {
    let step = || TwoPhaseStep::Forget { transactions: vec![ID] };
    let forget = |ends| after(ends)?.record_step(PRIMARY, step());
    assert!(forget(&[(PRIMARY, true), (OTHER, true)][..]).is_ok());
    assert!(forget(&[(PRIMARY, true)][..]).is_err());
}
