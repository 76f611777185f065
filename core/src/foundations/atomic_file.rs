//! Small files that are replaced atomically, such as `identity`, `members` and `format`.
//!
//! The structured ones use a common framing:
//!
//! ```text
//! magic   8 bytes
//! version u8
//! …       the payload
//! crc32   u32      over all preceding bytes
//! ```

use basalt_base::codec::{CodecError, CodecResult, Reader, Writer};
use basalt_runtime::{DiskError, DiskErrorKind, DiskOp, OpenMode, Sync};
use basalt_storage::disk::{DiskHandle, ROOT_DIR};
use bytes::Bytes;
use uuid::Uuid;

/// The framing parameters of one kind of file.
pub struct FileFraming {
    /// The name of the file kind, for error messages.
    pub description: &'static str,
    pub magic: [u8; 8],
    pub version: u8,
}

impl FileFraming {
    pub fn encode(&self, write: impl FnOnce(&mut Writer)) -> Bytes {
        let mut w = Writer::new();
        w.raw(&self.magic);
        w.u8(self.version);
        write(&mut w);
        let crc = crc32fast::hash(w.as_slice());
        w.u32(crc);
        w.into_bytes()
    }

    /// Verifies the framing of `bytes` and decodes the payload with `read`.
    ///
    /// # Errors
    /// The file has the wrong magic number, is corrupt, or was written by a newer version.
    pub fn decode<T>(
        &self,
        bytes: Bytes,
        read: impl FnOnce(&mut Reader) -> CodecResult<T>,
    ) -> CodecResult<T> {
        let subject = self.description;
        let Some(body) = bytes.len().checked_sub(4) else {
            return Err(CodecError::Truncated { subject, needed: 4, left: bytes.len() });
        };
        let mut r = Reader::new(bytes.slice(..body), subject);
        if r.raw(8)? != self.magic.as_slice() {
            return r.invalid("invalid magic number");
        }
        let crc = Reader::new(bytes.slice(body..), subject).u32()?;
        if crc != crc32fast::hash(&bytes[..body]) {
            return r.invalid("checksum mismatch");
        }
        // Check the version after the checksum, so that corruption is not taken for a newer file.
        let version = r.u8()?;
        if version != self.version {
            return Err(CodecError::NewerVersion { subject, version: version.into() });
        }
        let value = read(&mut r)?;
        r.finish()?;
        Ok(value)
    }
}

/// Reads a UUID as 16 raw bytes.
pub fn read_uuid(r: &mut Reader) -> CodecResult<Uuid> {
    let bytes = r.raw(16)?;
    Uuid::from_slice(&bytes).or_else(|_| r.invalid("UUID is not 16 bytes long"))
}

/// Reads up to `max` bytes of the file `name`. Returns `None` if the file does not exist.
pub async fn read(disk: &DiskHandle, name: &str, max: u64) -> Result<Option<Bytes>, DiskError> {
    let (file, len) = match disk.open(name, OpenMode::Existing).await {
        Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let bytes = disk.read_all(file, len.min(max)).await;
    disk.close(file).await?;
    Ok(Some(bytes?))
}

/// Replaces the file `name` atomically and durably. After a crash, it has either the old or the new
/// contents.
pub async fn write(disk: &DiskHandle, name: &str, data: Bytes) -> Result<(), DiskError> {
    let new = format!("{name}.new");
    let (file, _) = disk.open(&new, OpenMode::Truncate).await?;
    let written = async {
        disk.run(DiskOp::WriteAt { file, offset: 0, data, then: Sync::Data }).await?;
        disk.run(DiskOp::Sync { file }).await
    };
    let written = written.await;
    disk.close(file).await?;
    written?;
    disk.run(DiskOp::Rename { from: new.into(), to: name.into() }).await?;
    disk.sync_dir(ROOT_DIR).await
}

/// Durably removes the file `name`, if it exists.
pub async fn remove(disk: &DiskHandle, name: &str) -> Result<(), DiskError> {
    match disk.run(DiskOp::Remove { path: name.into() }).await {
        Err(error) if error.kind != DiskErrorKind::NotFound => Err(error),
        _ => disk.sync_dir(ROOT_DIR).await,
    }
}
