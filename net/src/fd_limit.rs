//! Budgeting of the process's file descriptors.
//!
//! Unauthenticated remote hosts control how many connections arrive, so connections must never use
//! up the descriptors that the WAL needs for its next segment:
//!
//! ```text
//!   process limit ÷ instances = share
//!   share:  files, listeners, refusals, HTTP, outbound links │ peers │ clients
//!           RESERVED, at most half                           │ ¼     │ ¾ of the rest
//! ```
//!
//! Other processes can still exhaust the system-wide limit, in which case
//! [`retry_on_fd_exhaustion`] waits for a descriptor.

use std::io;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use crate::reactor::PEER_CONNECTIONS_MAX;

/// The descriptors reserved for everything but clients and inbound peers: 64 refusals, 64 HTTP
/// connections, one turn's accepts on three listeners, and the WAL files.
const RESERVED: usize = 320;
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum numbers of client and inbound peer connections of one instance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionBudget {
    pub clients: usize,
    pub peers: usize,
}

impl ConnectionBudget {
    /// Computes the budget of one of this process's `instances`, which is configured for `clients`
    /// connections. Logs a warning if the open file limit allows fewer.
    ///
    /// With `has_handshakes`, as many descriptors again are set aside for clients that are still
    /// negotiating encryption, or waiting to be assigned to an instance.
    pub fn for_process(instances: usize, clients: usize, has_handshakes: bool) -> ConnectionBudget {
        let limit = getrlimit(Resource::Nofile).current;
        let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let budget = ConnectionBudget::for_share(limit / instances.max(1), clients, has_handshakes);
        if budget.clients < clients {
            tracing::warn!(
                wanted = clients,
                allowed = budget.clients,
                "open file limit is {limit}; reducing the client connection limit"
            );
        }
        budget
    }

    fn for_share(share: usize, clients: usize, has_handshakes: bool) -> ConnectionBudget {
        let available = share - RESERVED.min(share / 2);
        let peers = (available / 4).min(PEER_CONNECTIONS_MAX);
        let clients_max = if has_handshakes { (available - peers) / 2 } else { available - peers };
        ConnectionBudget { clients: clients.min(clients_max), peers }
    }
}

/// Runs `action`, retrying for up to `RETRY_TIMEOUT` while it fails for lack of file descriptors.
/// Blocks the calling thread.
pub fn retry_on_fd_exhaustion<T>(mut action: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match action() {
            Err(error) if is_exhaustion(&error) && Instant::now() < deadline => {
                std::thread::sleep(RETRY_INTERVAL);
            }
            outcome => return outcome,
        }
    }
}

fn is_exhaustion(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_descriptors_for_the_log() {
        let budget = |share, clients| {
            let ConnectionBudget { clients, peers } =
                ConnectionBudget::for_share(share, clients, false);
            (clients, peers)
        };
        assert_eq!(
            ConnectionBudget::for_share(1_024, 10_000, true),
            ConnectionBudget { clients: 264, peers: 176 }
        );
        assert_eq!(budget(20_000, 10_000), (10_000, 4_920));
        assert_eq!(budget(usize::MAX, 10_000), (10_000, PEER_CONNECTIONS_MAX));
        assert_eq!(budget(1_024, 10_000), (528, 176));
        assert_eq!(budget(256, 10_000), (96, 32));
        assert_eq!(budget(256, 7), (7, 32));
        assert_eq!(budget(0, 7), (0, 0));
    }

    #[test]
    fn only_descriptor_exhaustion_is_retried() {
        let mut tries = 0;
        let outcome = retry_on_fd_exhaustion(|| {
            tries += 1;
            if tries < 3 { Err(Errno::MFILE.into()) } else { Ok(tries) }
        });
        assert_eq!(outcome.unwrap(), 3);
        let outcome: io::Result<()> = retry_on_fd_exhaustion(|| {
            tries += 1;
            Err(Errno::NOENT.into())
        });
        assert_eq!((outcome.is_err(), tries), (true, 4));
    }
}
