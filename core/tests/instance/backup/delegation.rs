//! Tests of jobs whose tasks run in the workers of the instances.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_backup::tasks::{Outcome, Task};
use basalt_backup::worker::{self, Worker, is_declined};
use basalt_plugin_abi::network::NetworkRequest;
use basalt_plugin_abi::protocol as abi;

use super::*;

type SharedStore = Rc<RefCell<Store>>;

/// The workers of a cluster's processes.
#[derive(Default)]
pub struct Hosts {
    /// The store that they can reach. Without one, a job delegates nothing.
    store: Option<SharedStore>,
    /// The workers, by node and generation.
    workers: BTreeMap<(usize, u64), Worker>,
    /// The bytes that each node has exchanged with its worker.
    bytes: BTreeMap<usize, usize>,
    /// The node that restarts once it has exchanged more than a batch of rows.
    victim: Option<usize>,
    /// Whether the first attempt of each task fails, and the tasks that have had one.
    is_flaky: bool,
    attempted: Vec<Task>,
    /// The number of attempts that were not made to fail.
    runs: usize,
}

impl Hosts {
    /// Answers the instances' requests to their workers.
    pub fn serve(&mut self, world: &mut World) {
        let Some(store) = &self.store else { return };
        for at in 0..world.nodes.len() {
            for (number, request) in std::mem::take(&mut world.nodes[at].network_requests) {
                let Some(NetworkRequest::BackupTask { task, input }) = abi::decode(&request) else {
                    panic!("unexpected request");
                };
                let worker = self.workers.entry((at, world.nodes[at].generation)).or_default();
                let output = worker.step(task, input.into(), |_| Ok(store.clone()));
                let bytes = self.bytes.entry(at).or_default();
                *bytes += request.len() + output.len();
                if *bytes > 500_000 && self.victim.take_if(|victim| *victim == at).is_some() {
                    world.kill(at);
                    world.start(at);
                    break;
                }
                world.complete_network_request(at, number, &Ok(abi::Reply::Bytes(output.into())));
            }
        }
    }
}

impl<O: ObjectStore> Workers<O> for Cluster {
    async fn run(&mut self, store: &mut O, task: Task) -> SqlResult<Outcome> {
        if self.hosts.is_flaky && !self.hosts.attempted.contains(&task) {
            self.hosts.attempted.push(task);
            return Err(SqlError::new(SqlState::ConnectionFailure, "lost"));
        }
        self.hosts.runs += 1;
        if self.hosts.store.is_some() {
            match self.execute(worker::delegation(&task, Bytes::new()).encode()).await {
                Err(error) if is_declined(&error) => {}
                response => return response.and_then(protocol::decode),
            }
        }
        task.run(self, store).await
    }
}

impl Cluster {
    fn back_up_directly(&mut self, store: &SharedStore) {
        self.hosts.store = Some(store.clone());
        let options = Options { mode: Mode::Incremental, starts_over: false };
        run_blocking(back_up(self, &mut store.clone(), options)).unwrap();
    }

    fn restore_directly(&mut self, store: &SharedStore) {
        self.hosts.store = Some(store.clone());
        run_blocking(restore(self, &mut store.clone(), &restore::Options::default())).unwrap();
    }
}

#[test]
fn every_replica_set_transfers_its_own_rows_and_the_job_carries_none() {
    let (mut source, store) = (source(4), SharedStore::default());
    add_large_table(&mut source);
    source.run("create table everywhere (id int primary key, filler text) distributed globally");
    source.run("insert into everywhere select id, filler from large where id <= 10");
    source.back_up_directly(&store);
    source.run("update large set filler = repeat('y', 8000) where id <= 10");
    source.back_up_directly(&store);
    let mut target = Cluster::empty(4, source.world.nodes[0].config.limits.buckets);
    target.world.run(Duration::from_secs(10));
    target.restore_directly(&store);
    assert_eq!(target.dump(), source.dump());
    for cluster in [&source, &target] {
        let (shares, job) = (&cluster.hosts.bytes, cluster.stream_bytes);
        let total: usize = shares.values().sum();
        assert!(total > 4_000_000 && job < total / 100, "the job has {job} of {total} bytes");
        assert!(shares.values().all(|bytes| *bytes < total * 35 / 100), "{shares:?}");
        assert!(cluster.directed.is_empty());
    }
}

#[test]
fn jobs_survive_the_loss_of_a_worker_within_a_task() {
    let (mut source, store) = (source(2), SharedStore::default());
    add_large_table(&mut source);
    let mut target = Cluster::empty(2, 10);
    (source.hosts.victim, target.hosts.victim) = (Some(1), Some(1));
    source.back_up_directly(&store);
    target.restore_directly(&store);
    assert_eq!((source.hosts.victim, target.hosts.victim), (None, None));
    assert_eq!(target.dump(), source.dump());
}

#[test]
fn failed_task_does_not_start_the_verification_over() {
    let (mut source, store) = (source(2), SharedStore::default());
    source.back_up_directly(&store);
    let runs = [false, true].map(|is_flaky| {
        let mut target = Cluster::empty(1, 7);
        target.hosts.is_flaky = is_flaky;
        target.restore_directly(&store);
        target.hosts.runs
    });
    assert_eq!(runs[0], runs[1]);
}

/// Returns a replica set of three with the table `large`, whose leader is node 1.
fn replicated_source() -> Cluster {
    let mut world = World::new();
    for _ in 0..3 {
        world.add(3);
        world.run(Duration::from_secs(1));
    }
    world.run(Duration::from_secs(2));
    let group = world.state(0, |state| state.replicas.own_group());
    world.transfer_leadership(group, 1);
    let mut source = Cluster::new(world);
    add_large_table(&mut source);
    source
}

#[test]
fn follower_reads_the_rows_unless_it_lags() {
    for lags in [false, true] {
        let (mut source, store) = (replicated_source(), SharedStore::default());
        if lags {
            source.world.nodes[0].drops_raft =
                |group, message| group != GroupId::RING && message.is_replication();
        }
        source.run("update large set code = -code where id % 50 = 0");
        // The leader sends no page that has rows of the large table, unless it must.
        if !lags {
            source.world.nodes[1].drops_outgoing = |body| {
                let Body::Response(response) = body else { return false };
                matches!(&response.kind, message::ResponseKind::CopiedRows(page) if !page.rows.is_empty())
            };
        }
        source.back_up_directly(&store);
        assert_eq!(Vec::from_iter(source.hosts.bytes.keys().copied()), [0]);
        let mut target = Cluster::empty(1, 7);
        target.restore_directly(&store);
        assert_eq!(
            target.sql("select count(*), count(*) filter (where code < 0) from large"),
            "500 10"
        );
    }
}

#[test]
fn instance_without_the_memory_leaves_the_tasks_to_the_job() {
    let (mut source, store) = (source(1), SharedStore::default());
    crate::world::change_limits(&mut source.world, |limits| limits.memory = 64 << 20);
    source.back_up_directly(&store);
    assert!(source.hosts.bytes.is_empty());
    let mut target = Cluster::empty(1, 7);
    target.restore_directly(&store);
    assert_eq!(target.dump(), source.dump());
}

#[test]
fn only_a_superuser_can_make_an_instance_access_a_store() {
    let (mut source, mut store) = (source(1), SharedStore::default());
    source.hosts.store = Some(store.clone());
    source.run("set role reader");
    let (place, order) = (protocol::Place::Coordinator, protocol::Order("secret".into()));
    let request = BackupRequest::Delegate(protocol::Delegation { place, order });
    assert!(!format!("{request:?}").contains("secret"));
    let refused = run_blocking(source.execute(request.encode())).unwrap_err();
    assert_eq!(refused.state, SqlState::InsufficientPrivilege);
    assert!(source.hosts.bytes.is_empty());
    source.run("reset role");
    let invalid = run_blocking(source.execute(request.encode())).unwrap_err();
    assert!(!invalid.message.contains("secret") && !source.hosts.bytes.is_empty(), "{invalid}");
    assert!(run_blocking(store.folders()).unwrap().is_empty());
}
