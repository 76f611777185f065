//! The loss of the end of the WAL after a graceful shutdown. The instance may have acknowledged the
//! lost entries, so it must never take part in Raft again under the same ID.

use basalt_core::SHUTDOWN_FILE;
use basalt_core::runtime::Event;
use basalt_core::storage::wal::WAL_DIR;

use super::World;
use crate::check::Check;
use crate::faults::FaultKind;

/// The alignment of the WAL's batches, in bytes.
const SECTOR: usize = 512;

impl World<'_> {
    /// Shuts the instance on `host` down, and has its WAL damaged once it has stopped.
    pub(super) fn stop_before_wal_loss(&mut self, host: u16) {
        let machine = &mut self.hosts[usize::from(host)];
        machine.held_down += 1;
        machine.earlier_shutdown = Some(machine.disk.contents(SHUTDOWN_FILE).unwrap_or_default());
        self.deliver(host, Event::Shutdown);
    }

    /// Erases the last two batches of the WAL of `host`, which has just shut down, if a fault asks
    /// for that. The last batch alone may have been unacknowledged.
    pub(super) fn lose_wal_end(&mut self, host: u16) {
        let may_lose_file = self.has_failing_disk(host);
        let machine = &mut self.hosts[usize::from(host)];
        let Some(earlier) = machine.earlier_shutdown.take() else { return };
        // A shutdown that could not be recorded counts as a crash.
        let is_recorded = machine.disk.contents(SHUTDOWN_FILE).is_some_and(|now| now != earlier);
        if may_lose_file || !is_recorded || machine.disk.unsynced().is_nonempty() {
            return;
        }
        let segments: Vec<_> = machine.disk.files_in(WAL_DIR).cloned().collect();
        let mut batches = segments.iter().rev().map(|path| {
            (path, batch_offsets(path, &machine.disk.contents(path).unwrap_or_default()))
        });
        let Some((path, offsets)) = batches.find(|(_, offsets)| !offsets.is_empty()) else {
            return;
        };
        let [.., from, _] = offsets[..] else { return };
        machine.disk.erase_from(path, from);
        machine.forbidden_member = machine.last_members.first().copied();
        self.coverage.record(FaultKind::ProcessLostWalEnd);
        self.log(format!("n{} loses {path} from byte {from}", host + 1));
    }

    /// Checks that no instance has resumed from a WAL without its end.
    pub(super) fn check_lost_wal_ends(&mut self) {
        let resumed = self
            .hosts
            .iter()
            .find(|host| host.views.iter().any(|view| Some(view.member) == host.forbidden_member));
        if let Some(name) = resumed.map(|host| host.config.name.clone()) {
            self.fail(Check::Identity, format!("{name} has resumed without the end of its WAL"));
        }
    }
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
