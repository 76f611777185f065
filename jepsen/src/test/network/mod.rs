//! The network between the nodes, which the nemesis can disturb.
//!
//! By default, the nodes listen on loopback and reach each other through a [`proxy`], which needs
//! no privileges. The proxy hides a partition from TCP. With network namespaces, a [`router`]
//! delays and drops IP packets instead, so the nodes also face retransmission and connection
//! timeouts.

mod proxy;
mod router;

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::rc::Rc;
use std::time::Duration;

use basalt_jepsen::nemesis::Link;

use proxy::Proxy;
use router::Router;

/// The ports for peers, PostgreSQL clients and HTTP of a node that has its own IP address.
const PORTS: [u16; 3] = [3301, 4327, 5327];

/// The kind of network that connects the nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkKind {
    Loopback,
    /// One network namespace per node, with this round-trip time between data centers.
    Namespaces {
        round_trip: Duration,
    },
}

/// The place of one node in the network.
#[derive(Clone)]
pub struct Host {
    /// The listen addresses for peers, PostgreSQL clients and HTTP.
    pub addresses: [SocketAddr; 3],
    /// The node's network namespace, or `None` if it shares that of the test.
    pub namespace: Option<Rc<File>>,
}

/// A running network. Dropping it disconnects the nodes.
pub struct Network {
    pub hosts: Vec<Host>,
    /// The address that each node advertises to its peers.
    pub advertised: Vec<SocketAddr>,
    forwarder: Forwarder,
}

enum Forwarder {
    Proxy(Proxy),
    Router(Router),
}

impl Network {
    /// Creates a network for `count` nodes, which need not be running yet. Each has `instances`
    /// instances, whose ports follow those of the first.
    pub fn start(kind: NetworkKind, count: usize, instances: u16) -> Result<Network, String> {
        let NetworkKind::Namespaces { round_trip } = kind else {
            let mut ports = free_ports((PORTS.len() + 1) * count, instances)?;
            let advertised = ports.split_off(PORTS.len() * count);
            let host = |&addresses| Host { addresses, namespace: None };
            let hosts: Vec<Host> = ports.as_chunks().0.iter().map(host).collect();
            let proxy = Proxy::start(&advertised, &peer_addresses(&hosts), instances)?;
            return Ok(Network { hosts, advertised, forwarder: Forwarder::Proxy(proxy) });
        };
        let (router, namespaces) = Router::start(count, round_trip)
            .map_err(|error| format!("cannot create the network namespaces: {error}"))?;
        let host = |(node, namespace)| Host {
            addresses: PORTS.map(|port| SocketAddr::from((router::address(node), port))),
            namespace: Some(Rc::new(namespace)),
        };
        let hosts: Vec<Host> = namespaces.into_iter().enumerate().map(host).collect();
        let advertised = peer_addresses(&hosts);
        Ok(Network { hosts, advertised, forwarder: Forwarder::Router(router) })
    }

    /// Blocks all traffic on `links`, and heals all other links.
    pub fn cut(&self, links: &BTreeSet<Link>) {
        match &self.forwarder {
            Forwarder::Proxy(proxy) => proxy.cut(links),
            Forwarder::Router(router) => router.set_loss(links, 100),
        }
    }

    /// Drops `percent` percent of the packets on `links`, and heals all other links.
    ///
    /// # Panics
    /// Panics on a loopback network, whose proxy does not see packets.
    pub fn lose_packets(&self, links: &BTreeSet<Link>, percent: u8) {
        match &self.forwarder {
            Forwarder::Proxy(_) => panic!("packet loss requires network namespaces"),
            Forwarder::Router(router) => router.set_loss(links, percent),
        }
    }

    /// Returns the numbers of forwarded and dropped packets, formatted for the report, or `None`
    /// on a loopback network.
    pub fn packets(&self) -> Option<String> {
        match &self.forwarder {
            Forwarder::Proxy(_) => None,
            Forwarder::Router(router) => Some(router.packets()),
        }
    }
}

fn peer_addresses(hosts: &[Host]) -> Vec<SocketAddr> {
    hosts.iter().map(|host| host.addresses[0]).collect()
}

/// Returns the address of the instance `number` of a node whose first instance has `first`.
pub fn instance_address(first: SocketAddr, number: u16) -> SocketAddr {
    SocketAddr::new(first.ip(), first.port() + number)
}

/// Returns `count` loopback addresses, each of which begins a block of `width` free ports. They are
/// below the ephemeral port range, so that an outgoing connection cannot take one while its node is
/// down.
fn free_ports(count: usize, width: u16) -> Result<Vec<SocketAddr>, String> {
    const RANGE: std::ops::Range<u16> = 10_000..32_000;
    // Derive the starting port from the process ID, so that concurrent tests are unlikely to
    // collide.
    let offset = std::process::id() as usize * 997 % RANGE.len();
    let ports: Vec<SocketAddr> = (RANGE.skip(offset).chain(RANGE))
        .filter(|port| port.is_multiple_of(width))
        .map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
        .filter(|first| (0..width).all(|k| TcpListener::bind(instance_address(*first, k)).is_ok()))
        .take(count)
        .collect();
    match ports.len() == count {
        true => Ok(ports),
        false => Err(format!("cannot find {count} free ports")),
    }
}
