//! The time and randomness that plugin code gets from the C library.
//!
//! The simulator's executable replaces `clock_gettime` and `getrandom`. While a library's code
//! runs, they answer from here, which makes the standard library's clocks and hash maps repeatable.

use std::cell::Cell;

/// The inputs of one copy of a library.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ambient {
    pub monotonic_ns: u64,
    pub wall_ns: u64,
    /// The state of the random generator.
    pub random: u64,
}

thread_local! {
    static CURRENT: Cell<Option<Ambient>> = const { Cell::new(None) };
}

/// Installs the inputs of the library whose code is about to run, or none for the simulator's own
/// code. Returns the previous ones.
pub fn replace(ambient: Option<Ambient>) -> Option<Ambient> {
    CURRENT.replace(ambient)
}

/// Returns the inputs of the running library, if there is one.
pub fn current() -> Option<Ambient> {
    CURRENT.get()
}

/// Returns the next random byte of the running library, if there is one.
pub fn random_byte() -> Option<u8> {
    let mut ambient = CURRENT.get()?;
    // The constants are those of Knuth's MMIX generator, whose high bits are the best.
    ambient.random = ambient
        .random
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    CURRENT.set(Some(ambient));
    Some((ambient.random >> 56) as u8)
}
