//! Tests of the repository as a whole.
//!
//! `tidy` checks the sources for rules that the compiler cannot enforce, `formats` compares the
//! codecs with those of each release, and [`fuzz_regression`] runs the fuzz targets over their
//! corpus.

#[cfg(test)]
mod formats;
pub mod fuzz_regression;
#[cfg(test)]
mod tidy;

// Only the benchmarks use it, but a development dependency cannot be optional.
#[cfg(feature = "criterion")]
use criterion as _;
