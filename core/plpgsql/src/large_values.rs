//! Memory accounting for the variables of a call stack.
//!
//! A value that is passed down the stack is shared and not copied, so it is charged only once. The
//! account keeps a reference to each value, and frees those that nothing else refers to before it
//! charges another.

use basalt_base::SqlResult;
use basalt_exec::Memory;
use basalt_types::Datum;

/// The size in bytes from which a value is charged. The limit on the depth of calls bounds the
/// rest.
pub const LARGE_BYTES: usize = 8 << 10;

/// The large values that the variables of a call stack have had, each with its size in bytes.
#[derive(Debug)]
pub struct LargeValues {
    values: Vec<(Datum, usize)>,
    memory: Memory,
}

impl LargeValues {
    pub fn new(memory: Memory) -> LargeValues {
        LargeValues { values: Vec::new(), memory }
    }

    /// Charges the `bytes` of `datum`, unless they are charged already.
    ///
    /// # Errors
    /// SQLSTATE `53200` if the values that are still in use exceed the memory of a statement.
    pub fn add(&mut self, datum: &Datum, bytes: usize) -> SqlResult<()> {
        if self.values.iter().any(|(known, _)| known.shares_memory_with(datum)) {
            return Ok(());
        }
        for (_, freed) in self.values.extract_if(.., |(known, _)| !known.is_shared()) {
            self.memory.release(freed);
        }
        self.memory.reserve(bytes)?;
        self.values.push((datum.clone(), bytes));
        Ok(())
    }

    /// Releases `datum` if only the account shares it, so that its owner can change it in place.
    pub fn release_unshared(&mut self, datum: &Datum) {
        let Some(at) = self.values.iter().position(|(known, _)| known.shares_memory_with(datum))
        else {
            return;
        };
        let (known, bytes) = self.values.swap_remove(at);
        drop(known);
        if datum.is_shared() {
            self.values.push((datum.clone(), bytes));
        } else {
            self.memory.release(bytes);
        }
    }
}
