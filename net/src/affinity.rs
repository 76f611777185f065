//! CPU affinity. A new thread inherits the affinity of the thread that started it.

use std::io;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// A set of CPU cores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cores(CpuSet);

impl Cores {
    /// Returns the current thread's CPU affinity.
    pub fn of_this_thread() -> io::Result<Cores> {
        Ok(Cores(sched_getaffinity(None)?))
    }

    /// Returns the set containing only `core`. Fails if the number exceeds the size of an affinity
    /// mask.
    pub fn only(core: usize) -> io::Result<Cores> {
        if core >= CpuSet::MAX_CPU {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut cores = CpuSet::new();
        cores.set(core);
        Ok(Cores(cores))
    }

    /// Pins the current thread to these cores. Fails if none of them is available to this process.
    pub fn take(&self) -> io::Result<()> {
        Ok(sched_setaffinity(None, &self.0)?)
    }
}
