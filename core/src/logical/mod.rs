//! Logical replication with PostgreSQL's protocol.
//!
//! A subscription has one worker in the cluster, which copies the subscribed tables and then applies
//! the publisher's transactions:
//!
//! ```text
//!   publisher ─► upstream ─► pgoutput ─► a batch of transactions ─► a few statements per table
//!       ▲                                                         + the progress row ─► COMMIT
//!       └──────────────────────── confirm the position ◄─────────────────────────────────┘
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`upstream`] | a connection to a publisher |
//! | [`subscription_statement`] | the statements that must talk to a publisher |
//! | [`supervisor`], [`state`] | the choice of a worker's instance, restarts and statistics |
//! | `worker_session` | the worker's SQL session, and the progress row that fences other workers |
//! | `table_copy`, `apply` | the initial copy, and the stream of transactions |
//! | `target_table` | the statements that apply changes to one table |
//! | [`read_only`] | the cluster parameter that leaves subscriptions as the only writers |

mod apply;
pub mod read_only;
pub mod state;
pub mod subscription_statement;
pub mod supervisor;
mod table_copy;
mod target_table;
pub mod upstream;
mod worker_session;
