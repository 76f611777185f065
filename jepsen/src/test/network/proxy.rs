//! A TCP proxy between the nodes, which lets the nemesis partition the network.
//!
//! Each instance advertises a proxy port, and the proxy forwards traffic from there to the
//! instance:
//!
//! ```text
//!   n1 ──▶ port that n2 advertises ──▶ port that n2 listens on
//! ```
//! The proxy identifies the connecting node from the first frame. Data on a cut link is held back
//! and delivered when the link heals, as TCP retransmission would do after a period of total packet
//! loss. Connections are not reset.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::rc::Rc;
use std::thread::JoinHandle;
use std::time::Duration;

use basalt_jepsen::nemesis::Link;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{LocalSet, spawn_local};

use super::instance_address;

/// Buffer size for the first frame of a connection, which is always smaller.
const HELLO_BYTES_MAX: usize = 4096;
const BUFFER_BYTES: usize = 64 << 10;

/// A proxy with one port per instance. A background thread serves it until this is dropped.
pub struct Proxy {
    cuts: Option<watch::Sender<BTreeSet<Link>>>,
    thread: Option<JoinHandle<()>>,
}

/// The way to one instance.
struct Route {
    /// The index of the instance's node.
    node: usize,
    /// The advertised address, as it appears in the instance's first frame.
    advertised: String,
    listen: SocketAddr,
}

impl Proxy {
    /// Forwards the `advertised` address of each node to its address in `listen`, and likewise the
    /// following ports, `instances` in all. The nodes need not be running yet.
    pub fn start(
        advertised: &[SocketAddr],
        listen: &[SocketAddr],
        instances: u16,
    ) -> Result<Proxy, String> {
        let failed = |error: std::io::Error| format!("cannot open a port: {error}");
        let (mut listeners, mut routes) = (Vec::new(), Vec::new());
        for (node, (advertised, listen)) in advertised.iter().zip(listen).enumerate() {
            for number in 0..instances {
                let advertised = instance_address(*advertised, number);
                let listener = StdListener::bind(advertised).map_err(failed)?;
                listener.set_nonblocking(true).map_err(failed)?;
                listeners.push(listener);
                let listen = instance_address(*listen, number);
                routes.push(Route { node, advertised: advertised.to_string(), listen });
            }
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(failed)?;
        let (cuts, receiver) = watch::channel(BTreeSet::new());
        let thread = std::thread::spawn(move || {
            LocalSet::new().block_on(&runtime, serve(listeners, routes.into(), receiver));
        });
        Ok(Proxy { cuts: Some(cuts), thread: Some(thread) })
    }

    /// Replaces the set of blocked links. Data held back on links that are no longer blocked is
    /// delivered.
    pub fn cut(&self, links: &BTreeSet<Link>) {
        if let Some(cuts) = &self.cuts {
            cuts.send_replace(links.clone());
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.cuts = None;
        if let Some(thread) = self.thread.take() {
            // A panic in the proxy thread cannot be handled during drop.
            let _ = thread.join();
        }
    }
}

type Cuts = watch::Receiver<BTreeSet<Link>>;

/// Accepts connections on `listeners`, and proxies each along the route with the same position in
/// `routes`. `cuts` publishes the set of blocked links. Returns when its sender is dropped.
async fn serve(listeners: Vec<StdListener>, routes: Rc<[Route]>, mut cuts: Cuts) {
    for (position, listener) in listeners.into_iter().enumerate() {
        let listener = TcpListener::from_std(listener).expect("the listener is nonblocking");
        let (routes, cuts) = (routes.clone(), cuts.clone());
        spawn_local(async move {
            loop {
                match listener.accept().await {
                    Ok((caller, _)) => {
                        let (routes, cuts) = (routes.clone(), cuts.clone());
                        // Errors are expected, because either side may close the connection at any
                        // time.
                        spawn_local(async move {
                            proxy_connection(caller, &routes[position], &routes, cuts).await.ok()
                        });
                    }
                    // Retry after a delay, because errors such as running out of file descriptors
                    // are transient.
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        });
    }
    while cuts.changed().await.is_ok() {}
}

/// Proxies the connection `caller` to the instance `callee` until either side closes it. Data is
/// held back in each direction while `cuts` lists that link as blocked.
async fn proxy_connection(
    mut caller: TcpStream,
    callee: &Route,
    routes: &[Route],
    mut cuts: Cuts,
) -> std::io::Result<()> {
    // The first frame is sent in a single write, so one read is assumed to return all of it.
    let mut hello = vec![0; HELLO_BYTES_MAX];
    let count = caller.read(&mut hello).await?;
    let hello = &hello[..count];
    let from = identify_caller(hello, routes);
    let [forward, reverse] = match from {
        Some(from) => {
            [(from, callee.node), (callee.node, from)].map(|(from, to)| Some(Link { from, to }))
        }
        None => [None; 2],
    };
    wait_until_healed(&mut cuts, forward).await;
    let mut node = TcpStream::connect(callee.listen).await?;
    caller.set_nodelay(true)?;
    node.set_nodelay(true)?;
    node.write_all(hello).await?;
    let (from_caller, to_caller) = caller.into_split();
    let (from_node, to_node) = node.into_split();
    tokio::select! {
        ended = pump(from_caller, to_node, forward, cuts.clone()) => ended,
        ended = pump(from_node, to_caller, reverse, cuts) => ended,
    }
}

/// Returns the index of the node whose instance is named in `hello`, the first frame of a
/// connection. Returns `None` for another client, such as `basalt status`.
fn identify_caller(hello: &[u8], routes: &[Route]) -> Option<usize> {
    let is_named = |address: &[u8]| hello.windows(address.len()).any(|part| part == address);
    routes.iter().find(|route| is_named(route.advertised.as_bytes())).map(|route| route.node)
}

async fn pump(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    link: Option<Link>,
    mut cuts: Cuts,
) -> std::io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let count = from.read(&mut buffer).await?;
        wait_until_healed(&mut cuts, link).await;
        if count == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..count]).await?;
    }
}

/// Waits until `link` is not cut. Returns immediately for `None`.
async fn wait_until_healed(cuts: &mut Cuts, link: Option<Link>) {
    if let Some(link) = link {
        // An error means that the proxy is shutting down, which also ends this task.
        let _ = cuts.wait_for(|cuts| !cuts.contains(&link)).await;
    }
}
