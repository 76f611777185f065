//! Implements [`Platform`] with madsim's clock, network and tasks, and the simulator's disk.

use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use basalt_core::runtime::{Mono, Now, Wall};
use basalt_net::platform::{Endpoint, Listener, Platform};
use basalt_net::shared_port::DetachedSocket;
use basalt_net::{Doorbell, Secrets, StartError};
use basalt_sim::disk::Disk;
use madsim::net::TcpListener;
use madsim::rand::{RngCore, thread_rng};
use madsim::time::{TimeHandle, sleep};
use tokio::sync::watch;

use crate::disk::SimDisk;
use crate::socket::{self, SimReader, SimWriter};

/// The TCP port that replaces the admin console's Unix socket, which madsim does not support.
const ADMIN_PORT: u16 = 1_001;

/// The state of an instance's machine that outlives its processes. Each instance has its own disk.
pub struct Machine {
    pub name: String,
    pub ip: String,
    /// The position of the instance in its process, which is added to each of its ports.
    pub position: u16,
    /// The offset by which the machine's wall clock is ahead.
    pub clock_ahead: Duration,
    disk: Mutex<Disk>,
    /// The reason why the process exited by itself, which is always a test failure in a sweep.
    ended: Mutex<Option<String>>,
}

impl Machine {
    pub fn new(name: String, ip: String, clock_ahead: Duration, disk: Disk) -> Machine {
        let (disk, ended) = (Mutex::new(disk), Mutex::new(None));
        Machine { name, ip, position: 0, clock_ahead, disk, ended }
    }

    fn address(&self, first_port: u16) -> String {
        format!("{}:{}", self.ip, first_port + self.position)
    }

    pub fn peer_address(&self) -> String {
        self.address(3301)
    }

    pub fn pg_address(&self) -> String {
        self.address(4327)
    }

    pub fn http_address(&self) -> String {
        self.address(5327)
    }

    pub fn admin_address(&self) -> String {
        self.address(ADMIN_PORT)
    }

    pub fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_ended(&self, outcome: Result<impl std::fmt::Debug, StartError>) {
        let message = match outcome {
            Ok(reason) => format!("{} stopped: {reason:?}", self.name),
            Err(error) => format!("{} did not start: {error}", self.name),
        };
        *self.ended.lock().unwrap_or_else(PoisonError::into_inner) = Some(message);
    }

    pub fn ended(&self) -> Option<String> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Returns the shared secrets that all instances of the cluster use.
pub fn cluster_secrets() -> watch::Receiver<Secrets> {
    let secrets = Secrets::parse(&Secrets::new_file([7; 32])).expect("a new secrets file parses");
    watch::channel(secrets).1
}

/// Returns the simulated time since the start of the run, in nanoseconds.
pub fn elapsed_ns() -> u64 {
    TimeHandle::current().elapsed().as_nanos() as u64
}

/// The [`Platform`] of one simulated process.
#[derive(Clone)]
pub struct SimPlatform {
    machine: Arc<Machine>,
    /// The simulated time at which the process started, which is 0 on its monotonic clock.
    start_ns: u64,
}

impl SimPlatform {
    /// Creates the platform for a process that starts now.
    pub fn new(machine: Arc<Machine>) -> SimPlatform {
        SimPlatform { machine, start_ns: elapsed_ns() }
    }
}

impl Platform for SimPlatform {
    type Listener = SimListener;
    type Reader = SimReader;
    type Writer = SimWriter;
    type Disk = SimDisk;

    fn now(&self) -> Now {
        let wall = SystemTime::now() + self.machine.clock_ahead;
        let wall = wall.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Now { mono: Mono(elapsed_ns() - self.start_ns), wall: Wall(wall.as_micros() as u64) }
    }

    fn seed(&self) -> [u8; 32] {
        let mut seed = [0; 32];
        thread_rng().fill_bytes(&mut seed);
        seed
    }

    async fn listen(&self, endpoint: &Endpoint) -> io::Result<SimListener> {
        let address = match endpoint {
            Endpoint::Tcp(address) => address.clone(),
            Endpoint::Unix(_) => self.machine.admin_address(),
        };
        Ok(SimListener(TcpListener::bind(address).await?))
    }

    async fn connect(&self, address: &str) -> io::Result<(SimReader, SimWriter)> {
        socket::connect(address).await
    }

    fn detach(
        &self,
        reader: SimReader,
        writer: SimWriter,
    ) -> Result<DetachedSocket, (SimReader, SimWriter)> {
        Ok(socket::detach(reader, writer))
    }

    fn attach(&self, socket: DetachedSocket) -> io::Result<(SimReader, SimWriter)> {
        Ok(socket::attach(socket))
    }

    async fn sleep(&self, duration: Duration) {
        sleep(duration).await;
    }

    async fn yield_now(&self) {
        madsim::task::yield_now().await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        madsim::task::spawn_local(task);
    }

    fn disk(&self, doorbell: Arc<Doorbell>) -> io::Result<SimDisk> {
        Ok(SimDisk::start(self.machine.clone(), doorbell))
    }
}

/// A madsim TCP listener.
pub struct SimListener(TcpListener);

impl Listener for SimListener {
    type Reader = SimReader;
    type Writer = SimWriter;

    async fn accept(&self) -> io::Result<(SimReader, SimWriter, String)> {
        let (stream, remote) = self.0.accept().await?;
        let (reader, writer) = socket::split(stream);
        Ok((reader, writer, remote.to_string()))
    }

    fn address(&self) -> String {
        self.0.local_addr().map(|address| address.to_string()).unwrap_or_default()
    }
}
