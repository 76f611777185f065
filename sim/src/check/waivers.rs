//! Waivers: the checks that are skipped when a plan contains undetectable faults.
//!
//! An undetectable fault (`Damage::BeyondBudget`) breaks a hardware guarantee in a way that no
//! instance can notice. The checks that such a fault can violate are waived, and all others still
//! run. In particular, an instance may stop after such a fault, but it must never panic.
//!
//! | fault | possible consequence |
//! |---|---|
//! | `disk.lying-fsync`, `disk.stale-read`, `process.old-image` | A member forgets a vote or acknowledged entries. This allows two leaders in a term or the loss of a committed entry, and breaks every guarantee that depends on Raft. |
//! | `clock.mono-jump` | A follower times out while the leader's lease is still valid. This allows overlapping leases and stale reads. |
//! | `disk.misdirected-write` | None. Checksums detect it, so at worst an instance stops or discards its data and rejoins. |

use std::collections::BTreeSet;

use super::Check;
use crate::faults::FaultKind;
use crate::plan::Plan;

/// The set of checks that are waived for a plan.
#[derive(Clone, Debug, Default)]
pub struct Waivers {
    checks: BTreeSet<Check>,
}

/// The checks that can fail when a member forgets durable state. Assertions, resource bounds and
/// determinism are never waived.
const AMNESIA: &[Check] = &[
    Check::Raft,
    Check::Leases,
    Check::Ownership,
    Check::Replicas,
    Check::Linearizability,
    Check::Serializability,
    Check::Invariants,
    Check::Sql,
    Check::Acks,
    Check::Liveness,
];
const STALE_READS: &[Check] =
    &[Check::Leases, Check::Linearizability, Check::Serializability, Check::Sql, Check::Acks];

impl Waivers {
    /// Returns the waivers implied by the faults in `plan`.
    pub fn for_plan(plan: &Plan) -> Waivers {
        let kinds: BTreeSet<FaultKind> = plan.faults.iter().map(|fault| fault.kind).collect();
        let checks = kinds.iter().flat_map(|kind| may_break(*kind)).copied().collect();
        Waivers { checks }
    }

    /// Returns whether `check` is waived.
    pub fn covers(&self, check: Check) -> bool {
        self.checks.contains(&check)
    }
}

fn may_break(kind: FaultKind) -> &'static [Check] {
    match kind {
        FaultKind::DiskLyingSync | FaultKind::DiskStaleRead | FaultKind::ProcessOldImage => AMNESIA,
        FaultKind::MonoJump => STALE_READS,
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::Damage;
    use crate::run::subject;
    use crate::scenario::{Scenario, plan};

    #[test]
    fn only_undetectable_faults_waive_checks_and_never_crashes() {
        for kind in FaultKind::ALL {
            let broken = may_break(*kind);
            assert!(broken.is_empty() || kind.damage() == Damage::BeyondBudget, "{kind:?}");
            assert!(!broken.contains(&Check::Crash), "{kind:?}");
            assert!(!broken.contains(&Check::Resources), "{kind:?}");
        }
    }

    #[test]
    fn waivers_follow_the_faults_in_the_plan() {
        let scenario = Scenario::by_name("beyond-budget").expect("a scenario");
        let mut plan = plan(scenario, 1, subject("basalt").expect("the database"));
        for (kind, checks) in [
            (FaultKind::MonoJump, STALE_READS),
            (FaultKind::ProcessOldImage, AMNESIA),
            (FaultKind::DiskMisdirected, &[]),
            (FaultKind::ProcessWiped, &[]),
        ] {
            plan.faults.truncate(1);
            plan.faults[0].kind = kind;
            let waivers = Waivers::for_plan(&plan);
            for (check, _) in Check::ALL {
                assert_eq!(waivers.covers(*check), checks.contains(check), "{kind:?} {check:?}");
            }
        }
    }
}
