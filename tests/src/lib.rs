//! Tests of the repository as a whole.
//!
//! `tidy` checks the sources for rules that the compiler cannot enforce, and [`fuzz_regression`]
//! runs the fuzz targets over their corpus.

pub mod fuzz_regression;
#[cfg(test)]
mod tidy;
