//! Statement execution: planning, routing, and running in time slices on one replica set's leader
//! or distributed over several.
//!
//! After [`planning`], [`route`] predicts the replica sets that a statement needs. The
//! [engine](crate::statements::engine) then takes one of these paths:
//!
//! | path | used when |
//! |---|---|
//! | [`point_query`](local::point_query) | this instance is the leader, and the statement reads one row by primary key |
//! | [`local`] | this instance is the leader of the only replica set involved |
//! | [`remote`](crate::statements::remote) | another instance is that leader |
//! | [`distributed`] | the statement accesses several replica sets |
//! | [`on_follower`](local::on_follower) | this instance is a [follower](crate::statements::follower) that may serve the query |
//!
//! A statement that must wait does so on a [fiber](crate::services::fiber), and continues where it
//! stopped. It runs again only after a conflict, once its [`side_effects`](statement::side_effects)
//! have been rolled back. A large query starts [`streaming`](local::streaming) its rows before it
//! ends. A [`long_text`](planning::long_text) is planned in time slices.
//!
//! The paths share these modules:
//!
//! | module | contents |
//! |---|---|
//! | [`statement`] | a statement that is ready to execute, and its catalog |
//! | [`functions`] | the built-in functions and system views that need the instance |
//! | [`sequences`] | `nextval` and the other sequence functions |
//! | [`write_size`] | the prediction that a statement's changes will not fit in memory |
//! | [`commit`] | `COMMIT`: the deferred checks, and then the commit protocol |

pub mod commit;
pub mod distributed;
pub mod functions;
pub mod local;
pub(crate) mod message;
pub mod planning;
pub mod route;
pub mod sequences;
pub mod state;
pub mod statement;
pub mod write_size;
