//! A large-cluster scenario: the cluster forms, rebalances under writes, idles and loses a data
//! center.
//!
//! The ordinary simulator models every link and checks every turn, which limits it to about ten
//! instances. This scenario runs the same instances on a [lighter host](crate::light_cluster), and checks only
//! progress and that no acknowledged write is lost.

use basalt_core::base::TierBuckets;

use crate::light_cluster::{Cluster, DCS};

const SECOND_NS: u64 = 1_000_000_000;
/// The simulated time allowed for the cluster to form, or to rebalance.
const PHASE_NS_MAX: u64 = 900 * SECOND_NS;
/// The rows that exist before the cluster grows.
const INITIAL_ROWS: u64 = 10_000;
/// The writes after the loss of a data center, most of which go to different replica sets.
const FAILOVER_WRITES: u64 = 20;
const BUCKETS_PER_SET: u16 = 30;
/// The attempts after which a statement that keeps failing fails the run.
const ATTEMPTS_MAX: usize = 10;

/// The measurements of a run.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    /// The bytes per second that an idle instance, other than a voter of the ring, sends and
    /// receives.
    pub idle_bytes_per_second: u64,
    /// The time from the loss of a data center until [`FAILOVER_WRITES`] writes had succeeded.
    pub failover_ns: u64,
}

/// Runs the scenario with `instances` instances, and passes a line to `log` after each phase.
///
/// # Errors
/// A description of the phase that did not finish, or of the wrong result.
pub fn run(instances: u16, seed: u64, log: &dyn Fn(String)) -> Result<Report, String> {
    let sets = instances / DCS;
    let buckets = sets.saturating_mul(BUCKETS_PER_SET).clamp(3_000, TierBuckets::COUNT_MAX);
    let mut run = Run { cluster: Cluster::new(seed, buckets, DCS as u8), rows: INITIAL_ROWS, log };
    run.cluster.grow_to(DCS);
    run.cluster.run_for(3 * SECOND_NS)?;
    run.cluster.connect(1)?;
    run.value("CREATE TABLE t (k bigint PRIMARY KEY)")?;
    run.value(&format!("INSERT INTO t SELECT generate_series(1, {INITIAL_ROWS})"))?;

    run.cluster.grow_to(instances);
    let online = "SELECT count(*) FROM _pico_instance WHERE current_state::text LIKE '%Online%'";
    run.write_until(online, instances.into())?;
    run.log(format!("{instances} instances are online"));
    let balanced = format!(
        "SELECT count(*) FROM (SELECT 1 FROM _pico_bucket GROUP BY current_replicaset_name \
         HAVING sum(bucket_id_end - bucket_id_start + 1) >= {}) AS sets",
        buckets / sets
    );
    run.write_until(&balanced, sets.into())?;
    run.log(format!("{buckets} buckets are balanced over {sets} replica sets"));
    run.check_rows()?;

    // Links that were used only for the steps above are probed for another ten seconds.
    run.cluster.run_for(12 * SECOND_NS)?;
    let idle_bytes_per_second = run.cluster.measure_traffic(2 * SECOND_NS)?;
    run.log(format!("an idle non-voter sends and receives {idle_bytes_per_second} bytes/s"));

    let crashed_ns = run.cluster.now_ns;
    run.cluster.crash_data_center(0);
    (0..FAILOVER_WRITES).try_for_each(|_| run.write())?;
    let failover_ns = run.cluster.now_ns - crashed_ns;
    run.log(format!("dc1 is lost; {FAILOVER_WRITES} writes took {} ms", failover_ns / 1_000_000));
    run.write_until(online, (instances - instances.div_ceil(DCS)).into())?;
    run.check_rows()?;
    Ok(Report { idle_bytes_per_second, failover_ns })
}

struct Run<'a> {
    cluster: Cluster,
    /// The number of acknowledged rows, whose keys count from 1.
    rows: u64,
    log: &'a dyn Fn(String),
}

impl Run<'_> {
    fn log(&self, line: String) {
        (self.log)(format!("{:>7.1} s  {line}", self.cluster.now_ns as f64 / SECOND_NS as f64));
    }

    /// Runs `sql`, which must be idempotent, until it succeeds. Returns its first value, or 0.
    fn value(&mut self, sql: &str) -> Result<u64, String> {
        let mut last_error = String::new();
        for _ in 0..ATTEMPTS_MAX {
            let reply = self.cluster.query(sql)?;
            let first = reply.results.first().and_then(|result| result.rows.first()?[0].as_ref());
            match &reply.error {
                None => {
                    return Ok(first
                        .and_then(|v| str::from_utf8(v).ok()?.parse().ok())
                        .unwrap_or(0));
                }
                Some(error) => last_error = format!("{}: {sql}", error.message()),
            }
        }
        Err(last_error)
    }

    fn write(&mut self) -> Result<(), String> {
        self.rows += 1;
        self.value(&format!("INSERT INTO t VALUES ({}) ON CONFLICT DO NOTHING", self.rows))
            .map(drop)
    }

    /// Writes a few rows per second until the query `sql` returns `expected`.
    fn write_until(&mut self, sql: &str, expected: u64) -> Result<(), String> {
        let deadline_ns = self.cluster.now_ns + PHASE_NS_MAX;
        loop {
            match self.value(sql)? {
                actual if actual == expected => return Ok(()),
                actual if self.cluster.now_ns > deadline_ns => {
                    return Err(format!("still {actual} instead of {expected}: {sql}"));
                }
                _ => self.write()?,
            }
            self.cluster.run_for(SECOND_NS / 5)?;
        }
    }

    fn check_rows(&mut self) -> Result<(), String> {
        let (sum, expected) = (self.value("SELECT sum(k) FROM t")?, (1..=self.rows).sum::<u64>());
        if sum != expected {
            return Err(format!("the keys add up to {sum} instead of {expected}"));
        }
        self.log(format!("all {} acknowledged rows are present", self.rows));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_traffic_of_an_instance_does_not_grow_with_the_cluster() {
        let [small, large] = [12, 36].map(|instances| run(instances, 0, &drop).unwrap());
        let (few, many) = (small.idle_bytes_per_second, large.idle_bytes_per_second);
        assert!(few > 0 && 2 * many <= 3 * few, "{few} bytes/s at 12 instances, {many} at 36");
        assert!(large.failover_ns < 2 * SECOND_NS, "{large:?}");
    }
}
