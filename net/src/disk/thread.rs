//! A background thread for blocking disk I/O, so that the reactor never waits for the disk.
//!
//! The thread has one queue, so operations run in submission order. Consecutive durable writes are
//! group-committed: all are written, each file is synced once, and then all are reported. The next
//! batch accumulates while a sync is in progress.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use basalt_core::base::OpId;
use basalt_core::runtime::{DiskOp, DiskResult, Sync};

use super::files::Files;
use crate::affinity::CpuAffinity;
use crate::platform::Disk;
use crate::wakeup::Doorbell;

type Request = (OpId, DiskOp);

/// The results that threads have produced and the reactor has not taken yet.
#[derive(Debug)]
pub struct Completions {
    results: Mutex<Vec<(OpId, DiskResult)>>,
    any: AtomicBool,
    doorbell: Arc<Doorbell>,
}

impl Completions {
    pub fn new(doorbell: Arc<Doorbell>) -> Arc<Completions> {
        Arc::new(Completions { results: Mutex::default(), any: AtomicBool::new(false), doorbell })
    }

    /// Returns whether there are results to take.
    pub fn is_ready(&self) -> bool {
        self.any.load(Ordering::Acquire)
    }

    /// Moves the results to `done`.
    pub fn take(&self, done: &mut Vec<(OpId, DiskResult)>) {
        if self.any.swap(false, Ordering::Acquire) {
            done.append(&mut self.results.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }

    /// Adds `results` and wakes the reactor.
    pub fn report(&self, results: impl IntoIterator<Item = (OpId, DiskResult)>) {
        self.results.lock().unwrap_or_else(PoisonError::into_inner).extend(results);
        self.any.store(true, Ordering::Release);
        self.doorbell.ring();
    }
}

/// A `Disk` that executes operations on a dedicated thread. Dropping it waits for all submitted
/// operations.
#[derive(Debug)]
pub struct DiskThread {
    requests: Option<Sender<Request>>,
    done: Arc<Completions>,
    thread: Option<JoinHandle<()>>,
}

impl DiskThread {
    /// Starts a thread that executes file operations in the data directory `root`, and wakes the
    /// reactor through `doorbell` when they complete. The thread is pinned to `cores` if given, and
    /// otherwise inherits the caller's CPU affinity.
    pub fn start(
        root: &Path,
        doorbell: Arc<Doorbell>,
        cores: Option<CpuAffinity>,
    ) -> io::Result<DiskThread> {
        let (requests, receiver) = channel();
        let done = Completions::new(doorbell);
        let files = Files::new(root);
        let reports = done.clone();
        let thread =
            std::thread::Builder::new().name("basalt-disk".to_owned()).spawn(move || {
                if let Some(error) = cores.and_then(|cores| cores.apply().err()) {
                    tracing::warn!(%error, "could not set disk thread affinity; sharing the instance's core");
                }
                serve(files, &receiver, &reports);
            })?;
        Ok(DiskThread { requests: Some(requests), done, thread: Some(thread) })
    }
}

impl Disk for DiskThread {
    fn submit(&mut self, op: OpId, operation: DiskOp) {
        let sender = self.requests.as_ref().expect("the sender exists until drop");
        sender.send((op, operation)).expect("the disk thread outlives its sender");
    }

    fn has_completions(&self) -> bool {
        self.done.is_ready()
    }

    fn take_completions(&mut self, done: &mut Vec<(OpId, DiskResult)>) {
        self.done.take(done);
    }
}

impl Drop for DiskThread {
    fn drop(&mut self) {
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn serve(mut files: Files, requests: &Receiver<Request>, done: &Completions) {
    while let Ok(first) = requests.recv() {
        let mut writes = Vec::new();
        for request in std::iter::once(first).chain(requests.try_iter()) {
            if matches!(request.1, DiskOp::WriteAt { .. }) {
                writes.push(request);
                continue;
            }
            done.report(write_all(&files, std::mem::take(&mut writes)));
            let (op, operation) = request;
            done.report([(op, files.run(&operation))]);
        }
        done.report(write_all(&files, writes));
    }
}

/// Executes a batch of `writes`, then syncs once each file for which a write requested durability.
/// Returns each write's ID and result. A failed sync fails all writes that requested it.
fn write_all(files: &Files, writes: Vec<Request>) -> Vec<(OpId, DiskResult)> {
    let mut results = Vec::with_capacity(writes.len());
    let mut unsynced = BTreeSet::new();
    for (op, operation) in &writes {
        let DiskOp::WriteAt { file, offset, data, then } = operation else { continue };
        if *then == Sync::Data {
            unsynced.insert(*file);
        }
        results.push((*op, files.write(*file, *offset, data)));
    }
    for file in unsynced {
        let Err(error) = files.sync(file) else { continue };
        for ((_, operation), (_, result)) in writes.iter().zip(&mut results) {
            if matches!(operation, DiskOp::WriteAt { file: written_file, then: Sync::Data, .. } if *written_file == file)
            {
                *result = Err(error.clone());
            }
        }
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_core::runtime::{DiskOk, FileId, OpenMode};
    use bytes::Bytes;

    fn wait_for(disk: &mut DiskThread, count: usize) -> Vec<(OpId, DiskResult)> {
        let mut done = Vec::new();
        while done.len() < count {
            disk.take_completions(&mut done);
            std::thread::yield_now();
        }
        done
    }

    #[test]
    fn operations_complete_in_order_with_their_own_results() {
        let root = tempfile::tempdir().unwrap();
        let mut disk = DiskThread::start(root.path(), Arc::default(), None).unwrap();
        let file = FileId(1);
        disk.submit(OpId(0), DiskOp::Open { file, path: "a".into(), mode: OpenMode::Create });
        for number in 1..=100u64 {
            // Every third write targets a file that is not open, and must not affect the others.
            let file = if number % 3 == 0 { FileId(2) } else { file };
            let data = Bytes::from(vec![number as u8; 10]);
            let then = if number % 2 == 0 { Sync::Data } else { Sync::No };
            disk.submit(OpId(number), DiskOp::WriteAt { file, offset: number * 10, data, then });
        }
        disk.submit(OpId(101), DiskOp::ReadAt { file, offset: 1000, len: 10 });
        let done = wait_for(&mut disk, 102);
        for (number, (op, result)) in done.iter().enumerate().take(101).skip(1) {
            assert_eq!(op.0, number as u64);
            assert_eq!(result.is_err(), number % 3 == 0, "operation {number}: {result:?}");
        }
        assert_eq!(done[101].1, Ok(DiskOk::Read(Bytes::from(vec![100; 10]))));
    }

    #[test]
    fn disk_thread_does_not_inherit_pinning() {
        let allowed = |status: &str| {
            let line = status.lines().find(|line| line.starts_with("Cpus_allowed:"));
            line.map(str::to_owned)
        };
        let before = allowed(&std::fs::read_to_string("/proc/thread-self/status").unwrap());
        let pinned = std::thread::spawn(move || {
            let cores = CpuAffinity::current().unwrap();
            let mut numbers = 0..1024;
            assert!(
                numbers.any(|core| CpuAffinity::single(core).unwrap().apply().is_ok()),
                "no core is available"
            );
            let root = tempfile::tempdir().unwrap();
            let mut disk = DiskThread::start(root.path(), Arc::default(), Some(cores)).unwrap();
            disk.submit(OpId(0), DiskOp::List { dir: "".into() });
            wait_for(&mut disk, 1);
            // The disk threads of concurrently running tests are not pinned either.
            let mut seen = 0;
            for task in std::fs::read_dir("/proc/self/task").unwrap() {
                let Ok(status) = std::fs::read_to_string(task.unwrap().path().join("status"))
                else {
                    continue;
                };
                if status.starts_with("Name:\tbasalt-disk\n") {
                    seen += 1;
                    assert_eq!(allowed(&status), before);
                }
            }
            assert!(seen > 0);
        });
        pinned.join().unwrap();
    }

    #[test]
    fn drop_completes_submitted_operations() {
        let root = tempfile::tempdir().unwrap();
        let mut disk = DiskThread::start(root.path(), Arc::default(), None).unwrap();
        let file = FileId(7);
        disk.submit(OpId(0), DiskOp::Open { file, path: "a".into(), mode: OpenMode::Create });
        let data = Bytes::from_static(b"last words");
        disk.submit(OpId(1), DiskOp::WriteAt { file, offset: 0, data, then: Sync::Data });
        drop(disk);
        assert_eq!(std::fs::read(root.path().join("a")).unwrap(), b"last words");
    }
}
