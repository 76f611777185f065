//! The patches that an online change has sent to one replica set, and may have to send again.
//!
//! A leader acknowledges a patch as soon as it has appended it to its log, so a failover can lose
//! the last ones. Patches are sent one at a time, and a log keeps a prefix of them. The index of the
//! last surviving patch therefore determines the fate of all, including one whose response was lost.

use std::collections::VecDeque;

use basalt_base::LogIndex;
use basalt_types::write_block::{BlockBuilder, WriteBlock};

use crate::statements::ddl::message::OnlineReport;

/// The patches of one replica set that are not known to be committed, in their order.
#[derive(Default)]
pub struct PatchLog {
    /// The acknowledged patches, with the indexes of their log entries.
    uncommitted: VecDeque<(LogIndex, WriteBlock)>,
    unacknowledged: VecDeque<WriteBlock>,
    /// The log entry of the last acknowledged patch, or 0 if there is none.
    last: LogIndex,
}

impl PatchLog {
    pub fn push(&mut self, writes: WriteBlock) {
        self.unacknowledged.push_back(writes);
    }

    /// Returns the patch to send, or `None` if all are acknowledged.
    pub fn next(&self) -> Option<&WriteBlock> {
        self.unacknowledged.front()
    }

    /// Returns whether all patches are committed, so that no failover can affect them.
    pub fn is_settled(&self) -> bool {
        self.uncommitted.is_empty() && self.unacknowledged.is_empty()
    }

    /// Records the `report` on the [next](PatchLog::next) patch, and returns its rows whose keys are
    /// taken. If there are any, the leader has stored nothing, and the other rows are sent next.
    pub fn acknowledge(&mut self, report: &OnlineReport) -> WriteBlock {
        let sent = self.unacknowledged.pop_front().expect("a patch was sent");
        if report.duplicates.is_empty() {
            assert!(report.patched > self.last, "patches are logged out of order");
            self.last = report.patched;
            self.uncommitted.push_back((report.patched, sent));
            while self.uncommitted.pop_front_if(|(index, _)| *index <= report.committed).is_some() {
            }
            return WriteBlock::default();
        }
        let (mut rest, mut duplicates) = (BlockBuilder::default(), BlockBuilder::default());
        for (at, write) in (0..).zip(sent.iter()) {
            let is_duplicate = report.duplicates.binary_search(&at).is_ok();
            if is_duplicate { duplicates.push_copy(&write) } else { rest.push_copy(&write) }
        }
        if !rest.is_empty() {
            self.unacknowledged.push_front(rest.finish());
        }
        duplicates.finish()
    }

    /// Records that the committed log has the patches up to the entry at `survivor`, and no others.
    pub fn recover(&mut self, survivor: LogIndex) {
        if survivor > self.last {
            basalt_runtime::sometimes!("schema: a patch was stored although its response was lost");
            self.unacknowledged.pop_front().expect("only a patch fills the copy");
        }
        while let Some((_, lost)) = self.uncommitted.pop_back_if(|(index, _)| *index > survivor) {
            basalt_runtime::sometimes!("schema: an acknowledged patch is sent again");
            self.unacknowledged.push_front(lost);
        }
        self.uncommitted.clear();
        self.last = survivor;
    }
}
