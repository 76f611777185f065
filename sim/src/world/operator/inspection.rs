//! The last phase of a run with `verify`, which checks that damage is reported, and only then.
//!
//! The idle cluster must pass `basalt verify`. The operator then flips one bit in a file that a
//! replica needs, and the next verification must name that file. A damaged WAL, which an instance
//! cannot replace by itself, must also raise an alert.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_core::base::SqlResult;
use basalt_core::message::Body;
use basalt_core::runtime::{Rng, sometimes};
use basalt_core::storage::snapshot::file::SNAPSHOT_DIR;
use basalt_core::storage::wal::WAL_DIR;

use super::wal_damage::{SECTOR, last_batches};
use crate::check::Check;
use crate::feature::Feature;
use crate::workload::RESPONSE_NS_MAX;
use crate::world::World;
use crate::world::host::Host;
use crate::world::phases::Phase;

/// The request ID of these commands, which no other command has.
pub(super) const REQUEST: u64 = 3;
/// The time that all steps may take. A verification makes round trips for each table and index.
const INSPECTION_NS_MAX: u64 = 12 * RESPONSE_NS_MAX;

/// The report that the operator waits for.
#[derive(Clone, Debug, Default)]
pub(super) enum Inspection {
    #[default]
    NoDamage,
    DamagedFile {
        host: u16,
        path: Arc<str>,
    },
    WalAlert,
}

impl World<'_> {
    /// Starts the inspection, and returns whether the plan has one. A cluster with a lost instance
    /// or a failing disk may have findings of its own.
    pub(in crate::world) fn begin_inspection(&mut self) -> bool {
        let is_intact = |host: &Host| !host.is_damaged && !self.has_failing_disk(host.config.node);
        let is_wanted = self.plan.has(Feature::Verify)
            && self.healthy_since().is_some()
            && self.hosts.iter().all(is_intact);
        is_wanted && self.verify()
    }

    /// Asks a random replica to verify the cluster, and returns whether there is one.
    fn verify(&mut self) -> bool {
        let Some(host) = self.random_replica(&mut self.root.fork("verifier")) else { return false };
        self.command(host, |_| Some(Body::Verify { request: REQUEST }));
        true
    }

    /// Returns a running instance that stores rows.
    fn random_replica(&self, rng: &mut Rng) -> Option<u16> {
        let stores_rows = |host: &&Host| {
            let owned = host.process.as_ref().and_then(|of| of.node.instance.owned_buckets());
            host.is_healthy()
                && owned.is_some_and(|(.., buckets)| !buckets.is_empty())
                && host.views.iter().all(|view| !view.member.is_witness())
        };
        let replicas = self.hosts.iter().filter(stores_rows).map(|host| host.config.node);
        rng.choose(&replicas.collect::<Vec<_>>()).copied()
    }

    /// Ends the inspection that began at `since_ns` if its alert has appeared, or it is overdue.
    pub(super) fn watch_inspection(&mut self, since_ns: u64) {
        let has_alert = || self.ring_alerts().iter().any(|alert| alert.contains("damaged WAL"));
        if matches!(self.operator.inspection, Inspection::WalAlert) && has_alert() {
            sometimes!("operator: a damaged WAL is reported");
            self.phase = Phase::Over;
        } else if self.now_ns > since_ns + INSPECTION_NS_MAX {
            self.fail(Check::Reports, format!("no report of {:?}", self.operator.inspection));
        }
    }

    /// Checks the `outcome` of a verification, and takes the next step.
    pub(super) fn check_inspection(&mut self, outcome: &SqlResult<String>) {
        let report = outcome.as_ref().unwrap_or_else(|error| &error.message);
        let Inspection::DamagedFile { host, path } = self.operator.inspection.clone() else {
            if outcome.is_err() {
                self.fail(Check::Reports, format!("in an intact and idle cluster, {report}"));
            } else if self.damage_needed_file().is_none() || !self.verify() {
                self.phase = Phase::Over;
            }
            return;
        };
        if !report.contains(&*path) {
            // A compaction or a new snapshot could have replaced the file before it was read.
            if needed_files(&self.hosts[usize::from(host)]).concat().contains(&path) {
                let message = format!("{path} of n{} is damaged, but: {report}", host + 1);
                self.fail(Check::Reports, message);
            }
        } else if path.starts_with(SNAPSHOT_DIR) {
            sometimes!("operator: a damaged snapshot is reported");
        } else if !path.starts_with(WAL_DIR) {
            sometimes!("operator: a damaged cold file is reported");
        } else if self.upgrade.is_none() {
            // The reports of the old format have no field for this alert.
            self.operator.inspection = Inspection::WalAlert;
            return;
        }
        self.phase = Phase::Over;
    }

    /// Flips a bit in a random file that a replica needs. Returns `None` if there is no such file.
    fn damage_needed_file(&mut self) -> Option<()> {
        let mut rng = self.root.fork("damage");
        let host = self.random_replica(&mut rng)?;
        let machine = &mut self.hosts[usize::from(host)];
        let kinds: Vec<_> = needed_files(machine).into_iter().filter(|of| !of.is_empty()).collect();
        let paths = rng.choose(&kinds)?;
        let path = rng.choose(paths)?.clone();
        let contents = machine.disk.contents(&path)?;
        // The end of a segment, and the zeros that pad its batches, have no checksum.
        let (start, length) = match last_batches(&machine.disk).filter(|(last, _)| *last == path) {
            Some((_, offsets)) => (*rng.choose(&offsets)? as usize, SECTOR),
            None => (0, contents.len()),
        };
        let used = (start..contents.len().min(start + length)).filter(|at| contents[*at] != 0);
        let offset = *rng.choose(&used.collect::<Vec<_>>())? as u64;
        machine.disk.flip_bit(&path, offset, rng.below(8) as u8);
        self.monitor.expect_faults(true);
        self.log(format!("n{} has a flipped bit in {path} at {offset}", host + 1));
        self.operator.inspection = Inspection::DamagedFile { host, path };
        Some(())
    }
}

/// Returns the files without which the instance on `host` could not restart or read its rows: those
/// of its cold tables, its newest snapshots, and the last WAL segment if they do not cover it.
fn needed_files(host: &Host) -> [Vec<Arc<str>>; 3] {
    let Some(process) = &host.process else { return Default::default() };
    let (mut snapshots, mut needs_wal) = (Vec::new(), false);
    for view in &host.views {
        let directory = format!("{SNAPSHOT_DIR}/{:016x}", view.group.0);
        let index_of = |path: &str| u64::from_str_radix(path.rsplit('/').next()?, 16).ok();
        let files = host.disk.files_in(&directory);
        let by_index: BTreeMap<_, _> = files.filter_map(|of| Some((index_of(of)?, of))).collect();
        let newest = by_index.last_key_value();
        needs_wal |= newest.is_none_or(|(index, _)| *index < view.applied.0);
        snapshots.extend(newest.map(|(_, path)| Arc::clone(path)));
    }
    let segment = last_batches(&host.disk).filter(|_| needs_wal).map(|(path, _)| path);
    [
        process.node.instance.essential_cold_files().into_iter().collect(),
        snapshots,
        Vec::from_iter(segment),
    ]
}
