//! Runs a reactor on a dedicated thread, optionally pinned to a core.

use std::sync::Arc;
use std::thread::JoinHandle;

use basalt_core::runtime::StopReason;
use tokio::sync::watch;

use crate::affinity::CpuAffinity;
use crate::disk::DataDir;
use crate::fd_limit::ConnectionBudget;
use crate::mailbox::Neighbors;
use crate::reactor::{self, BoundAddresses, Config, StartError};
use crate::state_machine::Machine;
use crate::tokio_platform::{Tls, TokioPlatform, block_on};
use crate::wakeup::Doorbell;

/// The configuration of an instance's thread.
#[derive(Debug)]
pub struct ThreadConfig {
    /// The thread name, as shown in logs and `top`.
    pub name: String,
    /// The core to pin the thread to, or `None` to leave it unpinned.
    pub core: Option<usize>,
    pub data_dir: DataDir,
    pub reactor: Config,
    /// The TLS configuration for clients and peers, which can be reloaded. `None` disables TLS.
    pub tls: Option<watch::Receiver<Tls>>,
}

/// A handle to the thread of a running instance.
#[derive(Debug)]
pub struct InstanceThread {
    doorbell: Arc<Doorbell>,
    thread: JoinHandle<()>,
}

impl InstanceThread {
    /// Starts an instance on a new thread, with `neighbors` as its mailboxes to the other instances
    /// of the process. On that thread, `make` builds the state machine from the bound addresses and
    /// a random seed, and `on_exit` receives the stop reason or startup error.
    pub fn spawn<M: Machine>(
        config: ThreadConfig,
        neighbors: Neighbors<M::Msg>,
        make: impl FnOnce(&BoundAddresses, [u8; 32]) -> M + Send + 'static,
        on_exit: impl FnOnce(Result<StopReason, StartError>) + Send + 'static,
    ) -> Result<InstanceThread, StartError> {
        let doorbell = neighbors.doorbell().clone();
        let thread = std::thread::Builder::new()
            .name(config.name.clone())
            .stack_size(basalt_core::base::limits::STACK_BYTES)
            .spawn(move || on_exit(run(config, neighbors, make)))
            .map_err(StartError::Thread)?;
        Ok(InstanceThread { doorbell, thread })
    }

    /// Requests a graceful shutdown, in which the instance transfers leadership before it stops.
    pub fn request_shutdown(&self) {
        self.doorbell.request_shutdown();
    }

    /// Stops the instance as if its process had been killed: it handles no further event, and its
    /// sockets close. Disk operations that it has already submitted still complete.
    pub fn kill(&self) {
        self.doorbell.request_kill();
    }

    /// Waits for the thread to exit.
    pub fn join(self) {
        // A panic has already been printed, and the caller notices that `on_exit` was never called.
        let _ = self.thread.join();
    }
}

fn run<M: Machine>(
    mut config: ThreadConfig,
    neighbors: Neighbors<M::Msg>,
    make: impl FnOnce(&BoundAddresses, [u8; 32]) -> M + 'static,
) -> Result<StopReason, StartError> {
    let instances = neighbors.addresses().count() + 1;
    let budget = ConnectionBudget::for_process(
        instances,
        config.reactor.connections_max,
        config.tls.is_some() || config.reactor.shared_ports.is_some(),
    );
    config.reactor.connections_max = budget.clients;
    config.reactor.peer_connections_max = config.reactor.peer_connections_max.min(budget.peers);
    // The disk threads keep the unpinned affinity, so that they do not compete with the reactor for
    // its core.
    let disk_cores = CpuAffinity::current().ok();
    if let Some(core) = config.core {
        let pinned = CpuAffinity::single(core).and_then(|one| one.apply());
        pinned.map_err(|source| StartError::Pin { core, source })?;
    }
    let platform = TokioPlatform::new(config.data_dir.path().to_owned(), disk_cores, config.tls);
    block_on(reactor::run(platform, config.reactor, neighbors, make)).map_err(StartError::Thread)?
}
