//! TBD

pub mod activity;
pub mod inspect;
pub mod metrics;
pub mod signals;
pub mod sim_view;
pub mod wait_events;
