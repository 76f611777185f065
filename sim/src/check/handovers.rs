//! Checks that a migration hands over exactly the rows that its source had, and that it freezes its
//! buckets only briefly.
//!
//! The first check finds a lost write at once, even if no client would read that row again. The
//! second measures the time from the freeze until the destination or the source serves the buckets.

use std::collections::BTreeMap;

use basalt_core::Instance;
use basalt_core::base::GroupId;
use basalt_core::views::handover_view::{FinalRows, HandoverView};

use super::disturbances::Period;

/// The source's leader at a freeze, with the rows that it had and the time.
struct Freeze {
    host: u16,
    rows: FinalRows,
    since_ns: u64,
}

/// The state of the handover checks.
#[derive(Default)]
pub struct HandoverCheck {
    /// The last `ownership_version` observed on each host.
    versions: BTreeMap<u16, Option<u64>>,
    /// The freezes whose buckets are not served again yet, by source and attempt.
    freezes: BTreeMap<(GroupId, u64), Freeze>,
    /// The periods of the freezes that have ended since the caller last took them.
    pub ended: Vec<Period>,
}

impl HandoverCheck {
    /// Records the freezes that `node`, the instance on `host`, has begun or ended, and checks the
    /// rows that it has received.
    pub fn observe(&mut self, now_ns: u64, host: u16, node: &Instance) -> Result<(), String> {
        let version = node.ownership_version();
        if self.versions.insert(host, version) == Some(version) {
            return Ok(());
        }
        node.handovers().map_or(Ok(()), |view| self.record(now_ns, host, view))
    }

    pub fn record(&mut self, now_ns: u64, host: u16, view: HandoverView) -> Result<(), String> {
        self.freezes.retain(|_, freeze| {
            let is_served = (freeze.host == host || freeze.rows.destination == view.group)
                && view.served.binary_search(&freeze.rows.bucket).is_ok();
            self.ended
                .extend(is_served.then_some(Period { from_ns: freeze.since_ns, until_ns: now_ns }));
            !is_served
        });
        if let Some(rows) = view.frozen {
            let attempt = (rows.source, rows.attempt);
            self.freezes.entry(attempt).or_insert(Freeze { host, rows, since_ns: now_ns });
        }
        view.received.iter().try_for_each(|received| self.compare(received))
    }

    /// Compares the tables that have the same definition on both sides. A source that has abandoned
    /// the attempt may have changed others.
    ///
    /// Each bucket is compared separately, because a later attempt can take over some buckets of an
    /// abandoned one before the destination discards the rest.
    pub fn compare(&self, received: &FinalRows) -> Result<(), String> {
        let Some(freeze) = self.freezes.get(&(received.source, received.attempt)) else {
            return Ok(());
        };
        for (key @ (table, _), sent) in &freeze.rows.digests {
            for (bucket, digest) in received.digests.get(key).into_iter().flatten() {
                if sent.get(bucket) != Some(digest) {
                    return Err(format!(
                        "the rows of table {table} in bucket {} that group {} has received differ \
                         from the rows that group {} has frozen in attempt {}",
                        bucket.0, received.destination, received.source, received.attempt
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns whether a freeze began at or after `since_ns` and has not ended.
    pub fn has_freeze_since(&self, since_ns: u64) -> bool {
        self.freezes.values().any(|freeze| freeze.since_ns >= since_ns)
    }

    pub fn process_started(&mut self, host: u16) {
        self.versions.remove(&host);
    }
}
