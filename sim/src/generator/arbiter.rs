//! The faults of the family `site-loss`: two data centers, and an arbiter in a third.

use basalt_core::runtime::Rng;

use crate::faults::FaultKind;
use crate::plan::{ClientPlan, Fault, Plan};
use crate::workload::generate_probe;

/// The number of clients that measure an outage, and their average pause between requests.
const PROBES: u16 = 4;
const PROBE_THINK_US: u64 = 20_000;
/// The time for which replication is interrupted before a site fails. It is well below the election
/// timeout, after which the leader would rely on the witness.
const LAG_MS: u64 = 40;
/// The ways in which a whole site fails at once.
const SITE_FAULTS: [FaultKind; 5] = [
    FaultKind::DcCut,
    FaultKind::DcPowerLoss,
    FaultKind::ProcessKill,
    FaultKind::ProcessPause,
    FaultKind::DiskStall,
];

/// Generates the faults of `plan`, which has no others.
pub(super) fn faults(plan: &mut Plan, rng: &mut Rng) -> Vec<Fault> {
    match rng.below(8) {
        0..3 => vec![site_outage(plan, rng)],
        3..5 => outage_with_lagging_replica(plan, rng),
        5 => crash_while_degraded(plan, rng),
        6 => {
            let nodes = vec![rng.below(plan.topology.nodes.len() as u64) as u16];
            vec![Fault { nodes, ..site_fault(plan, FaultKind::ProcessWiped, 0, 500..800) }]
        }
        _ => (0..4).map(|_| any_site_fault(plan, rng)).collect(),
    }
}

/// Generates the failure of one site until the end of the fault phase. Adds probes in the other
/// data centers, which must soon be served again.
fn site_outage(plan: &mut Plan, rng: &mut Rng) -> Fault {
    let (site, kind) = (rng.below(3) as u8, *rng.choose(&SITE_FAULTS).expect("not empty"));
    let spared = (0..2).filter(|dc| *dc != site).flat_map(|dc| plan.topology.in_dc(dc));
    let spared: Vec<u16> = spared.collect();
    for k in 0..PROBES {
        let node = spared[usize::from(k) % spared.len()];
        let probe = generate_probe(plan.clients.len() as u16, rng.below(8));
        let dc = plan.topology.nodes[usize::from(node)];
        plan.clients.push(ClientPlan {
            dc,
            think_us: PROBE_THINK_US,
            stays_on: Some(node),
            ..probe
        });
    }
    site_fault(plan, kind, site, rng.range(200, 1_000)..plan.chaos_ms + 1_000)
}

/// Generates the failure of a site whose last messages have reached only the arbiter.
fn outage_with_lagging_replica(plan: &mut Plan, rng: &mut Rng) -> Vec<Fault> {
    let outage = site_outage(plan, rng);
    let others = (0..2).flat_map(|dc| plan.topology.in_dc(dc));
    let cut = Fault {
        kind: FaultKind::NetOneWay,
        at_ms: outage.at_ms - LAG_MS,
        for_ms: Some(LAG_MS + 5),
        peers: others.filter(|node| !outage.nodes.contains(node)).collect(),
        ..outage.clone()
    };
    vec![outage, cut]
}

/// Generates the loss of one data center, and then a power failure of the other after its disks
/// have stalled. The second must be able to lead again, even if the first never returns.
fn crash_while_degraded(plan: &Plan, rng: &mut Rng) -> Vec<Fault> {
    let (first, stalled_at) = (rng.below(2) as u8, rng.range(1_000, 1_500));
    let lost = site_fault(plan, FaultKind::ProcessKill, first, 200..2_500);
    vec![
        Fault { for_ms: lost.for_ms.filter(|_| rng.below(3) == 0 || plan.has_sessions()), ..lost },
        site_fault(plan, FaultKind::DiskStall, 1 - first, stalled_at..stalled_at + 800),
        site_fault(plan, FaultKind::DiskLoseUnsynced, 1 - first, stalled_at + 100..2_500),
    ]
}

/// Generates a short fault of any site, which may overlap with that of another.
fn any_site_fault(plan: &Plan, rng: &mut Rng) -> Fault {
    let (kind, at_ms) = (*rng.choose(&SITE_FAULTS).expect("not empty"), rng.below(plan.chaos_ms));
    let fault = site_fault(plan, kind, rng.below(3) as u8, at_ms..at_ms + rng.range(50, 900));
    Fault { amount: rng.range(1, 9), ..fault }
}

fn site_fault(plan: &Plan, kind: FaultKind, site: u8, period_ms: std::ops::Range<u64>) -> Fault {
    let nodes: Vec<u16> = plan.topology.in_dc(site).collect();
    Fault::new(kind, period_ms.start, period_ms.end - period_ms.start, &nodes)
}
