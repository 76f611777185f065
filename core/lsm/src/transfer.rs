//! Copies a file to another instance, in chunks of whole frames that both sides verify.

use std::rc::Rc;
use std::sync::Arc;

use basalt_runtime::DiskOp;
use bytes::Bytes;

use crate::block::{FramePosition, frame_len};
use crate::file::SortedFile;
use crate::space::{FileSpace, LsmError, OutputFile, READ_ATTEMPTS, bytes_of};

/// The smallest chunk to read, which covers the length field of a frame.
const CHUNK_BYTES_MIN: u64 = 64;

impl FileSpace {
    /// Reads about `max_bytes` of `file`, and at least one frame. `offset` must be 0 or the end of
    /// an earlier chunk, and before the end of the file.
    ///
    /// # Errors
    /// Fails if the first frame is unreadable or corrupt. The file then [is
    /// damaged](SortedFile::is_damaged).
    pub async fn read_chunk(
        &self,
        file: &SortedFile,
        offset: u64,
        max_bytes: u64,
    ) -> Result<Bytes, LsmError> {
        let mut chunk = self.try_read_chunk(file, offset, max_bytes).await;
        for _ in 1..READ_ATTEMPTS {
            if chunk.is_err() {
                chunk = self.try_read_chunk(file, offset, 0).await;
            }
        }
        chunk.inspect_err(|_| self.mark_damaged(file, offset))
    }

    /// Reads the unreadable block of each damaged file again, because an I/O error may be
    /// transient. Returns whether any of them is still unreadable. The other files no longer count
    /// as damaged.
    pub async fn recheck_damaged_files(&self) -> bool {
        let mut files = if self.counters().corrupt_blocks > 0 { self.files() } else { Vec::new() };
        files.retain(|file| file.is_damaged());
        let mut is_confirmed = false;
        for file in files {
            let Some(offset) = file.damaged_at.get() else { continue };
            if self.try_read_chunk(&file, offset, 0).await.is_err() {
                is_confirmed = true;
            } else if file.damaged_at.get() == Some(offset) {
                file.damaged_at.set(None);
            }
        }
        is_confirmed
    }

    async fn try_read_chunk(
        &self,
        file: &SortedFile,
        offset: u64,
        max_bytes: u64,
    ) -> Result<Bytes, LsmError> {
        let mut bytes = bytes_of(self.read(file, offset, max_bytes.max(CHUNK_BYTES_MIN)).await)?;
        if let Some(len) = frame_len(&bytes).filter(|len| *len > bytes.len()) {
            bytes = bytes_of(self.read(file, offset, len as u64).await)?;
        }
        match valid_prefix(file, offset, &bytes) {
            0 => Err(LsmError::Corrupt { file: file.name(), offset }),
            len => Ok(bytes.slice(..len)),
        }
    }
}

/// Returns the total length of the valid frames at the start of `bytes`, which were read at
/// `offset` of `file`.
fn valid_prefix(file: &SortedFile, offset: u64, bytes: &[u8]) -> usize {
    let mut valid = 0;
    while let Some(frame) = frame_len(&bytes[valid..]).and_then(|len| bytes[valid..].get(..len))
        && (FramePosition { file: file.name().0, offset: offset + valid as u64 }).verifies(frame)
    {
        valid += frame.len();
    }
    valid
}

/// The receiving end of a file's transfer. The file gets its name only when it is complete, so a
/// damaged copy stays readable until then. Dropping the receiver discards the partial copy.
#[derive(Debug)]
pub struct FileReceiver {
    space: FileSpace,
    file: Rc<SortedFile>,
    output: Option<OutputFile>,
    /// The path of the partial copy, while there is one.
    partial: Option<Arc<str>>,
}

impl FileReceiver {
    /// Starts receiving `file`.
    pub async fn create(space: &FileSpace, file: Rc<SortedFile>) -> Result<FileReceiver, LsmError> {
        let path: Arc<str> = format!("{}.part", file.path).into();
        let output = Some(space.create(path.clone()).await?);
        Ok(FileReceiver { space: space.clone(), file, output, partial: Some(path) })
    }

    /// Returns the offset of the next chunk, or `None` once the file is complete.
    pub fn next_offset(&self) -> Option<u64> {
        self.output.as_ref().map(|output| output.len)
    }

    /// Verifies and writes the next chunk. After the last one, the file is present and its contents
    /// are durable.
    pub async fn append(&mut self, chunk: Bytes) -> Result<(), LsmError> {
        let (file, mut output) = (&self.file, self.output.take().expect("the file is incomplete"));
        let offset = output.len;
        let is_valid = !chunk.is_empty() && valid_prefix(file, offset, &chunk) == chunk.len();
        if !is_valid || offset + chunk.len() as u64 > file.bytes() {
            return Err(LsmError::Corrupt { file: file.name(), offset });
        }
        output.append(chunk).await?;
        if output.len < file.bytes() {
            self.output = Some(output);
            return Ok(());
        }
        output.finish().await?;
        let from = self.partial.clone().expect("the copy has not been renamed");
        self.space.run(DiskOp::Rename { from, to: file.path.clone() }).await?;
        self.partial = None;
        file.is_present.set(true);
        file.damaged_at.set(None);
        Ok(())
    }
}

impl Drop for FileReceiver {
    fn drop(&mut self) {
        self.output = None;
        if let Some(path) = self.partial.take() {
            drop(self.space.run(DiskOp::Remove { path }));
        }
    }
}
