//! The cluster into which a backup is restored or a live copy is applied.

use basalt_core::runtime::Rng;
use basalt_sqlgen::program::Reply;

use crate::light_cluster::{Cluster, DCS};
use crate::workload::feed::replica::{Tables, is_tracked};
use crate::workload::feed::{parse_tables, select_tables};
use crate::workload::{SECOND_NS, wire};

const FEED_TABLES: &str =
    "SELECT relname FROM pg_class WHERE relkind = 'r' AND relnamespace = 'feed'::regnamespace";
/// The pause before a statement is repeated, and the number of attempts.
const RETRY_NS: u64 = SECOND_NS / 4;
const ATTEMPTS_MAX: usize = 80;

/// A new cluster with one client. It has its own clock, which advances only when it is used.
pub struct Target {
    pub cluster: Cluster,
    pub rng: Rng,
    instances: u16,
}

impl Target {
    /// Starts a cluster with a random topology. Its buckets are still moving to the last replica
    /// set.
    pub fn start(rng: &mut Rng) -> Result<Target, String> {
        let buckets = *rng.choose(&[7, 7, 64, 64, 3_001]).expect("there are choices");
        let (factor, sets) =
            if rng.below(4) == 0 { (DCS, rng.range(1, 2)) } else { (1, rng.range(1, 3)) };
        let mut cluster = Cluster::new(rng.next_u64(), buckets, factor as u8);
        if rng.below(2) == 0 {
            // Transactions of a few rows then spill, and their writes wait on disk for the commit.
            let limits = &mut cluster.limits;
            (limits.spill_from, limits.entry_rows, limits.cold.defer_at) = (2 << 10, 8, 0);
        }
        cluster.grow_to(factor);
        cluster.run_for(3 * SECOND_NS)?;
        let instances = factor * sets as u16;
        cluster.grow_to(instances);
        let mut target = Target { cluster, rng: Rng::from_u64(rng.next_u64()), instances };
        target.connect()?;
        Ok(target)
    }

    /// Replaces the client's connection.
    pub fn connect(&mut self) -> Result<(), String> {
        for _ in 0..ATTEMPTS_MAX {
            if self.cluster.connect(0).is_ok() {
                return Ok(());
            }
            self.cluster.run_for(RETRY_NS)?;
        }
        Err("the copy refuses connections".to_owned())
    }

    /// Makes a random instance lose power and restart, and returns it. Reconnects the client, so a
    /// request in progress has no reply.
    pub fn crash(&mut self) -> Result<u16, String> {
        let node = self.rng.below(self.instances.into()) as u16;
        self.cluster.restart(node);
        self.connect().map(|()| node)
    }

    /// Runs `sql` until it succeeds. Only the errors of an unavailable cluster are retried.
    pub fn require(&mut self, sql: &str) -> Result<Reply, String> {
        let mut attempts = 1..ATTEMPTS_MAX;
        loop {
            let reply = wire::decode(self.cluster.query(sql)?);
            match reply.sqlstate() {
                None => return Ok(reply),
                Some("40001" | "57P03" | "08007") if attempts.next().is_some() => {
                    self.cluster.run_for(RETRY_NS)?
                }
                Some(_) => return Err(format!("on the copy, {sql} fails with: {reply}")),
            }
        }
    }

    /// Returns the tables of the `feed` workload.
    pub fn feed_tables(&mut self) -> Result<Tables, String> {
        loop {
            let rows = self.require(FEED_TABLES)?.results.remove(0).rows;
            let names: Vec<_> =
                rows.iter().flatten().flatten().filter(|name| is_tracked(name)).collect();
            let tables = parse_tables(&self.require(&select_tables(&names))?);
            // A live copy can create a table between the two queries.
            if self.require(FEED_TABLES)?.results[0].rows == rows {
                return Ok(tables);
            }
        }
    }

    /// Checks the indexes of all tables, and that a read by key finds the bucket of its row.
    pub fn check_storage(&mut self) -> Result<(), String> {
        self.cluster.check_stores()?;
        // Every run has this table.
        let lookup = |row: &Vec<Option<String>>| {
            format!("select k from public.accounts where k = {}", row[0].as_deref().unwrap_or("0"))
        };
        for row in self.require("select k from public.accounts")?.results.remove(0).rows {
            if self.require(&lookup(&row))?.value().is_none() {
                return Err(format!("row {row:?} of accounts is in another bucket"));
            }
        }
        Ok(())
    }
}
