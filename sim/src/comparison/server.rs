//! The servers on which a program can run: a cluster on the scripted host, or a real server.

use std::fmt::{self, Display, Formatter};

use basalt_core::ColdLimits;
use basalt_core::runtime::{Rng, probe};
use basalt_sqlgen::program::{Namespace, Purpose, Reply, Request};
use basalt_sqlgen::rng::SeededRng;

use super::Case;
use crate::light_cluster::Cluster;
use crate::oracle::postgres::Postgres;
use crate::workload::{SECOND_NS, wire};

/// The number of buckets, which one, two or three replica sets can share equally.
const BUCKETS: u16 = 12;
/// The ways in which a simulated cluster can execute a statement. Several can apply at once.
pub const PATHS: [&str; 5] = [LOCAL, FORWARDED, "distributed", "sliced", IN_BLOCK];
const LOCAL: &str = "local";
const FORWARDED: &str = "forwarded";
const IN_BLOCK: &str = "in-block";
/// The coverage marks that reveal the remaining paths.
const MARKS: [(&str, &str); 2] = [
    ("statement: over several replica sets", "distributed"),
    ("statement: more than one slice", "sliced"),
];
/// The query that lists the statements that remove a program's objects, schemas first.
const CLEANUP: &str = "\
    select 'drop schema ' || nspname || ' cascade' as text, 1 from pg_namespace \
    where starts_with(nspname, 'app_') or nspname = 'harness_app_' union all \
    select 'drop role ' || rolname, 2 from pg_roles where starts_with(rolname, 'app_') order by 2";

/// The settings of the second client. It pauses because other replica sets release the locks of a
/// transaction shortly after its end, and it gives up a wait because the first client is idle.
const SECOND_CLIENT: &str = "set search_path = app_main; set lock_timeout = 100; \
    set default_transaction_isolation = 'read committed'; select pg_sleep(0.02)";

/// A database whose newest session serves the requests. The methods fail if it does not reply.
pub trait Server {
    /// Opens another session, possibly on another instance.
    fn open(&mut self) -> Result<(), String>;

    /// Closes the newest session, if there is one.
    fn close(&mut self);

    /// Replaces the newest session.
    fn connect(&mut self) -> Result<(), String> {
        self.close();
        self.open()
    }

    /// Connects, and prepares the database for the program in `namespace`.
    fn set_up(&mut self, namespace: &Namespace) -> Result<(), String> {
        self.connect()?;
        namespace.database_setup().iter().try_for_each(|request| self.require(request).map(drop))
    }

    /// Returns the reply to `request`, and the [`PATHS`] that it is known to have taken.
    fn run(&mut self, request: &Request) -> Result<(Reply, Vec<&'static str>), String>;

    /// Runs `request`, and also fails if the reply is an error.
    fn require(&mut self, request: &Request) -> Result<Reply, String> {
        let (reply, _) = self.run(request)?;
        if reply.error.is_none() { Ok(reply) } else { Err(format!("{request} fails: {reply}")) }
    }
}

impl dyn Server + '_ {
    /// Calls `work` while the session of the client that sends `request` is the newest.
    pub fn as_client_of<T>(
        &mut self,
        request: &Request,
        namespace: &Namespace,
        work: &mut dyn FnMut(&mut dyn Server) -> Result<T, String>,
    ) -> Result<T, String> {
        if !request.is_from_second_client() {
            return work(self);
        }
        self.open()?;
        let setup = namespace.request(SECOND_CLIENT);
        self.require(&Request { purpose: Purpose::MultiStatement, ..setup })?;
        let result = work(self);
        self.close();
        result
    }
}

/// The topology and the limits of a simulated cluster.
#[derive(Clone, Copy)]
pub struct Deployment {
    /// The number of replica sets, of one instance each.
    instances: u16,
    has_home: bool,
    /// The rows per time slice, per log entry and per page, or `None` for the production sizes.
    sizes: Option<[usize; 3]>,
    /// Whether queries spill, and cold tables are flushed, after a few kilobytes.
    spills: bool,
    uses_extended_protocol: bool,
    /// Whether `buggify!` sites fire and knobs are drawn.
    takes_unlikely_paths: bool,
    /// The seed of the instances, and of the choice among them.
    seed: u64,
}

impl Deployment {
    pub fn generate(rng: &mut SeededRng) -> Deployment {
        let sizes = [8 << rng.below(4), rng.between(2, 16), rng.between(2, 16)];
        let deployment = Deployment {
            instances: *rng.pick(&[1, 2, 2, 3, 3]),
            has_home: rng.percent(50),
            sizes: rng.percent(60).then_some(sizes),
            spills: rng.percent(40),
            uses_extended_protocol: rng.percent(50),
            takes_unlikely_paths: false,
            seed: rng.below(256) as u64,
        };
        Deployment { takes_unlikely_paths: !deployment.seed.is_multiple_of(5), ..deployment }
    }

    /// Returns the generator that selects the unlikely paths of the case `case_seed`, if any.
    pub fn unlikely_paths(self, case_seed: u64) -> Option<Rng> {
        self.takes_unlikely_paths.then(|| Rng::from_u64(case_seed).fork(&self.seed.to_string()))
    }

    /// Returns the simplest deployment that has the same catalog.
    pub fn reference(self) -> Deployment {
        Deployment {
            instances: 1,
            sizes: None,
            spills: false,
            uses_extended_protocol: false,
            takes_unlikely_paths: false,
            ..self
        }
    }
}

impl Display for Deployment {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let placement = if self.has_home { "home" } else { "sharded" };
        write!(f, "replica sets: {}, default_placement: {placement}", self.instances)?;
        if let Some([slice, entry, page]) = self.sizes {
            write!(f, ", rows per slice: {slice}, per entry: {entry}, per page: {page}")?;
        }
        f.write_str(if self.takes_unlikely_paths { ", unlikely paths" } else { "" })?;
        f.write_str(if self.spills { ", early spills" } else { "" })?;
        f.write_str(if self.uses_extended_protocol { ", extended protocol" } else { "" })
    }
}

/// A cluster on the scripted host.
pub struct Simulated {
    cluster: Cluster,
    deployment: Deployment,
    rng: SeededRng,
}

impl Simulated {
    /// Starts a cluster, and waits until its buckets are balanced.
    pub fn start(deployment: &Deployment) -> Result<Simulated, String> {
        let Deployment { instances, seed, .. } = *deployment;
        let mut cluster = Cluster::new(seed, BUCKETS, 1);
        let limits = &mut cluster.limits;
        if let Some(sizes) = deployment.sizes {
            [limits.slice_rows, limits.entry_rows, limits.page_rows] = sizes;
        }
        if deployment.spills {
            (limits.spill_from, limits.cold) = (8 << 10, ColdLimits::tiny());
        }
        for node in 0..instances {
            cluster.grow_to(node + 1);
            cluster.wait_for(|cluster| Ok(cluster.is_ready(node).then_some(())))?;
        }
        cluster.connect(0)?;
        let is_balanced = format!(
            "select count(*) = {instances} from (select from _pico_bucket \
             group by current_replicaset_name \
             having sum(bucket_id_end - bucket_id_start + 1) = {}) as shares",
            BUCKETS / instances
        );
        while cluster.query(&is_balanced)?.single_value() != Some("t") {
            cluster.run_for(SECOND_NS / 4)?;
            if cluster.world.now > 120 * SECOND_NS {
                return Err("the buckets are not balanced".to_owned());
            }
        }
        let mut server =
            Simulated { cluster, deployment: *deployment, rng: SeededRng::new(seed, 0) };
        if deployment.has_home {
            let request =
                Namespace::numbered(0).request("alter system set default_placement = home");
            server.require(&request)?;
        }
        Ok(server)
    }
}

impl Server for Simulated {
    fn open(&mut self) -> Result<(), String> {
        self.cluster.add_connection(self.rng.below(self.deployment.instances.into()) as u16)
    }

    fn close(&mut self) {
        self.cluster.disconnect();
    }

    fn run(&mut self, request: &Request) -> Result<(Reply, Vec<&'static str>), String> {
        let (marks_before, messages) = (probe::marks_reached(), self.cluster.world.rpc_messages);
        self.cluster.send_bytes(wire::encode(request, self.deployment.uses_extended_protocol));
        let reply = wire::decode(self.cluster.wait_for(Cluster::take_reply)?);
        let marks = probe::marks_reached();
        let reached = MARKS.iter().filter(|(mark, _)| marks.get(mark) != marks_before.get(mark));
        let mut paths: Vec<&'static str> = reached.map(|(_, path)| *path).collect();
        if !paths.contains(&"distributed") {
            paths.push(if self.cluster.world.rpc_messages == messages { LOCAL } else { FORWARDED });
        }
        paths.extend((reply.status != b'I').then_some(IN_BLOCK));
        Ok((reply, paths))
    }
}

/// A real server, on which the program's objects are removed before and after the run.
pub struct Remote {
    /// The URL of each instance.
    urls: Vec<String>,
    is_postgres: bool,
    namespace: Namespace,
    rng: SeededRng,
    sessions: Vec<Postgres>,
    /// Whether the objects of an earlier run have been removed.
    is_clean: bool,
}

impl Remote {
    pub fn new(urls: &[String], is_postgres: bool, case: &Case) -> Remote {
        let (namespace, rng) = (Namespace::numbered(case.seed), SeededRng::new(case.seed, 1));
        Remote {
            urls: urls.to_vec(),
            is_postgres,
            namespace,
            rng,
            sessions: Vec::new(),
            is_clean: false,
        }
    }

    fn clean_up(&mut self) -> Result<(), String> {
        let objects = self.require(&self.namespace.request(CLEANUP))?;
        let session = self.sessions.last_mut().expect("the server has replied");
        for row in objects.results.iter().flat_map(|result| &result.rows) {
            session.query(row[0].as_deref().unwrap_or_default())?;
        }
        Ok(())
    }
}

impl Server for Remote {
    fn open(&mut self) -> Result<(), String> {
        self.sessions.push(Postgres::open(self.rng.pick::<String>(&self.urls))?);
        if std::mem::replace(&mut self.is_clean, true) { Ok(()) } else { self.clean_up() }
    }

    fn close(&mut self) {
        self.sessions.pop();
    }

    fn run(&mut self, request: &Request) -> Result<(Reply, Vec<&'static str>), String> {
        let request = if self.is_postgres { request.for_postgres() } else { request.clone() };
        let session = self.sessions.last_mut().ok_or("there is no session")?;
        Ok((session.run(&request)?, Vec::new()))
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        // The first connection cleans up. If it fails, the next run of this seed tries again.
        (self.sessions, self.is_clean) = (Vec::new(), false);
        let _ = self.open();
    }
}
