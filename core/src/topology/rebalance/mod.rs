//! Rebalancing: the online migration of buckets between replica sets.
//!
//! The governor decides which buckets move, and the source's leader performs the [`migration`]. The
//! [bucket map](crate::context::replicas::bucket_map) is only a routing hint, because each replica
//! set's log is authoritative for the buckets that it owns.
//!
//! | module | contents |
//! |---|---|
//! | [`migration`] | the source's phases, from the governor's request to the freeze |
//! | [`row_stream`] | sending rows to the destination |
//! | [`handover`] | the change of owner in both logs and in the ring |
//! | [`destination`] | receiving rows, and discarding abandoned copies |
//! | [`founding`] | the initial assignment of a tier's buckets |
//! | [`adoption`] | the buckets of a replica set that was given up, which begin again without rows |
//!
//! Transactions [wait](crate::transactions::txn::locks::migration_gate) for a handover, and are
//! throttled if they outpace the copy. The [global
//! tables](crate::transactions::txn::remote::global_copies) are copied by a migration too.
//!
//! # Invariants
//!
//! A bucket has at most one owner, and the owner has all of its committed rows. The source asserts
//! the steps that lead there, and the [ledger](basalt_shard::txn::ledger) of every replica asserts
//! their order again when it applies them.
//!
//! | invariant | asserted |
//! |---|---|
//! | One task per leader term drives migrations, and only of buckets that are served. | when the copy begins, and when the task ends |
//! | No logged transaction can still change a frozen bucket. | at the freeze, and when a transaction logs rows or ends |
//! | The ring lists the destination before it can have the only copy. | at the freeze |
//! | The last part is read, and buckets are given up, only while exactly those are frozen. | when the part is sent, and when `Given` is logged |
//! | Buckets are never thawed once `Given` is in the log. | when a migration is abandoned |
//! | The source has stopped serving before the destination starts. | before the request to take ownership |
//! | The destination owns only a complete copy, in a higher epoch. | when `Arrive` and `Own` are applied |

pub mod adoption;
pub mod destination;
pub mod founding;
pub mod handover;
pub mod migration;
pub mod row_stream;
