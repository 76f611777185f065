//! The plan that runs a [`Scenario`].

use basalt_core::runtime::Rng;

use super::add_workloads;
use crate::plan::scenario::{DEADLINE_MS, IN_DOUBT_MS, LEADER_WAIT_MS, Scenario, WORKLOAD_MS};
use crate::plan::{FORMAT, Limit, LimitOverrides, Plan};

impl Scenario {
    /// Returns the plan that runs the scenario without further deviations. `seed` selects the
    /// jitter of latencies and timers.
    pub fn plan(&self, seed: u64) -> Plan {
        let mut limits = LimitOverrides::from([
            (Limit::JoinRetryMs, 50),
            (Limit::ReportMs, 100),
            (Limit::WalSegmentBytes, 256 << 10),
            (Limit::Buckets, 4 * u64::from(self.replica_sets)),
            (Limit::LeaderWaitMs, LEADER_WAIT_MS),
            (Limit::InDoubtMs, IN_DOUBT_MS),
        ]);
        limits.extend(&self.limits);
        let mut plan = Plan {
            format: FORMAT,
            seed,
            features: self.features.clone(),
            chaos_ms: WORKLOAD_MS,
            heal_ms: DEADLINE_MS,
            topology: self.topology(),
            limits,
            faults: self.faults.clone(),
            scenario: Some(self.clone()),
            ..Plan::default()
        };
        add_workloads(&mut plan, &Rng::from_u64(seed));
        plan
    }
}
