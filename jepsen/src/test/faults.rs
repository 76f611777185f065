//! The nemesis: injects and heals faults according to the schedule.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use basalt_jepsen::nemesis::{Episode, Fault};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::clients::Run;
use super::cluster::{Cluster, move_buckets as set_moving};
use super::disks;

/// How long rebalancing stays enabled in each of the run's periods. The bursts are short so that
/// buckets are still migrating during later faults.
const MOVING: Duration = Duration::from_millis(150);
const MOVING_PERIODS: u32 = 30;

/// Injects and heals each fault at its scheduled time, and returns once `length` has elapsed. If a
/// fault cannot be injected, the reason is appended to its episode's description.
pub async fn carry_out(
    episodes: &mut [Episode],
    cluster: &mut Cluster,
    run: &Run,
    length: Duration,
) {
    let at = |moment: Duration| Instant::now() + moment.saturating_sub(run.now());
    for episode in episodes {
        sleep_until(at(episode.begins)).await;
        let lasts = (episode.ends - episode.begins).as_secs_f64();
        eprintln!("{:7.1} s  {} for {lasts:.1} s", run.now().as_secs_f64(), episode.words);
        let ends = at(episode.ends);
        if let Err(why) = begin(&episode.fault, cluster, ends).await {
            eprintln!("           skipped: {why}");
            episode.words += &format!(" (skipped: {why})");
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
async fn begin(fault: &Fault, cluster: &mut Cluster, ends: Instant) -> Result<(), String> {
    match fault {
        Fault::Kill(nodes) => nodes.iter().for_each(|&node| cluster.nodes[node].kill()),
        Fault::Pause(nodes) => nodes.iter().for_each(|&node| cluster.nodes[node].pause()),
        Fault::Cut(links) => cluster.network.cut(links),
        Fault::FillDisk(node) => {
            // A running node's WAL has enough space for a while, so restart the node to make it
            // need more.
            let node = &mut cluster.nodes[*node];
            node.kill();
            disks::fill(node).await;
            node.start()?;
            node.may_end();
        }
        Fault::Expel(node) => {
            wait_whole(cluster, ends).await?;
            cluster.expel(*node).await?;
        }
        Fault::LoseData(node) => {
            wait_whole(cluster, ends).await?;
            cluster.nodes[*node].lose_data();
        }
    }
    Ok(())
}

/// Waits until every node is online, because otherwise removing a node could destroy the last
/// replica. Fails at `until`.
async fn wait_whole(cluster: &Cluster, until: Instant) -> Result<(), String> {
    let whole = timeout_at(until, cluster.wait_whole()).await;
    whole.map_err(|_| "not all nodes are online".to_owned())
}

/// Repeatedly enables rebalancing for a short burst, and never returns. `node_dirs` are the node
/// directories, which contain the admin sockets.
pub async fn move_buckets(superusers: Vec<PathBuf>, length: Duration) -> Infallible {
    for folder in superusers.iter().cycle() {
        for moves in [true, false] {
            // Ignore errors from a node that is down, since the next period uses another node.
            let _ = set_moving(folder, moves).await;
            sleep(MOVING).await;
        }
        sleep(length / MOVING_PERIODS).await;
    }
    std::future::pending().await
}
