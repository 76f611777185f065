//! The nemesis: injects and heals faults according to the schedule.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use basalt_jepsen::nemesis::{Episode, Fault};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::clients::Run;
use super::cluster::{Cluster, set_rebalancing as set_moving};
use super::disks;

/// How long bucket rebalancing stays enabled each time that the test turns it on. The bursts are
/// short so that buckets are still migrating during later faults.
const REBALANCE_BURST: Duration = Duration::from_millis(150);
const REBALANCE_PERIODS: u32 = 30;

/// The text that precedes the reason in the description of a fault that was not injected.
const SKIPPED: &str = " (skipped: ";

/// Returns a failure if faults were scheduled in `episodes`, but none could be injected.
pub fn check_injected(episodes: &[Episode]) -> Result<(), String> {
    let is_skipped = |episode: &Episode| episode.description.contains(SKIPPED);
    if !episodes.is_empty() && episodes.iter().all(is_skipped) {
        return Err("none of the scheduled faults could be injected".to_owned());
    }
    Ok(())
}

/// Injects and heals each fault in `episodes` on `cluster` at its scheduled time, and returns once
/// the clock of `run` reaches `length`. If a fault cannot be injected, the reason is appended to
/// its episode's description.
pub async fn run_schedule(
    episodes: &mut [Episode],
    cluster: &mut Cluster,
    run: &Run,
    length: Duration,
) {
    let at = |offset: Duration| Instant::now() + offset.saturating_sub(run.now());
    for episode in episodes {
        sleep_until(at(episode.begins)).await;
        let duration_s = (episode.ends - episode.begins).as_secs_f64();
        eprintln!(
            "{:7.1} s  {} for {duration_s:.1} s",
            run.now().as_secs_f64(),
            episode.description
        );
        let ends = at(episode.ends);
        if let Err(reason) = inject(&episode.fault, cluster, ends).await {
            eprintln!("           skipped: {reason}");
            episode.description += &format!("{SKIPPED}{reason})");
        }
        sleep_until(ends).await;
        if let Err(error) = cluster.heal() {
            eprintln!("{error}");
        }
    }
    sleep_until(at(length)).await;
}

/// Injects a fault that is scheduled to be healed at `ends`. Waiting for its preconditions is
/// limited to that deadline.
pub async fn inject(fault: &Fault, cluster: &mut Cluster, ends: Instant) -> Result<(), String> {
    match fault {
        Fault::Kill(nodes) => nodes.iter().for_each(|&node| cluster.nodes[node].kill()),
        Fault::Pause(nodes) => nodes.iter().for_each(|&node| cluster.nodes[node].pause()),
        Fault::Cut(links) => cluster.network.cut(links),
        Fault::LosePackets { links, percent } => cluster.network.lose_packets(links, *percent),
        Fault::FillDisk(node) => {
            // A running node's WAL has enough space for a while, so restart the node to make it
            // need more.
            let node = &mut cluster.nodes[*node];
            node.kill();
            disks::fill(node).await;
            node.start()?;
            node.allow_exit();
        }
        Fault::Expel(node) => {
            wait_for_all_online(cluster, ends).await?;
            cluster.expel(*node).await?;
        }
        Fault::LoseData(node) => {
            wait_for_all_online(cluster, ends).await?;
            cluster.nodes[*node].lose_data();
        }
        Fault::Restart { nodes, release, is_graceful } => {
            for &node in nodes {
                cluster.nodes[node].restart_with(*release, *is_graceful).await?;
            }
        }
        Fault::Finalize => cluster.finalize_upgrade().await,
    }
    Ok(())
}

/// Waits until every node is online, because otherwise removing a node could destroy the last
/// replica. Fails at `until`.
async fn wait_for_all_online(cluster: &Cluster, until: Instant) -> Result<(), String> {
    let result = timeout_at(until, cluster.wait_for_full_membership()).await;
    result.map_err(|_| "not all nodes are online".to_owned())
}

/// Enables bucket rebalancing in short bursts, pausing for `length / REBALANCE_PERIODS` after each,
/// where `length` is the duration of the run. Starts after `delay`, and never returns. The admin
/// sockets in the node directories `node_dirs` are used in rotation.
pub async fn rebalance_in_bursts(
    node_dirs: Vec<PathBuf>,
    delay: Duration,
    length: Duration,
) -> Infallible {
    sleep(delay).await;
    for folder in node_dirs.iter().cycle() {
        for enabled in [true, false] {
            // Ignore errors from a node that is down, since the next period uses another node.
            let _ = set_moving(folder, enabled).await;
            sleep(REBALANCE_BURST).await;
        }
        sleep(length / REBALANCE_PERIODS).await;
    }
    std::future::pending().await
}
