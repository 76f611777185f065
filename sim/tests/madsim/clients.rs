//! Drives the simulator's clients over madsim's network. They use the PostgreSQL protocol, retry,
//! and fail over when their instance does not respond.

use std::cell::{Cell, RefCell};
use std::future::{Future, pending, poll_fn};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use basalt_core::runtime::Rng;
use basalt_net::platform::{Reader, Writer};
use basalt_sim::faults::FaultKind;
use basalt_sim::feature::Feature;
use basalt_sim::plan::{ClientPlan, Fault, Plan, Topology};
use basalt_sim::workload::operations::{self, Role};
use basalt_sim::workload::{
    Client, ClientAction, ClusterView, History, Input, Problem, SetupOption, generate_clients,
    generate_transactions,
};
use madsim::time::timeout;

use crate::cluster::NODES;
use crate::platform::{Machine, elapsed_ns};
use crate::socket::{self, SimReader, SimWriter};

const ALL: [u16; NODES] = [0, 1, 2, 3, 4, 5];

/// The state shared by all clients of a run.
pub struct ClientPool {
    machines: Vec<Arc<Machine>>,
    pub history: Rc<RefCell<History>>,
    /// Whether the fault phase is over, so that clients skip their think time.
    pub skip_think_time: Cell<bool>,
    /// The first protocol violation by a server, if any.
    pub protocol_error: RefCell<Option<String>>,
    running: Cell<usize>,
    /// A description of each client's state, which is empty once the client has finished.
    states: RefCell<Vec<String>>,
}

impl ClientPool {
    pub fn new(machines: &[Arc<Machine>]) -> Rc<ClientPool> {
        Rc::new(ClientPool {
            machines: machines.to_vec(),
            history: Rc::default(),
            skip_think_time: Cell::new(false),
            protocol_error: RefCell::default(),
            running: Cell::new(0),
            states: RefCell::default(),
        })
    }

    /// Spawns the client that creates the tables.
    pub fn spawn_installer(self: &Rc<ClientPool>, rng: &Rng) {
        self.drive(operations::installer(
            &plan(),
            &[SetupOption::Statistics],
            rng.fork("installer"),
        ));
    }

    /// Spawns a client that runs the operations of `work`, with its own fork of `rng`.
    pub fn spawn(self: &Rc<ClientPool>, role: Role, work: ClientPlan, rng: &Rng) {
        let id = self.states.borrow().len() as u16;
        let rng = rng.fork(&format!("client/c{id}"));
        self.drive(operations::client(&plan(), id, role, work, &self.history, rng));
    }

    fn drive(self: &Rc<ClientPool>, client: Client) {
        let (id, pool) = (self.states.borrow().len(), self.clone());
        self.states.borrow_mut().push(String::new());
        self.running.set(self.running.get() + 1);
        let driven =
            Driver { id, client, pool: self.clone(), connection: Connection::None, wake_at_ns: 0 };
        madsim::task::spawn_local(async move {
            driven.run().await;
            pool.running.set(pool.running.get() - 1);
        });
    }

    pub fn all_done(&self) -> bool {
        self.running.get() == 0
    }

    /// Describes the states of the clients that have not finished.
    pub fn describe(&self) -> String {
        let states = self.states.borrow();
        states.iter().filter(|state| !state.is_empty()).cloned().collect::<Vec<_>>().join("; ")
    }
}

/// Returns a plan with the options of the clients. They expect faults, which madsim injects.
fn plan() -> Plan {
    let faults = vec![Fault { for_ms: None, ..Fault::new(FaultKind::ProcessKill, 0, 0, &[]) }];
    Plan { features: [Feature::Passwords, Feature::Paced].into(), faults, ..Plan::default() }
}

/// Generates clients with the simulator's mix of statements, and others with list-append
/// transactions, for a fault phase of `chaos_ms`.
pub fn generate_work(chaos_ms: u64, rng: &mut Rng) -> Vec<ClientPlan> {
    let topology = &Topology { latency_us: vec![vec![0]], ..Topology::default() };
    [
        generate_clients(4, 100, chaos_ms, topology, rng),
        generate_transactions(false, chaos_ms, topology, rng),
    ]
    .concat()
}

type Dial = Pin<Box<dyn Future<Output = io::Result<(SimReader, SimWriter)>>>>;

enum Connection {
    None,
    Dialing(Dial),
    Open(SimReader, SimWriter),
}

/// Performs one client's actions on madsim sockets and timers.
struct Driver {
    id: usize,
    client: Client,
    pool: Rc<ClientPool>,
    connection: Connection,
    wake_at_ns: u64,
}

impl Driver {
    async fn run(mut self) {
        while !self.client.is_done() {
            let left = Duration::from_nanos(self.wake_at_ns.saturating_sub(elapsed_ns()));
            let input = timeout(left, self.connection.next_input()).await.unwrap_or(Input::Timer);
            match self.dispatch(input) {
                Ok(actions) => {
                    for action in actions {
                        self.perform(action).await;
                    }
                }
                Err(problem) => {
                    let message = format!("client c{}: {problem:?}", self.id);
                    self.pool.protocol_error.borrow_mut().get_or_insert(message);
                }
            }
            let state = if self.client.is_done() { String::new() } else { self.client.describe() };
            self.pool.states.borrow_mut()[self.id] = state;
        }
    }

    fn dispatch(&mut self, input: Input) -> Result<Vec<ClientAction>, Problem> {
        let is_after_faults = self.pool.skip_think_time.get();
        let view = ClusterView {
            now_ns: elapsed_ns(),
            reachable: ALL.into(),
            is_after_faults,
            ..ClusterView::default()
        };
        self.client.handle(view, input)
    }

    async fn perform(&mut self, action: ClientAction) {
        match action {
            ClientAction::Connect { node, has_password } => {
                let machine = &self.pool.machines[usize::from(node)];
                let address =
                    if has_password { machine.pg_address() } else { machine.admin_address() };
                let dial = async move { socket::connect(&address).await };
                self.connection = Connection::Dialing(Box::pin(dial));
            }
            ClientAction::Send(bytes) => {
                if let Connection::Open(_, writer) = &mut self.connection {
                    // Ignore the error, because the next read detects the closed connection.
                    let _ = write_all(writer, &bytes).await;
                }
            }
            ClientAction::Close => self.connection = Connection::None,
            ClientAction::WakeAt(at_ns) => self.wake_at_ns = at_ns,
            ClientAction::Http { .. } | ClientAction::Notify(_) => {
                unreachable!("these clients neither use HTTP nor have followers")
            }
        }
    }
}

impl Connection {
    /// Waits for the next event on the connection. This is cancellation safe.
    async fn next_input(&mut self) -> Input {
        match self {
            Connection::None => pending().await,
            Connection::Dialing(dial) => {
                if let Ok((reader, writer)) = dial.as_mut().await {
                    *self = Connection::Open(reader, writer);
                    return Input::Opened;
                }
            }
            Connection::Open(reader, _) => {
                if let Some(bytes) = read(reader).await {
                    return Input::Bytes(bytes.into());
                }
            }
        }
        *self = Connection::None;
        Input::Closed
    }
}

/// Reads the next available bytes. Returns `None` at the end of the stream or on an error.
pub async fn read(reader: &mut SimReader) -> Option<Vec<u8>> {
    let mut buffer = vec![0; 16 << 10];
    let read = poll_fn(|context| reader.poll_read(context, &mut buffer)).await;
    let len = read.ok().filter(|len| *len > 0)?;
    buffer.truncate(len);
    Some(buffer)
}

pub async fn write_all(writer: &mut SimWriter, mut bytes: &[u8]) -> io::Result<()> {
    poll_fn(|context| {
        while !bytes.is_empty() {
            let taken = ready!(writer.poll_write(context, &[io::IoSlice::new(bytes)]))?;
            bytes = &bytes[taken..];
        }
        Poll::Ready(Ok(()))
    })
    .await
}
