//! TBD

pub mod activity;
pub mod inspect;
pub mod metrics;
pub mod signals;
pub mod sim_view;
pub(crate) mod state;
pub mod wait_events;
