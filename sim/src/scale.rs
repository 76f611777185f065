//! A large-cluster scenario: the cluster forms, rebalances under writes, idles and loses a data
//! center.
//!
//! The ordinary simulator models every link and checks every turn, which limits it to about ten
//! instances. This scenario runs the same instances on the [scripted host](crate::light_cluster), and
//! checks only progress and that no acknowledged write is lost. [`tpcc`] counts the cost of a
//! transaction there.

use basalt_core::base::TierBuckets;
use basalt_core::runtime::Rng;

use crate::light_cluster::{Cluster, DCS};

pub const SECOND_NS: u64 = 1_000_000_000;
/// The simulated time allowed for the cluster to form, or to rebalance.
const PHASE_NS_MAX: u64 = 900 * SECOND_NS;
/// The rows that exist before the cluster grows.
const INITIAL_ROWS: u64 = 10_000;
/// The writes after the loss of a data center, most of which go to different replica sets.
const FAILOVER_WRITES: u64 = 20;
const BUCKETS_PER_SET: u16 = 30;
/// The attempts after which a statement that keeps failing fails the run.
const ATTEMPTS_MAX: usize = 10;
const ONLINE: &str =
    "SELECT count(*) FROM _pico_instance WHERE current_state::text LIKE '%Online%'";
const WAREHOUSES_PER_SET: u64 = 4;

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
    let mut run = Run::start(instances, seed, log)?;

    // Links that were used only for the steps above are probed for another ten seconds.
    run.cluster.run_for(12 * SECOND_NS)?;
    let idle_bytes_per_second = run.cluster.measure_traffic(2 * SECOND_NS)?;
    run.log(format!("an idle non-voter sends and receives {idle_bytes_per_second} bytes/s"));

    let crashed_ns = run.cluster.world.now;
    run.cluster.crash_data_center(0);
    (0..FAILOVER_WRITES).try_for_each(|_| run.write())?;
    let failover_ns = run.cluster.world.now - crashed_ns;
    run.log(format!("dc1 is lost; {FAILOVER_WRITES} writes took {} ms", failover_ns / 1_000_000));
    run.write_until(ONLINE, (instances - instances.div_ceil(DCS)).into())?;
    run.check_rows()?;
    Ok(Report { idle_bytes_per_second, failover_ns })
}

/// The average cost of a transaction.
#[derive(Clone, Copy, Debug)]
pub struct TransactionCost {
    pub rpc_messages: f64,
    pub replication_messages: f64,
    pub log_entries: f64,
}

/// Runs `transactions` of TPC-C's mix through one instance, on `sets` replica sets of three
/// instances and four warehouses each. The procedures have no route, so each of their statements is
/// forwarded. A seed gives the same mix at every size.
///
/// # Errors
/// As [`run`].
pub fn tpcc(sets: u16, transactions: u32, seed: u64) -> Result<TransactionCost, String> {
    let mut run = Run::start(sets * DCS, seed, &drop)?;
    let warehouses = u64::from(sets) * WAREHOUSES_PER_SET;
    run.value(&include_str!("scale_tpcc.sql").replace(":warehouses", &warehouses.to_string()))?;
    // Leaders are balanced meanwhile, and the first write to each learns its log position.
    run.cluster.run_for(5 * SECOND_NS)?;
    (1..=warehouses)
        .try_for_each(|w| run.value(&format!("CALL payment({w}, 1, {w})")).map(drop))?;
    let counts = |cluster: &Cluster| {
        [cluster.world.rpc_messages, cluster.world.replication_messages, cluster.log_entries()]
    };
    let (before, mut rng) = (counts(&run.cluster), Rng::from_u64(seed));
    for _ in 0..transactions {
        run.value(&draw_tpcc(warehouses, &mut rng))?;
    }
    let after = counts(&run.cluster);
    let [rpc_messages, replication_messages, log_entries] =
        [0, 1, 2].map(|at| (after[at] - before[at]) as f64 / f64::from(transactions));
    Ok(TransactionCost { rpc_messages, replication_messages, log_entries })
}

/// Returns a transaction. Another warehouse supplies 1% of the order lines, and has the customer of
/// 15% of the payments (TPC-C, clauses 2.4.1.5 and 2.5.1.2).
fn draw_tpcc(warehouses: u64, rng: &mut Rng) -> String {
    let (home, district) = (rng.next_u64() % warehouses, 1 + rng.below(10));
    let warehouse = |rng: &mut Rng, remote_percent: u64| {
        let offset = 1 + rng.next_u64() % (warehouses - 1);
        1 + (home + offset * u64::from(rng.below(100) < remote_percent)) % warehouses
    };
    let place = format!("{}, {district}", home + 1);
    match rng.below(100) {
        0..45 => {
            let lines = 5 + rng.below(11);
            let suppliers: Vec<u64> = (0..lines).map(|_| warehouse(rng, 1)).collect();
            format!("CALL new_order({place}, ARRAY{suppliers:?})")
        }
        45..88 => format!("CALL payment({place}, {})", warehouse(rng, 15)),
        88..92 => format!("CALL order_status({place})"),
        92..96 => format!("CALL delivery({place})"),
        _ => format!("CALL stock_level({place})"),
    }
}

struct Run<'a> {
    cluster: Cluster,
    /// The number of acknowledged rows, whose keys count from 1.
    rows: u64,
    log: &'a dyn Fn(String),
}

impl<'a> Run<'a> {
    /// Forms a cluster of `instances` instances, and balances its buckets under writes.
    fn start(instances: u16, seed: u64, log: &'a dyn Fn(String)) -> Result<Run<'a>, String> {
        let sets = instances / DCS;
        let buckets = sets.saturating_mul(BUCKETS_PER_SET).clamp(3_000, TierBuckets::COUNT_MAX);
        let mut run =
            Run { cluster: Cluster::new(seed, buckets, DCS as u8), rows: INITIAL_ROWS, log };
        run.cluster.grow_to(DCS);
        run.cluster.run_for(3 * SECOND_NS)?;
        run.cluster.connect(1)?;
        run.value("CREATE TABLE t (k bigint PRIMARY KEY)")?;
        run.value(&format!("INSERT INTO t SELECT generate_series(1, {INITIAL_ROWS})"))?;

        run.cluster.grow_to(instances);
        run.write_until(ONLINE, instances.into())?;
        run.log(format!("{instances} instances are online"));
        let balanced = format!(
            "SELECT count(*) FROM (SELECT 1 FROM _pico_bucket GROUP BY current_replicaset_name \
         HAVING sum(bucket_id_end - bucket_id_start + 1) >= {}) AS sets",
            buckets / sets
        );
        run.write_until(&balanced, sets.into())?;
        run.log(format!("{buckets} buckets are balanced over {sets} replica sets"));
        run.check_rows().map(|()| run)
    }

    fn log(&self, line: String) {
        (self.log)(format!("{:>7.1} s  {line}", self.cluster.world.now as f64 / SECOND_NS as f64));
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
        let deadline_ns = self.cluster.world.now + PHASE_NS_MAX;
        loop {
            match self.value(sql)? {
                actual if actual == expected => return Ok(()),
                actual if self.cluster.world.now > deadline_ns => {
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
