//! The order in the change feed between a sequence and the rows that have its values.
//!
//! A sequence is not a participant of the transactions that use it. A replica set with a slower
//! clock could therefore give a row a lower stamp than the record that has reserved its key:
//!
//! ```text
//!   replica set 1   sequence = 66 at 10.5 s
//!   replica set 2   row 34 at 10.2 s          a restore to 10.3 s has row 34, and sequence = 33
//! ```
//! Like the [catalog clock](super::catalog_clock), every request and response therefore carries the
//! latest stamp of such a record that its sender knows of. It reaches a leader together with the
//! value, and the leader advances its clock to it.

use basalt_base::Timestamp;

use super::Replicas;
use crate::foundations::message::SEQUENCE_STAMP_SINCE;

impl Replicas {
    /// Returns the stamp for a request or response. It is 0 unless a feed has recorded a sequence.
    #[inline]
    pub fn known_sequence_stamp(&self) -> Timestamp {
        let own = self.shard.as_ref().map_or(Timestamp(0), |shard| shard.sequence_stamp);
        let known = own.max(self.reported_sequence_stamp);
        if known == Timestamp(0) || self.cluster_format() < SEQUENCE_STAMP_SINCE {
            return Timestamp(0);
        }
        known
    }

    /// Records the `stamp` of any message, and orders this leader's later commits after all such
    /// stamps.
    #[inline]
    pub fn observe_sequence_stamp(&mut self, stamp: Timestamp) {
        let reported = self.reported_sequence_stamp.max(stamp);
        self.reported_sequence_stamp = reported;
        // The clock of a follower must not pass the entries that it has yet to receive.
        if reported != Timestamp(0)
            && let Some(shard) = self.shard.as_mut().filter(|shard| shard.leader_term().is_some())
        {
            shard.clock.observe(reported);
        }
    }
}
