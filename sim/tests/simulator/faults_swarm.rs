//! Tests of [`basalt_sim::faults::swarm`].

use basalt_core::runtime::Rng;
use basalt_sim::faults::budget::FaultBudget;
use basalt_sim::faults::kind::{FaultArea, FaultKind};
use basalt_sim::faults::swarm::*;
use basalt_sim::plan::{Fault, Topology};

fn topology(nodes: usize, dcs: u8) -> Topology {
    Topology {
        nodes: (0..nodes).map(|k| k as u8 % dcs).collect(),
        replication_factor: nodes as u8,
        latency_us: vec![vec![100; usize::from(dcs)]; usize::from(dcs)],
        tiers: Vec::new(),
    }
}

#[test]
fn generated_faults_are_survivable_and_cover_every_kind() {
    use FaultArea::*;
    let allowed = survivable(&[Network, Client, Disk, Files, Clock, Process, Topology, Members]);
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..600 {
        let mut rng = Rng::from_u64(seed).fork("faults");
        let topology = topology([1, 2, 3, 4, 5][seed as usize % 5], 1 + (seed % 2) as u8 * 2);
        let topology = if topology.nodes.len() == 1 { self::topology(1, 1) } else { topology };
        let budget = FaultBudget::generate(&topology, false, &mut rng);
        let swarm = SwarmConfig { allowed: &allowed, chaos_ms: 10_000, rate_per_second: 2 };
        let faults = generate(swarm, &topology, &budget, &mut rng);
        assert!(FaultBudget::is_survivable(&topology, &faults), "seed {seed}");
        seen.extend(faults.iter().map(|fault| fault.kind));
    }
    let missing: Vec<_> = allowed.iter().filter(|kind| !seen.contains(kind)).collect();
    assert!(missing.is_empty(), "never generated: {missing:?}");
}

#[test]
fn budget_rejects_the_loss_of_a_majority() {
    let wipe = |nodes: Vec<u16>| Fault::new(FaultKind::ProcessWiped, 0, 1, &nodes);
    for (copies, lost) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
        let topology = topology(copies, 1);
        let survives = |lost| FaultBudget::is_survivable(&topology, &[wipe((0..lost).collect())]);
        assert!(survives(lost) && !survives(lost + 1), "{copies} copies");
    }
}

#[test]
fn one_instance_may_leave_where_each_is_a_replica_set_of_its_own() {
    let leaves = |nodes| Fault { for_ms: None, nodes, ..Fault::new(FaultKind::Expel, 0, 1, &[]) };
    let alone = |nodes| Topology { replication_factor: 1, ..topology(nodes, 1) };
    let survives =
        |topology: &Topology, nodes| FaultBudget::is_survivable(topology, &[leaves(nodes)]);
    assert!(survives(&alone(2), vec![1]) && !survives(&alone(3), vec![1, 2]));
    assert!(!survives(&alone(1), vec![0]) && !survives(&topology(2, 1), vec![1]));
}

#[test]
fn shutdowns_become_rolling_restarts_and_some_get_delays() {
    let allowed = [FaultKind::ProcessStop, FaultKind::NetDelay];
    let (mut stops, mut late, mut rolling) = (0, 0, 0);
    for seed in 0..50 {
        let mut rng = Rng::from_u64(seed).fork("faults");
        let topology = topology(3, 1);
        let budget = FaultBudget::generate(&topology, false, &mut rng);
        let swarm = SwarmConfig { allowed: &allowed, chaos_ms: 10_000, rate_per_second: 2 };
        let faults = generate(swarm, &topology, &budget, &mut rng);
        let alone = |node| {
            let stops = |fault: &&Fault| fault.kind == FaultKind::ProcessStop;
            faults.iter().filter(stops).any(|fault| fault.nodes == [node])
        };
        rolling += usize::from((0..3).all(alone));
        for stop in faults.iter().filter(|fault| fault.kind == FaultKind::ProcessStop) {
            let is_delayed = |fault: &&Fault| {
                fault.kind == FaultKind::NetDelay
                    && fault.at_ms == stop.at_ms
                    && stop.nodes.contains(&fault.peers[0])
            };
            stops += 1;
            late += usize::from(faults.iter().any(|fault| is_delayed(&fault)));
        }
    }
    assert!(stops > 100 && late * 3 > stops && late * 4 < stops * 3, "{late} of {stops}");
    assert!(rolling > 10, "only {rolling} seeds have a rolling restart");
}
