//! Measures simulated events per second on one CPU core, with madsim as a baseline.
//!
//! The two simulators alternate within one run, so that both see the same machine load. An event is
//! anything that crosses the boundary between a node and the simulator: a timer set or fired, or a
//! message sent or received. `basalt-sim` runs the whole database with all checks enabled, on plans
//! with network faults. The madsim nodes only count and discard the messages that they receive.
//!
//! ```text
//! cargo bench -p basalt-sim
//! ```

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use basalt_sim::feature::Feature;
use basalt_sim::generator::generate;
use basalt_sim::plan::Recipe;
use basalt_sim::run::run;
use madsim::net::Endpoint;
use madsim::runtime::Runtime;

/// The allocator of the `basalt-sim` binary, used here for both simulators.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUNDS: u64 = 5;
/// The number of plans that `basalt-sim` runs per round.
const PLANS_PER_ROUND: u64 = 40;
/// The simulated time that madsim covers per round.
const SIMULATED_PER_ROUND: Duration = Duration::from_secs(600);
const NODES: u8 = 3;
/// The interval at which each madsim node sends a message to every other node.
const PERIOD: Duration = Duration::from_millis(10);

fn main() {
    let (mut ours, mut theirs, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    println!("events per second on one core     basalt-sim    empty madsim     ratio");
    for round in 0..ROUNDS {
        let own = events_per_second(|| run_database(round * PLANS_PER_ROUND));
        let other = events_per_second(|| run_madsim_baseline(round));
        println!("round {round} {own:>38.0} {other:>15.0} {:>9.2}", own / other);
        ours.push(own);
        theirs.push(other);
        ratios.push(own / other);
    }
    for (name, all) in [("basalt-sim", ours), ("empty madsim", theirs), ("ratio", ratios)] {
        let [min, median, max] = min_median_max(all);
        println!("{name:<12} min {min:.2}, median {median:.2}, max {max:.2}");
    }
}

/// Returns the minimum, median and maximum of an odd number of samples.
fn min_median_max(mut all: Vec<f64>) -> [f64; 3] {
    all.sort_by(f64::total_cmp);
    [all[0], all[all.len() / 2], all[all.len() - 1]]
}

fn events_per_second(events: impl FnOnce() -> u64) -> f64 {
    let started = Instant::now();
    let events = events();
    events as f64 / started.elapsed().as_secs_f64()
}

/// Runs `PLANS_PER_ROUND` consecutive seeds, starting at `first`, and returns the total event
/// count.
fn run_database(first: u64) -> u64 {
    let net = Recipe::only(&[Feature::Mixed, Feature::Replicated, Feature::Network]);
    let events = (first..first + PLANS_PER_ROUND).map(|seed| {
        let verdict = run(&generate(&net, seed).expect("the recipe is consistent"));
        assert!(verdict.failure.is_none(), "seed {seed}: {:?}", verdict.failure);
        verdict.events
    });
    events.sum()
}

fn run_madsim_baseline(seed: u64) -> u64 {
    let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
    let events = Arc::new(AtomicU64::new(0));
    let addresses = (1..=NODES).map(|node| SocketAddr::from(([10, 0, 0, node], 1)));
    let addresses: Vec<SocketAddr> = addresses.collect();
    for own in &addresses {
        let others = addresses.iter().copied().filter(|other| other != own).collect();
        let node = runtime.create_node().ip(own.ip()).build();
        node.spawn(exchange_messages(*own, others, events.clone()));
    }
    // madsim allows sleeping only inside its runtime.
    runtime.block_on(async {
        madsim::time::sleep(SIMULATED_PER_ROUND).await;
    });
    events.load(Ordering::Relaxed)
}

async fn exchange_messages(own: SocketAddr, others: Vec<SocketAddr>, events: Arc<AtomicU64>) {
    let endpoint = Arc::new(Endpoint::bind(own).await.expect("the address is free"));
    let (receiver, received) = (endpoint.clone(), events.clone());
    madsim::task::spawn(async move {
        let mut message = [0; 64];
        while receiver.recv_from(0, &mut message).await.is_ok() {
            received.fetch_add(1, Ordering::Relaxed);
        }
    });
    loop {
        madsim::time::sleep(PERIOD).await;
        events.fetch_add(2, Ordering::Relaxed);
        for other in &others {
            // The send fails if the peer is not listening yet, and is then not counted.
            let sent = endpoint.send_to(*other, 0, &[7; 48]).await;
            events.fetch_add(u64::from(sent.is_ok()), Ordering::Relaxed);
        }
    }
}
