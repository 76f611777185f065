//! Transactions: their state on a replica set's leader, lock waits and write admission, and
//! two-phase commit across replica sets.
//!
//! | module | contents |
//! |---|---|
//! | [`commit`] | commits on one replica set and on several, and their recovery |
//! | [`snapshots`] | snapshots that span replica sets |
//! | [`locks`] | lock waits, write admission and deadlock detection |
//! | [`remote`] | the reads and writes of a distributed statement |
//! | [`reads`] | the freshness of reads, also on [followers](crate::statements::follower) |
//! | [`open_transactions`], [`history`] | the transactions that a leader holds, and their log entries |
//! | [`liveness`] | the probes that find abandoned transactions |
//!
//! State that is valid for one leader term lives in [`leader`](crate::context::replicas::leader)
//! and is dropped when the term ends. [`basalt_shard::transactions`] implements concurrency control
//! within one replica set, and `docs/sql/transactions.md` describes the guarantees.
//!
//! # Invariants
//!
//! Each rule is established in one place, and asserted where another relies on it. A violation
//! stops the instance before it logs anything. Requests of other instances get errors instead.
//!
//! | invariant | established by | asserted |
//! |---|---|---|
//! | Rows are logged only in buckets that the replica set serves. | validation, and the routing of statements | when a commit or an intent is logged |
//! | A prepared transaction is the only writer of its rows, and their buckets stay. | write admission, and the drain of a handover | when a commit is logged, when buckets are frozen, and when the transaction ends |
//! | Nothing prepares in a locked table, or on a primary that a global snapshot has frozen. | the wait before a prepare | when the prepare is logged |
//! | A large commit holds its tables, in one term, from its validation to its decision. | its table lock | with each of its entries |
//! | Every participant has its writes before it votes, and only the primary decides. | the coordinator | after the votes, and when the decision is logged |
//! | A decision's stamp follows the clocks of all participants. | the primary's clock | when the decision is logged |
//! | A commit is announced once, and its record stays until all participants have it. | the count of acknowledgments | when it is announced, logged and forgotten |

pub mod commit;
pub mod history;
pub mod liveness;
pub mod locks;
pub(crate) mod message;
pub mod open_transactions;
pub mod reads;
pub mod remote;
pub mod snapshots;
pub mod state;
