//! The entry points of an instance: events, the end of a turn, requests from peers, client
//! connections, scheduled jobs, status reports and stopped data directories.

pub(crate) mod clients;
pub(crate) mod cron;
pub(crate) mod diagnostics;
pub(crate) mod dispatch;
pub(crate) mod inspect;
pub(crate) mod instance;
pub mod offline;
pub mod replay;
pub(crate) mod turn;
pub mod views;
