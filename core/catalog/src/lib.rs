//! TBD

pub mod catalog;
pub mod ddl;
pub mod index_deparse;
pub mod roles;
pub mod tier;
