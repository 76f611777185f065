//! TBD

pub mod pg_catalog;
pub mod system_tables;
#[cfg(test)]
mod tests;
pub mod virtual_table;
