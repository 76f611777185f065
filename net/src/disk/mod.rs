//! Disk I/O for one instance: its locked data directory and the threads that execute its disk
//! operations.

mod data_dir;
mod files;
mod pool;
mod sealed;
mod thread;

pub use data_dir::{DataDir, DataDirError};
pub use files::Files;
pub use pool::DiskThreads;
