//! Read-only views of a whole instance, for the checks of the simulator and the tests.
//!
//! [`sim_view`], [`handover_view`] and [`outcome_view`] expose internal state, [`index_audit`]
//! compares global indexes with their tables, and [`home_load`] finds the busiest home.

pub mod handover_view;
pub mod home_load;
pub mod index_audit;
pub mod outcome_view;
pub mod sim_view;
