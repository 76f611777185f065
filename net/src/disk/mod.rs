//! The disk of one instance: its data directory, locked, and the threads that work on it.

mod data_dir;
mod files;
mod pool;
mod thread;

pub use data_dir::{DataDir, DataDirError};
pub use files::Files;
pub use pool::DiskThreads;
