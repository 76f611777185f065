//! Grants, each of which lets an instance read or create one object of a backup.
//!
//! The command's secrets never leave it. For S3, a grant has a presigned URL, which is valid for
//! one operation and a short time. For an encrypted object, it has the public keys to encrypt for,
//! or the key of that one file.

use std::cell::OnceCell;
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use basalt_core::backup::environment::{Cipher, Objects};
use basalt_core::backup::protocol::{decode, encode};
use basalt_core::backup::tasks::Task;
use basalt_core::base::{SqlError, SqlResult, SqlState, wire_enum, wire_struct};
use basalt_net::tls_client::{self, Verification};
use bytes::Bytes;
use reqwest::{Client, StatusCode};
use rustls::RootCertStore;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::age::{HEADER_PREFIX_BYTES, Keys, ObjectKeys};
use super::store::{Creation, Store};
use super::timeouts::{STALL_TIMEOUT, upload_timeout};
use crate::format_error_chain;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The delays before the attempts of a request. After the last one, the command takes over.
const ATTEMPT_DELAYS_MS: [u64; 3] = [0, 200, 1_000];
/// The maximum size of an object in bytes, far above what a backup writes.
const OBJECT_BYTES_MAX: usize = 256 << 20;

/// The access to the object of one task. It is secret, and so has no debug output.
struct Grant {
    location: Location,
    keys: ObjectKeys,
}

enum Location {
    /// The absolute path of the directory of the backups.
    Directory(String),
    Url(String),
}

/// The HTTP client of a worker thread, which is created on first use.
#[derive(Default)]
pub struct HttpClient(OnceCell<Result<(Runtime, Client), String>>);

/// The object of a grant, as the store of its task.
pub enum GrantedObject {
    File(Store),
    Url { url: String, keys: Keys, client: Rc<HttpClient> },
}

fn failed(reason: impl std::fmt::Display) -> SqlError {
    SqlError::new(SqlState::IoError, reason.to_string())
}

/// Returns the encoded grant for the object of `task`, or `None` if only the command can access it.
pub fn issue(store: &Store, task: &Task) -> SqlResult<Option<Bytes>> {
    // A task can outlive the attempt that has started it, and must not overwrite a later one's
    // object.
    if task.needs_conditional_write() && store.creation != Creation::Atomic {
        return Ok(None);
    }
    let location = match store.directory() {
        Some(path) => path.to_str().map(|path| Location::Directory(path.to_owned())),
        None => store.presign(task)?.map(Location::Url),
    };
    let Some(location) = location else { return Ok(None) };
    let mut keys = store.keys.public_part();
    if !task.is_write() && store.keys.has_identities() {
        for bytes in HEADER_PREFIX_BYTES {
            if keys.file_key.is_none() {
                keys.file_key = store.keys.file_key(&store.prefix_of(&task.object, bytes)?);
            }
        }
    }
    Ok(Some(encode(&Grant { location, keys })))
}

impl GrantedObject {
    /// Opens the encoded `grant`. Fails with `58030` if its directory does not exist here.
    pub fn open(grant: Bytes, client: &Rc<HttpClient>) -> SqlResult<GrantedObject> {
        let Grant { location, keys } = decode(grant)?;
        let keys = Keys::for_object(keys).ok_or_else(|| failed("invalid public key"))?;
        match location {
            Location::Url(url) => Ok(GrantedObject::Url { url, keys, client: client.clone() }),
            Location::Directory(path) => Store::open(&format!("file://{path}"), keys)
                .map(GrantedObject::File)
                .map_err(|error| failed(format_error_chain(&error))),
        }
    }
}

impl Objects for GrantedObject {
    async fn create(&mut self, name: &str, contents: Bytes) -> SqlResult<bool> {
        match self {
            GrantedObject::File(store) => {
                let path = store.directory().expect("the store is a directory").join(name);
                let permissions = file_permissions(&path)?;
                let is_new = store.create(name, contents).await?;
                if is_new {
                    std::fs::set_permissions(&path, permissions).map_err(failed)?;
                }
                Ok(is_new)
            }
            GrantedObject::Url { url, client, .. } => match client.send(url, Some(contents))?.0 {
                StatusCode::PRECONDITION_FAILED | StatusCode::NOT_MODIFIED => Ok(false),
                status if status.is_success() => Ok(true),
                status => Err(refused(status)),
            },
        }
    }

    /// Fails if the object is missing, because the same path or URL may lead the command elsewhere.
    async fn get(&mut self, name: &str) -> SqlResult<Option<Bytes>> {
        let contents = match self {
            GrantedObject::File(store) => store.get(name).await?,
            GrantedObject::Url { url, client, .. } => match client.send(url, None)? {
                (StatusCode::OK, contents) => Some(contents),
                (status, _) => return Err(refused(status)),
            },
        };
        contents.map(Some).ok_or_else(|| failed(format_args!("there is no file \"{name}\"")))
    }

    fn cipher(&self) -> Option<&dyn Cipher> {
        match self {
            GrantedObject::File(store) => store.cipher(),
            GrantedObject::Url { keys, .. } => Some(keys),
        }
    }
}

/// Returns the permissions for a new file at `path`, which follow those of the folder that the
/// command has created. Fails unless the command's user would own the file.
fn file_permissions(path: &Path) -> SqlResult<Permissions> {
    let folder = path.parent().unwrap_or(path);
    let metadata = std::fs::metadata(folder)
        .map_err(|error| failed(format_args!("cannot open {}: {error}", folder.display())))?;
    if metadata.uid() != rustix::process::geteuid().as_raw() {
        return Err(failed(format_args!("{} belongs to another user", folder.display())));
    }
    Ok(Permissions::from_mode(metadata.mode() & 0o660))
}

/// Returns the error for a response with `status`. Its body is omitted, as it can quote the URL.
fn refused(status: StatusCode) -> SqlError {
    failed(format_args!("the store responds with status {status}"))
}

impl HttpClient {
    /// Creates the object at `url` with `contents`, or reads it for `None`. Returns the status and
    /// the body of the response.
    fn send(&self, url: &str, contents: Option<Bytes>) -> SqlResult<(StatusCode, Bytes)> {
        let started = self.0.get_or_init(|| start().map_err(|error| format_error_chain(&error)));
        let (runtime, client) = started.as_ref().map_err(failed)?;
        let mut response = Err(failed("no attempt was made"));
        for delay_ms in ATTEMPT_DELAYS_MS {
            std::thread::sleep(Duration::from_millis(delay_ms));
            response = runtime.block_on(request(client, url, contents.clone()));
            let is_final = |status: StatusCode| {
                !status.is_server_error()
                    && ![StatusCode::TOO_MANY_REQUESTS, StatusCode::CONFLICT].contains(&status)
            };
            if response.as_ref().is_ok_and(|(status, _)| is_final(*status)) {
                break;
            }
        }
        response
    }
}

fn start() -> anyhow::Result<(Runtime, Client)> {
    // Plain HTTP must work on a system without certificates.
    let roots = tls_client::read_roots(None).unwrap_or_else(|_| RootCertStore::empty());
    let client = Client::builder()
        .tls_backend_preconfigured(tls_client::config(Verification::Full, roots))
        .redirect(reqwest::redirect::Policy::none())
        // Nothing polls a connection between two requests, so its end would go unnoticed.
        .pool_max_idle_per_host(0)
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_user_timeout(STALL_TIMEOUT)
        .build()?;
    Ok((tokio::runtime::Builder::new_current_thread().enable_all().build()?, client))
}

async fn request(
    client: &Client,
    url: &str,
    contents: Option<Bytes>,
) -> SqlResult<(StatusCode, Bytes)> {
    let describe = |error: reqwest::Error| failed(format_error_chain(&error.without_url().into()));
    let stalled = |_| failed("the store does not respond");
    let (request, header_timeout) = match contents {
        Some(body) => {
            let (mut request, timeout) = (client.put(url), upload_timeout(body.len()));
            // The signed headers are listed in the URL. They lack this one if the store refuses it.
            if url.split_once('?').is_some_and(|(_, query)| query.contains("if-none-match")) {
                request = request.header("if-none-match", "*");
            }
            (request.body(body), timeout)
        }
        None => (client.get(url), STALL_TIMEOUT),
    };
    let sent = timeout(header_timeout, request.send()).await;
    let mut response = sent.map_err(stalled)?.map_err(describe)?;
    let expected = response.content_length().unwrap_or(0).min(OBJECT_BYTES_MAX as u64);
    let mut body = Vec::with_capacity(expected as usize);
    while let Some(chunk) =
        timeout(STALL_TIMEOUT, response.chunk()).await.map_err(stalled)?.map_err(describe)?
    {
        if body.len() + chunk.len() > OBJECT_BYTES_MAX {
            return Err(failed("the object is too large"));
        }
        body.extend_from_slice(&chunk);
    }
    Ok((response.status(), body.into()))
}

wire_struct!(Grant { location, keys });
wire_enum!(Location {
    0 = Directory(path),
    1 = Url(url),
});
