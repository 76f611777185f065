//! Rebalancing: the online migration of buckets between replica sets.
//!
//! The governor decides which buckets move, and the source's leader performs the [`migration`]. The
//! [bucket map](crate::replicas::bucket_map) is only a routing hint, because each replica set's log
//! is authoritative for the buckets that it owns.
//!
//! | module | contents |
//! |---|---|
//! | [`migration`] | the source's phases, from the governor's request to the freeze |
//! | [`row_stream`] | sending rows to the destination |
//! | [`handover`] | the change of owner in both logs and in the ring |
//! | [`destination`] | receiving rows, and discarding abandoned copies |
//!
//! Transactions [wait](crate::txn::locks::migration_gate) for a handover, and are throttled if they
//! outpace the copy. The [global tables](crate::txn::remote::global_copies) are copied by a
//! migration too.

pub mod destination;
pub mod founding;
pub mod handover;
pub mod migration;
pub mod row_stream;
