//! TODO

pub mod handover_view;
pub mod home_load;
pub mod index_audit;
pub mod outcome_view;
pub mod sim_view;
