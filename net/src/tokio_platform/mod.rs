//! The production [`Platform`]: a current-thread tokio runtime and disk threads for each instance.

mod dial;
pub mod ldap;
mod postgres_client;
mod socket;
mod tcp_info;
mod tls;

use std::fs::File;
use std::future::Future;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use basalt_core::plugin::abi::network::{ClientTls, LdapLogin, TcpOptions};
use basalt_core::runtime::{Mono, Now, Wall};

use crate::affinity::CpuAffinity;
use crate::disk::DiskThreads;
use crate::platform::{Endpoint, Platform, TlsNegotiation, TlsRequired};
use crate::shared_port::DetachedSocket;
use crate::wakeup::Doorbell;
pub use socket::{ReadHalf, SocketListener, WriteHalf};
pub use tls::{PeerTls, Tls, TlsError};
use tokio::sync::watch;

/// The number of tasks that run between polls of the sockets. It is large so that one turn sees a
/// whole burst.
const TASKS_PER_POLL: u32 = 512;

/// The [`Platform`] that uses the real clocks, network and disk.
#[derive(Clone, Debug)]
pub struct TokioPlatform {
    data_dir: Arc<PathBuf>,
    /// The CPU affinity of the disk threads. With `None`, they inherit that of the starting thread.
    disk_cores: Option<CpuAffinity>,
    /// The current TLS configuration, or `None` if TLS is disabled.
    tls: Option<watch::Receiver<Tls>>,
}

impl TokioPlatform {
    /// Creates a platform that stores its files in `data_dir`, which the caller must keep locked
    /// while it is in use. Disk threads run on `disk_cores` if given, and TLS is disabled if `tls`
    /// is `None`.
    pub(crate) fn new(
        data_dir: PathBuf,
        disk_cores: Option<CpuAffinity>,
        tls: Option<watch::Receiver<Tls>>,
    ) -> TokioPlatform {
        TokioPlatform { data_dir: Arc::new(data_dir), disk_cores, tls }
    }

    fn tls(&self) -> Option<Tls> {
        self.tls.as_ref().map(|tls| tls.borrow().clone())
    }
}

/// Runs a reactor's future on this thread in a new runtime. The future is spawned as a task,
/// because waking a task avoids the system call needed to wake a runtime's outermost future.
pub fn block_on<T: 'static>(future: impl Future<Output = T> + 'static) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .event_interval(TASKS_PER_POLL)
        .build_local(tokio::runtime::LocalOptions::default())?;
    // The reactor yields explicitly, and tokio's cooperative budget would make writable sockets
    // appear full.
    let task = runtime.spawn_local(tokio::task::unconstrained(future));
    runtime.block_on(task).map_err(io::Error::other)
}

/// Returns 32 cryptographically secure random bytes from the operating system.
pub fn fresh_seed() -> [u8; 32] {
    let mut seed = [0; 32];
    let read = File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut seed));
    read.expect("/dev/urandom must be readable");
    seed
}

/// Reads `CLOCK_BOOTTIME`. The clock of `Instant` stands still while the machine is suspended, so a
/// leader would resume with a lease that has expired for all other members.
fn time_since_boot() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    time.try_into().expect("the time since boot is not negative")
}

impl Platform for TokioPlatform {
    type Listener = SocketListener;
    type Reader = ReadHalf;
    type Writer = WriteHalf;
    type Disk = DiskThreads;

    fn now(&self) -> Now {
        static START: OnceLock<Duration> = OnceLock::new();
        let start = *START.get_or_init(time_since_boot);
        let mono = time_since_boot().saturating_sub(start);
        // A clock set before 1970 reads as 1970.
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Now { mono: Mono(mono.as_nanos() as u64), wall: Wall(wall.as_micros() as u64) }
    }

    fn cpu_time(&self) -> Duration {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
        time.try_into().expect("CPU time is not negative")
    }

    fn seed(&self) -> [u8; 32] {
        fresh_seed()
    }

    async fn listen(&self, endpoint: &Endpoint) -> io::Result<SocketListener> {
        match endpoint {
            Endpoint::Tcp(address) => SocketListener::tcp(address).await,
            Endpoint::Unix(path) => SocketListener::unix(path),
        }
    }

    async fn connect(&self, address: &str) -> io::Result<(ReadHalf, WriteHalf)> {
        socket::connect(address, self.tls()).await
    }

    async fn connect_postgres(
        &self,
        address: &str,
        tls: Option<ClientTls>,
        tcp: TcpOptions,
    ) -> io::Result<(ReadHalf, WriteHalf)> {
        postgres_client::connect(address, tls, tcp).await.map(socket::halves)
    }

    async fn check_ldap(&self, login: LdapLogin) -> io::Result<bool> {
        ldap::check(login, self.disk_cores).await
    }

    fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    fn tls_required(&self) -> TlsRequired {
        self.tls.as_ref().map(|tls| tls.borrow().required).unwrap_or_default()
    }

    fn certificate_expiry(&self) -> Option<i64> {
        self.tls.as_ref()?.borrow().expiry
    }

    async fn negotiate_tls(
        &self,
        negotiation: TlsNegotiation,
        reader: ReadHalf,
        writer: WriteHalf,
    ) -> io::Result<(ReadHalf, WriteHalf)> {
        match (self.tls(), reader, writer) {
            (Some(tls), ReadHalf::Tcp(reader), WriteHalf::Tcp(writer)) => {
                let stream = reader.reunite(writer).map_err(io::Error::other)?;
                Ok(socket::halves(tls.negotiate(stream, negotiation).await?))
            }
            (_, reader, writer) => Ok((reader, writer)),
        }
    }

    fn detach(
        &self,
        reader: ReadHalf,
        writer: WriteHalf,
    ) -> Result<DetachedSocket, (ReadHalf, WriteHalf)> {
        socket::detach(reader, writer).map(|stream| Box::new(stream) as DetachedSocket)
    }

    fn attach(&self, socket: DetachedSocket) -> io::Result<(ReadHalf, WriteHalf)> {
        let stream = socket.downcast().map_err(|_| io::Error::other("unknown kind of socket"))?;
        socket::attach(*stream)
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn yield_now(&self) {
        tokio::task::yield_now().await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        tokio::task::spawn_local(task);
    }

    fn disk(&self, doorbell: Arc<Doorbell>) -> io::Result<DiskThreads> {
        DiskThreads::start(&self.data_dir, doorbell, self.disk_cores)
    }
}
