//! Statement execution: planning, routing, and running in time slices on one replica set's leader
//! or distributed over several.
//!
//! After [`planning`], [`route`] predicts the replica sets that a statement needs. The
//! [engine](crate::engine) then takes one of these paths:
//!
//! | path | used when |
//! |---|---|
//! | [`point_query`] | this instance is the leader, and the statement reads one row by primary key |
//! | [`local`] | this instance is the leader of the only replica set involved |
//! | [`forward`] | another instance is that leader |
//! | [`distributed`] | the statement accesses several replica sets |
//! | [`on_follower`] | this instance is a [follower](crate::follower) that may serve the query |
//!
//! A statement that must wait does so on a [fiber](crate::fiber), and continues where it stopped.
//! It runs again only after a conflict, once its [`side_effects`] have been rolled back. A large
//! query starts [`streaming`] its rows before it ends. A [`long_text`] is planned in time slices.

pub mod attempt;
mod blind_update;
mod bucket_function;
pub mod call_context;
pub mod catalog_view;
pub mod commit;
pub mod distributed;
pub mod draft_sequences;
pub mod eval_context;
pub mod finish_attempt;
pub mod forward;
pub mod forwarded_rows;
pub mod forwarded_session;
mod insert_order;
pub mod internal_context;
pub mod local;
pub mod local_slice;
pub mod long_text;
pub mod on_follower;
pub mod planning;
pub mod point_query;
pub mod random_stream;
pub mod receipt_source;
pub mod remote_sequences;
pub mod route;
mod routine_check;
pub mod sequence_prefetch;
pub mod sequences;
pub mod side_effects;
pub mod slot_functions;
pub mod statement;
mod streaming;
mod system_views;
pub mod waiting_functions;
