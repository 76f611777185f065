//! Detection of a consumer whose position is from a history that the cluster has lost.
//!
//! Positions are times, so a cluster that was reverted to a disk snapshot is soon ahead of every
//! consumer again, and could continue their streams as if nothing had happened. A reader therefore
//! records in the ring how far it may send, before it does. That *sent limit* is reverted with
//! everything else, and no crash loses it:
//!
//! ```text
//!   snapshot            T1   T2   consumer         lost history
//!   ───┬─ sent limit ───┴────┴────┴──►
//!      └───────────────────────────── restart ─ T3 ─►   the consumer is beyond the limit
//! ```
//! A busy stream raises the limit [`LEAD`] ahead of the time, so that it adds few entries to the
//! ring. A consumer that got nothing later than that after the snapshot is not noticed.

use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, Timestamp};
use basalt_cluster::RingEntry;
use basalt_cluster::slots::{Slot, SlotEntry};
use basalt_runtime::Mono;
use basalt_session::Interrupt;

use super::slots::current_position;
use crate::context::state::InstanceHandle;
use crate::services::rpc::propose::propose_repeatedly;

/// How far the limit of a busy stream is ahead of the cluster's time.
const LEAD: Duration = Duration::from_millis(200);

/// The sent limit of a slot, as its reader knows it.
#[derive(Debug)]
pub struct SentLimit {
    slot_name: String,
    /// The limit that the ring has, or 0 if it has none.
    recorded: Timestamp,
    /// When this reader has last raised the limit.
    raised_at: Option<Mono>,
}

impl SentLimit {
    pub fn of(slot_name: &str, slot: &Slot) -> SentLimit {
        let recorded = match slot.sent_limit {
            Timestamp(0) => Timestamp(0),
            limit => limit.max(slot.confirmed),
        };
        SentLimit { slot_name: slot_name.to_owned(), recorded, raised_at: None }
    }

    /// Checks that the slot may have sent everything up to `stamp`.
    ///
    /// # Errors
    /// `55000` if it has not.
    pub fn check(&self, stamp: Timestamp) -> SqlResult<()> {
        if self.recorded == Timestamp(0) || stamp <= self.recorded {
            return Ok(());
        }
        let message = format!(
            "replication slot \"{}\" has never sent the position of its consumer",
            self.slot_name
        );
        Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_detail(
                "The cluster's data directories have gone back in time, so the consumer may have \
                 changes that the cluster has lost.",
            )
            .with_hint("Drop the slot, and start again with a new copy of the data."))
    }

    /// Returns whether the transactions up to `stamp` may be sent without a raise.
    pub fn allows(&self, stamp: Timestamp) -> bool {
        stamp <= self.recorded
    }

    /// Raises the limit to at least `stamp`. The call can be canceled, and repeated after an error.
    ///
    /// # Errors
    /// `57P03` if the ring or a replica set has no leader.
    pub async fn raise(&mut self, instance: &InstanceHandle, stamp: Timestamp) -> SqlResult<()> {
        let (now, format, deadline) = {
            let state = instance.borrow();
            (state.env.now, state.replicas.cluster_format(), state.env.leader_wait_deadline())
        };
        if self.allows(stamp) || format < SlotEntry::SENT_LIMIT_SINCE {
            return Ok(());
        }
        // The first limit of a slot from an earlier format must cover all that it has ever sent.
        let stamp = match self.recorded {
            Timestamp(0) => {
                stamp.max(Box::pin(current_position(instance)).await?.confirmed_stamp())
            }
            _ => stamp,
        };
        let is_busy = self.raised_at.is_some_and(|at| now.mono.since(at) < 2 * LEAD);
        let ahead = Timestamp::from_micros(now.wall.0 + LEAD.as_micros() as u64);
        let stamp = if is_busy { stamp.max(ahead) } else { stamp };
        let name = self.slot_name.clone();
        let entry = RingEntry::Slot(SlotEntry::RaiseSentLimit { name, stamp });
        Box::pin(propose_repeatedly(instance, &Interrupt::default(), &entry, deadline)).await?;
        (self.recorded, self.raised_at) = (stamp, Some(now.mono));
        Ok(())
    }
}

/// Returns a stamp for the time at which this process began to run.
pub fn start_stamp(instance: &InstanceHandle) -> Timestamp {
    let state = instance.borrow();
    let now = state.env.now;
    let uptime = now.mono.since(state.feed.running_since.unwrap_or(now.mono));
    Timestamp::from_micros(now.wall.0.saturating_sub(uptime.as_micros() as u64))
}
