//! A service's own TCP port, for protocols other than SQL and HTTP.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::time::Duration;

use basalt_plugin_abi::protocol::{HostCall, Reply};

use crate::runtime::{call, unexpected};
use crate::time::micros;
use crate::{PicoContext, internal};

/// The maximum number of bytes that one write sends.
const WRITE_BYTES_MAX: usize = 256 << 10;

/// The error of [`PicoListener::bind`].
pub type PicoListenerError = crate::Error;
/// The error of [`PicoListener::accept`].
pub type PicoStreamError = crate::Error;

/// The TCP port that the server's `--plugin-listen` assigns to a service.
///
/// ```no_run
/// # use basalt_plugin::{CallbackResult, PicoContext};
/// # fn start(context: &PicoContext) -> CallbackResult<()> {
/// use std::io::Write;
///
/// use basalt_plugin::transport::listener::PicoListener;
///
/// let Some(listener) = PicoListener::bind(context)? else { return Ok(()) };
/// let own = context.clone();
/// context.register_job(move |_| {
///     while let Ok((mut stream, _)) = listener.accept() {
///         // A job per connection lets this fiber accept the next one.
///         let _ = own.register_job(move |_| drop(stream.write_all(b"hello\n")));
///     }
/// })?;
/// # Ok(()) }
/// ```
///
/// The port is open for as long as the server runs. While no fiber accepts, for example during an
/// upgrade, clients wait in its queue. Anyone who can reach the port can connect.
#[derive(Debug)]
pub struct PicoListener {
    advertise_address: String,
}

/// A connection from a client. It is closed when it is dropped, or when its service has stopped.
///
/// Reads and writes pause only the calling fiber. They fail in a transaction, and in the code of
/// another service. A write fails if the client has not taken it within a minute.
#[derive(Debug)]
pub struct PicoStream {
    connection: u64,
    /// The bytes that have been received but not yet read.
    unread: VecDeque<u8>,
    thread: PhantomData<*const ()>,
}

impl PicoListener {
    /// Returns the port of the service whose code is running, or `None` if this instance has none
    /// for it.
    ///
    /// # Errors
    /// `55000` outside the service's callbacks, handlers and jobs.
    pub fn bind(_context: &PicoContext) -> Result<Option<PicoListener>, PicoListenerError> {
        let Reply::Address(bound) = call(&HostCall::Listen)? else { return Ok(None) };
        let instance = internal::info()?.address;
        let advertise_address = match (bound.parse::<SocketAddr>(), instance.rsplit_once(':')) {
            (Ok(at), Some((host, _))) if at.ip().is_unspecified() => {
                format!("{host}:{}", at.port())
            }
            _ => bound,
        };
        Ok(Some(PicoListener { advertise_address }))
    }

    /// Waits for a connection, and returns it with the client's address. Call this from a job.
    ///
    /// # Errors
    /// `57P01` once the service is stopping, `55006` if another fiber is already waiting, or
    /// `25001` in a transaction.
    pub fn accept(&self) -> Result<(PicoStream, SocketAddr), PicoStreamError> {
        let Reply::Accepted { connection, peer } = call(&HostCall::Accept)? else {
            return Err(unexpected());
        };
        let stream = PicoStream { connection, unread: VecDeque::new(), thread: PhantomData };
        // The address is unknown if the client has already gone.
        Ok((stream, peer.parse().unwrap_or(SocketAddr::from(([0, 0, 0, 0], 0)))))
    }

    /// Returns the `host:port` at which clients reach the port. A wildcard host is replaced by that
    /// of the instance's `--advertise`.
    pub fn advertise_address(&self) -> &str {
        &self.advertise_address
    }

    /// Returns `false`, because the server does not terminate TLS on these ports. A library such as
    /// `rustls` can run over a [`PicoStream`].
    pub fn is_tls(&self) -> bool {
        false
    }
}

impl PicoStream {
    /// Returns `false`. See [`PicoListener::is_tls`].
    pub fn is_tls(&self) -> bool {
        false
    }

    /// Confirms that `TCP_NODELAY` is set, as it always is.
    ///
    /// # Errors
    /// [`io::ErrorKind::Unsupported`] if `nodelay` is `false`.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        if nodelay { Ok(()) } else { Err(io::ErrorKind::Unsupported.into()) }
    }

    /// Reads as [`Read::read`] does, but waits for at most `timeout`.
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`] if nothing has arrived. The stream remains usable.
    pub fn read_with_timeout(
        &mut self,
        buffer: &mut [u8],
        timeout: Option<Duration>,
    ) -> io::Result<usize> {
        if self.unread.is_empty() && !buffer.is_empty() {
            let request =
                HostCall::Receive { connection: self.connection, timeout_us: timeout.map(micros) };
            match call(&request).map_err(io::Error::other)? {
                Reply::Bytes(bytes) => self.unread = bytes.into(),
                _ => return Err(io::ErrorKind::TimedOut.into()),
            }
        }
        self.unread.read(buffer)
    }
}

impl Read for PicoStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_with_timeout(buffer, None)
    }
}

impl Write for PicoStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(WRITE_BYTES_MAX);
        let request =
            HostCall::Send { connection: self.connection, bytes: bytes[..count].to_vec() };
        call(&request).map(|_| count).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for PicoStream {
    fn drop(&mut self) {
        let _ = call(&HostCall::Close { connection: self.connection });
    }
}
