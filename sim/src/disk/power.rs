//! Power failure simulation: decides which unsynced changes reached the medium.

use basalt_core::runtime::Rng;

use super::content::{FileContent, PAGE_BYTES, SECTOR_BYTES};
use super::{Change, Disk, Inode, NameChange};

/// The rule that selects which unsynced writes to a file survive a power failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteSurvival {
    /// All writes survive.
    KeepAll,
    /// The writes survive in order, up to a random point.
    Prefix,
    /// Each write survives or not independently, as if the disk had reordered them.
    Any,
}

/// The part of an interrupted write that survives a power failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TornWrite {
    Whole,
    /// A prefix of the write's sectors survives.
    Sectors,
    /// A random subset of the write's pages survives.
    Pages,
}

/// The effect of a power failure on the end of a file that grew since its last sync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TailLoss {
    AsWritten,
    /// The new length did not reach the medium, so the file is shorter.
    Truncated,
    /// The new length reached the medium but the data did not, so the file ends in zeros.
    Zeroed,
}

/// The rule that selects which unsynced directory changes survive a power failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NameSurvival {
    KeepAll,
    /// A prefix of the changes survives, as on a journaling file system.
    Prefix,
    /// Every rename is lost.
    LoseRenames,
    /// Each directory change survives or not independently.
    LoseEntries,
}

/// The effects of a power failure on a disk's unsynced changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PowerLoss {
    pub order: WriteSurvival,
    pub tear: TornWrite,
    pub tail: TailLoss,
    pub names: NameSurvival,
}

impl PowerLoss {
    /// Picks a random combination of the effects that a correct disk may exhibit.
    pub fn generate(rng: &mut Rng) -> PowerLoss {
        let orders = [WriteSurvival::KeepAll, WriteSurvival::Prefix, WriteSurvival::Any];
        let tears = [TornWrite::Whole, TornWrite::Sectors, TornWrite::Pages];
        let tails = [TailLoss::AsWritten, TailLoss::Truncated, TailLoss::Zeroed];
        let names = [
            NameSurvival::KeepAll,
            NameSurvival::Prefix,
            NameSurvival::LoseRenames,
            NameSurvival::LoseEntries,
        ];
        PowerLoss {
            order: orders[rng.below(3) as usize],
            tear: tears[rng.below(3) as usize],
            tail: tails[rng.below(3) as usize],
            names: names[rng.below(4) as usize],
        }
    }
}

impl Disk {
    /// Simulates a power failure: closes all files, and keeps only the unsynced changes that
    /// survive according to `loss`.
    pub fn power_failed(&mut self, loss: PowerLoss) {
        self.process_died();
        let changes = std::mem::take(&mut self.pending_names);
        for change in surviving_names(changes, loss.names, &mut self.rng) {
            self.durable.apply(&change);
        }
        let dirs = self.durable.dirs.clone();
        let lost =
            |path: &str| !super::parent(path).is_empty() && !dirs.contains(super::parent(path));
        self.durable.files.retain(|path, _| !lost(path));
        self.cached = self.durable.clone();
        for inode in self.inodes.values_mut() {
            lose_unsynced(inode, loss, &mut self.rng);
        }
        self.drop_unnamed_inodes();
    }
}

fn surviving_names(
    changes: Vec<(u64, NameChange)>,
    outcome: NameSurvival,
    rng: &mut Rng,
) -> Vec<NameChange> {
    let cut = rng.below(changes.len() as u64 + 1) as usize;
    let survives = |k: usize, change: &NameChange, rng: &mut Rng| match outcome {
        NameSurvival::KeepAll => true,
        NameSurvival::Prefix => k < cut,
        NameSurvival::LoseRenames => !matches!(change, NameChange::Rename { .. }),
        NameSurvival::LoseEntries => rng.below(2) == 0,
    };
    let mut retained = Vec::new();
    for (k, (_, change)) in changes.into_iter().enumerate() {
        if survives(k, &change, rng) {
            retained.push(change);
        }
    }
    retained
}

fn lose_unsynced(inode: &mut Inode, loss: PowerLoss, rng: &mut Rng) {
    let synced_len = inode.durable.len();
    let pending = std::mem::take(&mut inode.pending);
    let cut = rng.below(pending.len() as u64 + 1) as usize;
    for (k, (_, change)) in pending.iter().enumerate() {
        let outcome = match loss.order {
            WriteSurvival::KeepAll => WriteOutcome::Retained,
            WriteSurvival::Prefix if k < cut => WriteOutcome::Retained,
            WriteSurvival::Prefix if k == cut => WriteOutcome::Torn,
            WriteSurvival::Prefix => WriteOutcome::Lost,
            WriteSurvival::Any => [WriteOutcome::Retained, WriteOutcome::Torn, WriteOutcome::Lost]
                [rng.below(3) as usize],
        };
        match outcome {
            WriteOutcome::Retained => change.apply(&mut inode.durable),
            WriteOutcome::Torn => tear(change, loss.tear, &mut inode.durable, rng),
            WriteOutcome::Lost => {}
        }
    }
    let grown_len = inode.durable.len();
    if grown_len > synced_len && !pending.is_empty() {
        let from = rng.range(synced_len, grown_len);
        match loss.tail {
            TailLoss::AsWritten => {}
            TailLoss::Truncated => inode.durable.truncate(from),
            TailLoss::Zeroed => inode.durable.zero(from, grown_len),
        }
    }
    inode.cached = inode.durable.clone();
    inode.previous = FileContent::default();
}

#[derive(Clone, Copy)]
enum WriteOutcome {
    Retained,
    Torn,
    Lost,
}

fn tear(change: &Change, how: TornWrite, durable: &mut FileContent, rng: &mut Rng) {
    let Change::Write { offset, data } = change else { return };
    let unit = match how {
        TornWrite::Whole => return,
        TornWrite::Sectors => SECTOR_BYTES,
        TornWrite::Pages => PAGE_BYTES,
    };
    // Sectors and pages are aligned to file offsets, not to the start of the write.
    let mut pieces = Vec::new();
    let mut at = 0;
    while at < data.len() {
        let left_in_unit = (unit - (offset + at as u64) % unit) as usize;
        let end = data.len().min(at + left_in_unit);
        pieces.push((at, end));
        at = end;
    }
    let reached = rng.below(pieces.len() as u64 + 1) as usize;
    for (k, (from, to)) in pieces.into_iter().enumerate() {
        let written = match how {
            TornWrite::Sectors => k < reached,
            TornWrite::Pages => rng.below(2) == 0,
            TornWrite::Whole => false,
        };
        if written {
            durable.write(offset + from as u64, &data[from..to]);
        }
    }
}
