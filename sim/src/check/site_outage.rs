//! Measures how long the failure of a whole site interrupts the clients of the other sites.

use super::{Check, Failure};
use crate::feature::Feature;
use crate::plan::Plan;
use crate::workload::{History, Outcome};

/// The longest outage that the loss of a site may cause.
const OUTAGE_NS_MAX: u64 = 1_000_000_000;

/// Returns the longest time from a probe's request to its next success, in nanoseconds, or `None`
/// if `plan` loses no site or then refuses writes. `probes` are the IDs of the probes. Only the
/// fault phase counts, which began at `chaos_start_ns`.
pub fn measure(plan: &Plan, history: &History, probes: &[u16], chaos_start_ns: u64) -> Option<u64> {
    plan.features.get(&Feature::SiteLoss).filter(|_| !plan.has(Feature::RedundantWrites))?;
    let end_ns = chaos_start_ns + plan.chaos_ms * 1_000_000;
    let longest_wait = |client: u16| {
        let (mut waiting_since, mut longest) = (None, 0);
        for entry in history.entries.iter().filter(|e| e.client == client && e.time_ns < end_ns) {
            let since = *waiting_since.get_or_insert(entry.time_ns);
            if matches!(entry.outcome, Outcome::Ok(_)) {
                (waiting_since, longest) = (None, longest.max(entry.time_ns - since));
            }
        }
        longest.max(waiting_since.map_or(0, |since| end_ns - since))
    };
    probes.iter().copied().map(longest_wait).max()
}

/// Returns a failure if an outage of `outage_ns` is too long.
pub fn check(outage_ns: u64) -> Option<Failure> {
    let message = format!("the loss of one site caused an outage of {} ms", outage_ns / 1_000_000);
    (outage_ns > OUTAGE_NS_MAX).then(|| Failure::new(Check::ResponseTime, message))
}
