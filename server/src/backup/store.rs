//! Directories and S3 buckets, through the crate `object_store`.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use basalt_core::backup::environment::{Cipher, ObjectStore, Objects};
use basalt_core::backup::tasks::Task;
use basalt_core::base::{SqlError, SqlResult, SqlState};
use bytes::Bytes;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::signer::{HeaderName, HeaderValue, Method, SignedUrlOptions, Signer};
use object_store::{
    ClientConfigKey, Error, GetResultPayload, ListResult, ObjectStoreExt, PutMode, RetryConfig,
    RetryError,
};
use reqwest::StatusCode;
use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;
use tokio::runtime::Runtime;

use super::age::Keys;
use super::timeouts::{STALL_TIMEOUT, upload_timeout};

/// How long one request to S3 is repeated before the job sees an error.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a presigned URL is valid. S3 tolerates as much skew of the command's clock.
const URL_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// The location of a set of backups. Several threads can use its clones at once.
#[derive(Clone)]
pub struct Store {
    objects: Arc<dyn object_store::ObjectStore>,
    /// The same store, through a client without a timeout for reads.
    uploads: Arc<dyn object_store::ObjectStore>,
    /// The folder of the backups within `objects`.
    prefix: Path,
    /// The absolute path of the directory of the backups, or `None` for S3.
    directory: Option<PathBuf>,
    /// The signer of URLs, unless this is a directory or a URL would not suffice for a request.
    signer: Option<Arc<dyn Signer>>,
    pub creation: Creation,
    runtime: Arc<Runtime>,
    pub keys: Arc<Keys>,
}

/// A store's support for creating an object only if it does not exist. S3 needs the header
/// `If-None-Match` for that, and a directory needs hard links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Creation {
    /// The store refuses to replace an object. This is assumed until it turns out otherwise.
    Atomic,
    /// The store accepts the condition, but replaces the object anyway.
    Ignored,
    /// The store fails such a request, so the name is checked before an unconditional write.
    Unsupported,
}

/// Returns the directory that `location` names, or `None` if it is a URL of another kind.
fn directory(location: &str) -> Option<&str> {
    // A mistyped S3 URL must fail, or the backup would silently stay on the local disk.
    let is_url = location.contains("://") || location.starts_with("s3:");
    location.strip_prefix("file://").or((!is_url).then_some(location))
}

impl Store {
    /// Opens `location` as [`Store::open`] does, after creating it if it is a missing directory.
    /// Only the owner can read that, because backups have all data and the password hashes.
    pub fn create(location: &str, keys: Keys) -> Result<Store> {
        if let Some(path) = directory(location) {
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
            created.with_context(|| format!("cannot create directory {path}"))?;
        }
        Store::open(location, keys)
    }

    /// Opens a directory, or `s3://BUCKET[/PREFIX]` with the settings in the `AWS_` variables.
    /// Its objects are encrypted and decrypted with `keys`.
    pub fn open(location: &str, keys: Keys) -> Result<Store> {
        let keys = Arc::new(keys);
        let runtime = Arc::new(tokio::runtime::Builder::new_current_thread().enable_all().build()?);
        if let Some(path) = directory(location) {
            let is_directory =
                std::fs::metadata(path).with_context(|| format!("cannot open {path}"))?.is_dir();
            anyhow::ensure!(is_directory, "{path} is not a directory");
            let files = LocalFileSystem::new_with_prefix(path)?
                .with_fsync(true)
                .with_automatic_cleanup(true);
            let files = Arc::new(files);
            return Ok(Store {
                objects: files.clone(),
                uploads: files,
                prefix: Path::default(),
                directory: Some(std::fs::canonicalize(path)?),
                signer: None,
                creation: Creation::Atomic,
                runtime,
                keys,
            });
        }
        // The URL is not quoted, because it may have credentials.
        let Some(path) = location.strip_prefix("s3://").filter(|path| !path.contains(['@', '?']))
        else {
            bail!("the location of backups must be a directory or s3://BUCKET[/PREFIX]");
        };
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let provider = Arc::unwrap_or_clone(basalt_net::tls_provider());
        // This fails only if a provider is already installed.
        drop(provider.install_default());
        let retry = RetryConfig { retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
        let builder = AmazonS3Builder::from_env();
        let endpoint = builder
            .get_config_value(&AmazonS3ConfigKey::S3Endpoint)
            .or_else(|| builder.get_config_value(&AmazonS3ConfigKey::Endpoint))
            .unwrap_or_default();
        // Every failed request is reported with its URL.
        if endpoint.contains('@') {
            bail!("AWS_ENDPOINT must not contain a user name or password");
        }
        let allow_http: AmazonS3ConfigKey = "aws_allow_http".parse()?;
        let forbids_http =
            builder.get_config_value(&allow_http).is_none_or(|value| value == "false");
        if endpoint.starts_with("http://") && forbids_http {
            bail!("AWS_ENDPOINT is not encrypted: use https://, or set AWS_ALLOW_HTTP=true");
        }
        // A presigned request would silently lack the headers for encryption by the store.
        let encryption: AmazonS3ConfigKey = "aws_server_side_encryption".parse()?;
        let skips_signature = builder.get_config_value(&AmazonS3ConfigKey::SkipSignature);
        let can_sign = builder.get_config_value(&encryption).is_none()
            && skips_signature.is_none_or(|value| value == "false");
        // The builder cannot remove the default timeout of a whole request, only replace it.
        let builder = builder
            .with_bucket_name(bucket)
            .with_retry(retry)
            .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), "24h");
        let read_timeout = AmazonS3ConfigKey::Client(ClientConfigKey::ReadTimeout);
        let stall_timeout = format!("{}s", STALL_TIMEOUT.as_secs());
        let s3 = Arc::new(builder.clone().with_config(read_timeout, stall_timeout).build()?);
        let uploads = Arc::new(builder.with_credentials(s3.credentials().clone()).build()?);
        let signer: Arc<dyn Signer> = s3.clone();
        Ok(Store {
            objects: s3,
            uploads,
            signer: can_sign.then_some(signer),
            creation: Creation::Atomic,
            prefix: Path::parse(prefix)?,
            directory: None,
            runtime,
            keys,
        })
    }

    /// Returns the absolute path of the backups, or `None` if they are in an S3 bucket.
    pub fn directory(&self) -> Option<&std::path::Path> {
        self.directory.as_deref()
    }

    /// Returns a URL that allows exactly the request that `task` makes, or `None` if there is none.
    pub fn presign(&self, task: &Task) -> SqlResult<Option<String>> {
        let Some(signer) = &self.signer else { return Ok(None) };
        let (path, mut options) = (self.path(&task.object), SignedUrlOptions::new());
        let method = if task.is_write() { Method::PUT } else { Method::GET };
        if task.is_write() && self.creation != Creation::Unsupported {
            // With this header in its signature, the URL cannot replace an object.
            let name = HeaderName::from_static("if-none-match");
            options = options.with_signed_header(name, HeaderValue::from_static("*"));
        }
        let signing = signer.signed_url_opts(method, &path, URL_LIFETIME, &options);
        Ok(Some(self.runtime.block_on(signing).map_err(failed)?.to_string()))
    }

    /// Returns the first `bytes` of the object `name`, or all of a shorter one.
    pub fn prefix_of(&self, name: &str, bytes: u64) -> SqlResult<Bytes> {
        let path = self.path(name);
        self.runtime.block_on(self.objects.get_range(&path, 0..bytes)).map_err(failed)
    }

    /// Returns the size of the object `name` in bytes, or `None` if it does not exist.
    pub fn size_of(&self, name: &str) -> SqlResult<Option<u64>> {
        let path = self.path(name);
        match self.runtime.block_on(self.objects.head(&path)) {
            Err(Error::NotFound { .. }) => Ok(None),
            found => found.map(|object| Some(object.size)).map_err(failed),
        }
    }

    fn path(&self, name: &str) -> Path {
        Path::from_iter(self.prefix.parts().chain(Path::from(name).parts()))
    }

    fn put(&self, name: &str, contents: Bytes, mode: PutMode) -> object_store::Result<()> {
        let (path, timeout) = (self.path(name), upload_timeout(contents.len()));
        let put = self.uploads.put_opts(&path, contents.into(), mode.into());
        self.runtime.block_on(async {
            // A write to a directory cannot be canceled.
            if self.directory.is_some() {
                return put.await.map(drop);
            }
            let timed_out = |_| Error::Generic { store: "S3", source: "upload timed out".into() };
            tokio::time::timeout(timeout, put).await.map_err(timed_out)?.map(drop)
        })
    }

    /// Removes the durable object `name` from the kernel's page cache, where a backup would
    /// otherwise displace the files of cold tables. A failure does no harm.
    fn evict(&self, name: &str) {
        if let Some(file) = self.directory.as_ref().and_then(|at| File::open(at.join(name)).ok()) {
            let _ = fadvise(&file, 0, None, Advice::DontNeed);
        }
    }

    /// Removes the folder of the deleted object `name` if only unfinished files are left in it. A
    /// killed command leaves them as `NAME#NUMBER`, which `object_store` neither lists nor deletes.
    fn remove_unfinished(&self, name: &str) -> std::io::Result<()> {
        let Some((directory, (folder, _))) = self.directory.as_ref().zip(name.rsplit_once('/'))
        else {
            return Ok(());
        };
        let (folder, mut unfinished) = (directory.join(folder), Vec::new());
        for entry in std::fs::read_dir(&folder)? {
            let entry = entry?;
            let file = entry.file_name().into_string().unwrap_or_default();
            if file.split_once('#').is_none_or(|(_, number)| number.parse::<u64>().is_err()) {
                return Ok(());
            }
            unfinished.push(entry.path());
        }
        unfinished.iter().try_for_each(std::fs::remove_file)?;
        std::fs::remove_dir(folder)
    }

    fn list(&self, folder: &str) -> SqlResult<ListResult> {
        self.runtime
            .block_on(self.objects.list_with_delimiter(Some(&self.path(folder))))
            .map_err(failed)
    }
}

fn failed(error: Error) -> SqlError {
    SqlError::new(SqlState::IoError, crate::format_error_chain(&error.into()))
}

/// Returns whether `error` shows that a store cannot create an object conditionally.
fn lacks_conditional_writes(error: &Error) -> bool {
    let error: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(error), |error| error.source()).any(|cause| {
        let status = cause.downcast_ref::<RetryError>().and_then(RetryError::status);
        let errno = cause.downcast_ref::<std::io::Error>().and_then(Errno::from_io_error);
        // File systems differ in the error that link(2) returns.
        status == Some(StatusCode::NOT_IMPLEMENTED)
            || matches!(errno, Some(Errno::PERM | Errno::OPNOTSUPP | Errno::NOSYS))
    })
}

impl Objects for Store {
    async fn create(&mut self, name: &str, contents: Bytes) -> SqlResult<bool> {
        if self.creation != Creation::Unsupported {
            match self.put(name, contents.clone(), PutMode::Create) {
                Err(Error::AlreadyExists { .. }) => return Ok(false),
                Err(error) if lacks_conditional_writes(&error) => {}
                created => {
                    return created.map(|()| true).map_err(failed).inspect(|_| self.evict(name));
                }
            }
        }
        if self.size_of(name)?.is_some() {
            return Ok(false);
        }
        self.put(name, contents, PutMode::Overwrite).map_err(failed)?;
        self.creation = Creation::Unsupported;
        self.evict(name);
        Ok(true)
    }

    async fn get(&mut self, name: &str) -> SqlResult<Option<Bytes>> {
        let path = self.path(name);
        let object = match self.runtime.block_on(self.objects.get(&path)) {
            Err(Error::NotFound { .. }) => return Ok(None),
            object => object.map_err(failed)?,
        };
        let GetResultPayload::File(file, path) = &object.payload else {
            return self.runtime.block_on(object.bytes()).map(Some).map_err(failed);
        };
        // The library is not optimized, and would first clear its buffer one byte at a time.
        let (mut file, mut contents) = (file, Vec::new());
        file.read_to_end(&mut contents).map_err(|error| {
            SqlError::new(SqlState::IoError, format!("cannot read {}: {error}", path.display()))
        })?;
        Ok(Some(contents.into()))
    }

    fn cipher(&self) -> Option<&dyn Cipher> {
        Some(&*self.keys)
    }
}

impl ObjectStore for Store {
    async fn folders(&mut self) -> SqlResult<Vec<String>> {
        let folders = self.list("")?.common_prefixes;
        Ok(folders.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    async fn files(&mut self, folder: &str) -> SqlResult<Vec<(String, u64)>> {
        let files = self.list(folder)?.objects.into_iter();
        Ok(files
            .filter_map(|file| Some((file.location.filename()?.to_owned(), file.size)))
            .collect())
    }

    async fn delete(&mut self, name: &str) -> SqlResult<()> {
        match self.runtime.block_on(self.objects.delete(&self.path(name))) {
            Err(Error::NotFound { .. }) => {}
            deleted => deleted.map_err(failed)?,
        }
        // This fails if the folder is gone or another job has just written to it.
        let _ = self.remove_unfinished(name);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::directory;

    #[test]
    fn mistyped_s3_url_is_not_a_directory() {
        for url in ["s3://bucket/prefix", "s3:/bucket/prefix", "s3:bucket"] {
            assert_eq!(directory(url), None);
        }
        assert_eq!(directory("./s3:bucket"), Some("./s3:bucket"));
        assert_eq!(directory("file:///backups"), Some("/backups"));
    }
}
