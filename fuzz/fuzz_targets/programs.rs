#![cfg_attr(fuzzing, no_main)]

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|data: &[u8]| basalt_sim::comparison::fuzz(data));

/// Does nothing, because every input is a valid program and the target needs no seed corpus.
#[cfg(not(fuzzing))]
fn main() {}
