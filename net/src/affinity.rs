//! CPU affinity. A new thread inherits the affinity of the thread that started it.

use std::io;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// A set of CPU cores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CpuAffinity(CpuSet);

impl CpuAffinity {
    /// Returns the current thread's CPU affinity.
    pub fn current() -> io::Result<CpuAffinity> {
        Ok(CpuAffinity(sched_getaffinity(None)?))
    }

    /// Returns the CPU affinity of the process's main thread, which is never pinned.
    pub fn of_process() -> io::Result<CpuAffinity> {
        Ok(CpuAffinity(sched_getaffinity(Some(rustix::process::getpid()))?))
    }

    /// Returns the set containing only `core`. Fails if the number exceeds the size of an affinity
    /// mask.
    pub fn single(core: usize) -> io::Result<CpuAffinity> {
        if core >= CpuSet::MAX_CPU {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let mut cores = CpuSet::new();
        cores.set(core);
        Ok(CpuAffinity(cores))
    }

    /// Pins the current thread to these cores. Fails if none of them is available to this process.
    pub fn apply(&self) -> io::Result<()> {
        Ok(sched_setaffinity(None, &self.0)?)
    }
}

/// Returns the cores on which this process may run, in ascending order. If a control group limits
/// its CPU time, returns only as many as it can keep busy.
///
/// # Errors
/// The error of the system call.
pub fn usable_cores() -> io::Result<Vec<usize>> {
    let CpuAffinity(allowed) = CpuAffinity::of_process()?;
    let count = std::thread::available_parallelism()?.get();
    Ok((0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).take(count).collect())
}
