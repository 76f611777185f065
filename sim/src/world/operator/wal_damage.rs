//! Damage to the end of the WAL after a graceful shutdown, when no write can have been in progress.
//!
//! After every shutdown, a copy of the disk gets such damage. A process on it must refuse to start,
//! or have every entry. This also covers an only replica. A fault damages the real disk of a
//! replica, which must then never take part in Raft again under the same ID.

use std::sync::Arc;

use basalt_core::SHUTDOWN_FILE;
use basalt_core::runtime::{Now, sometimes};
use basalt_core::storage::wal::WAL_DIR;

use crate::check::Check;
use crate::disk::Disk;
use crate::faults::FaultKind;
use crate::world::World;
use crate::world::shadow::ShadowOutcome;

/// The alignment of the WAL's batches, in bytes.
pub(super) const SECTOR: usize = 512;

impl World<'_> {
    /// Damages the WAL of `host`, which has just shut down, in a copy and if a fault asks for it on
    /// the real disk. `was_busy` tells whether it had entries that were not yet applied.
    pub(in crate::world) fn damage_wal_after_shutdown(&mut self, host: u16, was_busy: bool) {
        let is_planned = self.operator.wal_victim.take_if(|victim| *victim == host).is_some();
        let machine = &self.hosts[usize::from(host)];
        // A shutdown that could not be recorded counts as a crash.
        let record = machine.disk.contents(SHUTDOWN_FILE);
        let is_recorded = record.is_some() && record != machine.earlier_shutdown;
        if self.has_failing_disk(host) || !is_recorded || machine.disk.unsynced().is_nonempty() {
            return;
        }
        let Some((ref path, offsets)) = last_batches(&machine.disk) else { return };
        let mut rng = self.root.fork(&format!("wal-damage/{}", self.now_ns));
        // A busy replica may have been writing its last batch, which it then never acknowledged.
        let candidates = offsets.iter().rev().take(3).skip(was_busy.into());
        if let Some(batch) = rng.choose(&candidates.collect::<Vec<_>>()) {
            let from = **batch + rng.below(2) * rng.below(64);
            self.check_damaged_copy(host, |disk| disk.erase_from(path, from));
        }
        // The last batch alone may have been unacknowledged.
        if is_planned && let [.., from, _] = offsets[..] {
            let machine = &mut self.hosts[usize::from(host)];
            machine.disk.erase_from(path, from);
            self.operator.forbidden_member = machine.last_members.first().copied();
            self.coverage.record(FaultKind::ProcessLostWalEnd);
            self.log(format!("n{} loses {path} from byte {from}", host + 1));
        }
    }

    /// Checks that a process on a copy of the disk of `host` with `damage` does not run with a
    /// shorter log than one on an intact copy.
    fn check_damaged_copy(&mut self, host: u16, damage: impl FnOnce(&mut Disk)) {
        // A sole voter's copy could finalize an upgrade, which the format check would notice.
        if self.upgrade.is_some() {
            return;
        }
        let log_ends = |outcome| {
            let mut ends = Vec::new();
            if let ShadowOutcome::Running(node) = outcome {
                node.instance
                    .members(Now::default(), &mut |view| ends.push((view.group, view.last)));
            }
            ends
        };
        sometimes!("operator: a WAL is damaged after a shutdown");
        let damaged = log_ends(self.recover(host, damage));
        if damaged.is_empty() {
            return;
        }
        let intact = log_ends(self.recover(host, |_| {}));
        if damaged.iter().zip(&intact).any(|(end, expected)| end < expected) {
            let message =
                format!("n{} would start with the logs {damaged:?} of {intact:?}", host + 1);
            self.fail(Check::Identity, message);
        }
    }

    /// Checks that no instance has resumed from a WAL without its end.
    pub(super) fn check_lost_wal_ends(&mut self) {
        let resumed = self.hosts.iter().find(|host| {
            host.views.iter().any(|view| Some(view.member) == self.operator.forbidden_member)
        });
        if let Some(name) = resumed.map(|host| host.config.name.clone()) {
            self.fail(Check::Identity, format!("{name} has resumed without the end of its WAL"));
        }
    }
}

/// Returns the last WAL segment on `disk` that has batches, and their offsets.
pub(super) fn last_batches(disk: &Disk) -> Option<(Arc<str>, Vec<u64>)> {
    let segments: Vec<_> = disk.files_in(WAL_DIR).collect();
    segments.into_iter().rev().find_map(|path| {
        let offsets = batch_offsets(path, &disk.contents(path)?);
        (!offsets.is_empty()).then(|| (path.clone(), offsets))
    })
}

/// Returns the offsets of the batches in `contents`, the WAL segment at `path`. A recycled file
/// also has batches with an earlier segment number.
fn batch_offsets(path: &str, contents: &[u8]) -> Vec<u64> {
    let number = path.rsplit('/').next().and_then(|name| u64::from_str_radix(name, 16).ok());
    let number = number.unwrap_or(0).to_le_bytes();
    let is_batch =
        |sector: &[u8]| sector.starts_with(b"BWAL") && sector.get(8..16) == Some(&number[..]);
    let sectors = (0..).step_by(SECTOR).zip(contents.chunks(SECTOR));
    sectors.filter(|(_, sector)| is_batch(sector)).map(|(offset, _)| offset).collect()
}
