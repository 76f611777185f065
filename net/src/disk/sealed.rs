//! Reads of sealed files, which statements wait for and which must not queue behind a sync.
//!
//! A short read is first tried on the reactor's own thread with `RWF_NOWAIT`, which succeeds only
//! if the kernel has the data in memory. That costs a fraction of a switch to another thread. All
//! other reads go to a pool of threads, so that the device works on many of them at once.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use basalt_core::base::OpId;
use basalt_core::runtime::{DiskOk, DiskResult};
use rustix::io::{Errno, ReadWriteFlags};

use super::files::{Files, failed, read_at};
use super::thread::Completions;
use crate::affinity::CpuAffinity;
use crate::wakeup::Doorbell;

/// The number of reader threads, which is the most reads that wait for the device at once.
const THREADS: usize = 8;
/// The number of files that stay open.
const OPEN_FILES_MAX: usize = 512;
/// The longest read, in bytes, that is tried on the reactor's thread.
const INLINE_BYTES_MAX: u32 = 128 << 10;

/// A request to read `len` bytes at `offset` of the file `path`.
#[derive(Debug)]
pub struct SealedRead {
    pub op: OpId,
    pub path: Arc<str>,
    pub offset: u64,
    pub len: u32,
}

/// The open files, each with the time of its last use.
#[derive(Debug, Default)]
struct OpenFiles {
    files: BTreeMap<Arc<str>, (Arc<File>, u64)>,
    clock: u64,
    /// The number of times that a path was removed or replaced. If it changes while a file is being
    /// opened, the file may be obsolete, so it is not cached.
    forgotten: u64,
}

impl OpenFiles {
    fn get(&mut self, path: &str) -> Option<Arc<File>> {
        let (file, used) = self.files.get_mut(path)?;
        self.clock += 1;
        *used = self.clock;
        Some(file.clone())
    }

    /// Adds a file, and returns the one that has to be closed for it.
    fn insert(&mut self, path: Arc<str>, file: Arc<File>) -> Option<Arc<File>> {
        self.files.insert(path, (file, self.clock));
        let oldest = self.files.iter().min_by_key(|(_, (_, used))| *used);
        let oldest = oldest.filter(|_| self.files.len() > OPEN_FILES_MAX)?.0.clone();
        Some(self.files.remove(&oldest)?.0)
    }
}

#[derive(Debug)]
struct Shared {
    files: Files,
    open: Mutex<OpenFiles>,
    reads: Mutex<Receiver<SealedRead>>,
    done: Arc<Completions>,
}

impl Shared {
    fn open_files(&self) -> MutexGuard<'_, OpenFiles> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self) {
        loop {
            let next = self.reads.lock().unwrap_or_else(PoisonError::into_inner).recv();
            let Ok(read) = next else { return };
            self.done.report([(read.op, self.read(&read))]);
        }
    }

    fn read(&self, SealedRead { path, offset, len, .. }: &SealedRead) -> DiskResult {
        let (known, forgotten) = {
            let mut open = self.open_files();
            (open.get(path), open.forgotten)
        };
        let file = match known {
            Some(file) => file,
            None => {
                let file = Arc::new(self.files.open_sealed(path)?);
                let mut open = self.open_files();
                let is_current = open.forgotten == forgotten;
                let closed = is_current.then(|| open.insert(path.clone(), file.clone()));
                drop(open);
                drop(closed);
                file
            }
        };
        read_at(&file, *offset, *len).map_err(|error| failed("read", path, &error))
    }
}

/// The reader of an instance's sealed files. Its threads end when it is dropped.
#[derive(Debug)]
pub struct SealedReader {
    shared: Arc<Shared>,
    reads: Sender<SealedRead>,
    /// The removed files to close. Closing frees their blocks, which is so slow that it has its own
    /// thread: a compaction removes enough files at once to occupy all reader threads.
    removed: Sender<Arc<File>>,
    /// The results of the reads that did not need a thread.
    inline: Vec<(OpId, DiskResult)>,
    /// Whether the file system may support `RWF_NOWAIT`.
    tries_inline: bool,
}

impl SealedReader {
    /// Starts the threads for the data directory `root`, on `cores` if it is given. They wake the
    /// reactor through `doorbell`. Fails if fewer than two threads can be started.
    pub fn start(
        root: &Path,
        doorbell: Arc<Doorbell>,
        cores: Option<CpuAffinity>,
    ) -> io::Result<SealedReader> {
        let (removed, to_close) = channel();
        spawn("basalt-close", cores, move || to_close.into_iter().for_each(drop))?;
        let (reads, receiver) = channel();
        let shared = Arc::new(Shared {
            files: Files::new(root),
            open: Mutex::default(),
            reads: Mutex::new(receiver),
            done: Completions::new(doorbell),
        });
        for started in 0..THREADS {
            let shared = shared.clone();
            match spawn("basalt-read", cores, move || shared.serve()) {
                Err(error) if started == 0 => return Err(error),
                _ => {}
            }
        }
        Ok(SealedReader { shared, reads, removed, inline: Vec::new(), tries_inline: true })
    }

    pub fn submit(&mut self, read: SealedRead) {
        match self.read_inline(&read) {
            Some(bytes) => self.inline.push((read.op, Ok(DiskOk::Read(bytes.into())))),
            None => self.reads.send(read).expect("the receiver is shared"),
        }
    }

    /// Returns the bytes of `read` if its file is open and the kernel has all of them in memory.
    fn read_inline(&mut self, read: &SealedRead) -> Option<Vec<u8>> {
        if !self.tries_inline || read.len > INLINE_BYTES_MAX {
            return None;
        }
        let file = self.shared.open_files().get(&read.path)?;
        let mut bytes = vec![0; read.len as usize];
        let buffers = &mut [IoSliceMut::new(&mut bytes)];
        let result = rustix::io::preadv2(&*file, buffers, read.offset, ReadWriteFlags::NOWAIT);
        self.tries_inline = !matches!(result, Err(Errno::OPNOTSUPP | Errno::NOSYS));
        (result == Ok(bytes.len())).then_some(bytes)
    }

    /// Closes the file at `path`, which has been removed or replaced.
    pub fn forget(&mut self, path: &str) {
        let mut open = self.shared.open_files();
        open.forgotten += 1;
        if let Some((file, _)) = open.files.remove(path) {
            self.removed.send(file).expect("the thread runs until the sender is dropped");
        }
    }

    pub fn has_completions(&self) -> bool {
        !self.inline.is_empty() || self.shared.done.is_ready()
    }

    pub fn take_completions(&mut self, done: &mut Vec<(OpId, DiskResult)>) {
        done.append(&mut self.inline);
        self.shared.done.take(done);
    }
}

/// Starts a thread that runs `work`, on `cores` if it is given.
fn spawn(
    name: &str,
    cores: Option<CpuAffinity>,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        // On failure the thread shares the instance's core, which is merely slower.
        drop(cores.map(|cores| cores.apply()));
        work();
    });
    thread.map(drop)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::OwnedFd;
    use std::time::{Duration, Instant};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Returns a file that cannot be closed while `listener` exists. It is a socket that lingers
    /// until its peer has received all data.
    fn slow_to_close(listener: &TcpListener) -> Arc<File> {
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        stream.set_nonblocking(true).unwrap();
        while stream.write(&[0; 1 << 16]).is_ok() {}
        socket2::SockRef::from(&stream).set_linger(Some(2 * TIMEOUT)).unwrap();
        Arc::new(File::from(OwnedFd::from(stream)))
    }

    #[test]
    fn a_read_does_not_wait_for_removed_files_to_close() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("kept"), b"rows").unwrap();
        let mut reader = SealedReader::start(root.path(), Arc::default(), None).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        for _ in 0..THREADS {
            reader.shared.open_files().insert("removed".into(), slow_to_close(&listener));
            reader.forget("removed");
        }
        reader.submit(SealedRead { op: OpId(1), path: "kept".into(), offset: 0, len: 4 });
        let (deadline, mut done) = (Instant::now() + TIMEOUT, Vec::new());
        while done.is_empty() {
            assert!(Instant::now() < deadline, "the read has not completed");
            std::thread::sleep(Duration::from_millis(1));
            reader.take_completions(&mut done);
        }
        assert!(matches!(&done[..], [(_, Ok(DiskOk::Read(bytes)))] if bytes[..] == *b"rows"));
    }
}
