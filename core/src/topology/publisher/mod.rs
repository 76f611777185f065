//! Logical replication with PostgreSQL's protocol, as a publisher.
//!
//! Any instance can stream a replication slot to a client, from the [change
//! feed](crate::topology::feed):
//!
//! ```text
//!   feed reader ─► decoder ─► pgoutput or test_decoding ─► walsender ─► client
//!                                                      └─► the rows of an SQL function
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`walsender`] | the replication commands |
//! | [`session_slots`] | the operations on slots that they share with the SQL functions |
//! | `decoder`, `output_plugin`, `pgoutput`, `text_decoding` | the conversion of changes to messages |

pub mod decoder;
pub mod output_plugin;
pub mod pgoutput;
pub mod session_slots;
pub mod state;
pub mod text_decoding;
pub mod walsender;
