//! TBD

pub mod database;
#[cfg(test)]
mod tests;
