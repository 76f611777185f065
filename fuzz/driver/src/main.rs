//! Runs the fuzz target that `BASALT_FUZZ_TARGET` names.
//!
//! `fuzz/run` builds this program with libFuzzer. In any other build, it runs the target once on
//! each file that its arguments name, which reproduces a failure.

#![cfg_attr(fuzzing, no_main)]

use std::sync::LazyLock;

static TARGET: LazyLock<fn(&[u8])> = LazyLock::new(|| {
    let name = std::env::var("BASALT_FUZZ_TARGET").unwrap_or_default();
    match name.as_str() {
        // Every input of these two is valid, so they need no corpus.
        "cluster" => basalt_sim::run::fuzz,
        "programs" => basalt_sim::comparison::fuzz,
        _ => {
            let target = basalt_fuzz::TARGETS.into_iter().find(|target| target.name == name);
            target.unwrap_or_else(|| panic!("BASALT_FUZZ_TARGET names no target: {name:?}")).run
        }
    }
});

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET(input));

#[cfg(not(fuzzing))]
fn main() -> std::io::Result<()> {
    for path in std::env::args_os().skip(1) {
        TARGET(&std::fs::read(path)?);
    }
    Ok(())
}
