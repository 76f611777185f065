//! Tests of a plugin in simulated clusters.
//!
//! The simulator runs the real database and the plugin's real library on simulated clocks, disks
//! and networks. Each *seed* determines a cluster, its faults and the clients' requests, so a
//! failure can be replayed exactly.
//!
//! ```no_run
//! use basalt_plugin_test::{Faults, Simulation};
//!
//! Simulation::new()
//!     .seeds(0..200)
//!     .faults(Faults::All)
//!     .setup("INSERT INTO bank.account SELECT n, 100 FROM generate_series(1, 10) n")
//!     .client("CALL bank.transfer($1, $2, $3)", [1..=10, 1..=10, 1..=50])
//!     .always("SELECT sum(balance) = 1000 FROM bank.account")
//!     .run();
//! ```
//!
//! The plugin needs `crate-type = ["cdylib", "rlib"]`, so that `cargo test` builds its library for
//! the tests in `tests/`.
//!
//! | variable | effect |
//! |---|---|
//! | `BASALT_SEED` | runs only this seed, or a range such as `0..1000` |
//! | `BASALT_SIM` | the path of `basalt-sim`; by default the newest build in the Basalt checkout, or else the one in `PATH` |

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod driver;

use std::ops::{Range, RangeInclusive};
use std::path::PathBuf;

use basalt_plugin_abi::simulation::{ClientSpec, HttpStub, SimulationSpec, TcpClientSpec};

/// The faults to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Faults {
    /// None. No request may then fail for a reason outside the plugin.
    None,
    /// Crashes, power loss, disk errors, partitions, delayed messages, leader changes and bucket
    /// moves, including some that are aimed at the steps of a commit.
    All,
}

/// A simulation test of the plugin that the current package builds.
///
/// Each run installs the plugin in all tiers, runs the setup, and then runs the clients while the
/// faults occur. It fails if an invariant is violated, the plugin panics, or a request fails with
/// an unexpected error. SQL runs as a superuser.
#[derive(Clone, Debug)]
#[must_use = "a simulation does nothing until it is run"]
pub struct Simulation {
    spec: SimulationSpec,
    seeds: Range<u64>,
    previous: Option<PathBuf>,
    checks_determinism: bool,
}

impl Default for Simulation {
    fn default() -> Simulation {
        Simulation::new()
    }
}

impl Simulation {
    /// Starts a test of 20 seeds with all faults.
    pub fn new() -> Simulation {
        let spec = SimulationSpec { has_faults: true, ..SimulationSpec::default() };
        Simulation { spec, seeds: 0..20, previous: None, checks_determinism: true }
    }

    /// Sets the seeds to run.
    pub fn seeds(self, seeds: Range<u64>) -> Simulation {
        Simulation { seeds, ..self }
    }

    /// Sets the faults to inject.
    pub fn faults(mut self, faults: Faults) -> Simulation {
        self.spec.has_faults = faults == Faults::All;
        self
    }

    /// Sets whether each seed runs twice, to check that the plugin behaves the same way. It does by
    /// default, because otherwise a failure may not be reproducible.
    pub fn check_determinism(self, checks_determinism: bool) -> Simulation {
        Simulation { checks_determinism, ..self }
    }

    /// Installs `version` first, and upgrades to the current version while the clients run. Half of
    /// the seeds then roll back.
    ///
    /// That version must have been built with `basalt plugin build`, or be described by a manifest
    /// in the project's `versions/<version>/`. In the latter case it shares the current library and
    /// migration files, and the library must register its services for both versions.
    pub fn upgrade_from(mut self, version: &str) -> Simulation {
        self.spec.upgrade_from = Some(version.to_owned());
        Simulation { previous: Some(PathBuf::from("versions").join(version)), ..self }
    }

    /// Sets `key`, which is `service.name` or `migration_context.name`, before the migrations run.
    pub fn set(mut self, key: &str, value: &str) -> Simulation {
        self.spec.settings.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Sets the configuration value `service.name` while the clients run.
    pub fn reconfigure(mut self, key: &str, value: &str) -> Simulation {
        self.spec.reconfigurations.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Runs an SQL script once the plugin is enabled, before the clients start.
    pub fn setup(mut self, sql: &str) -> Simulation {
        self.spec.setup.push(sql.to_owned());
        self
    }

    /// Adds a statement that clients run again and again. `$1`, `$2` and so on are replaced by
    /// random numbers from `arguments`, and `$0` by a number that no other request has.
    ///
    /// It may fail with an error of class 22, 23 or P0, which includes the plugin's own errors.
    /// Under faults, it may also fail with a conflict, a timeout or an unknown outcome.
    pub fn client(
        self,
        sql: &str,
        arguments: impl IntoIterator<Item = RangeInclusive<i64>>,
    ) -> Simulation {
        self.add_client(None, sql, arguments)
    }

    /// Adds an HTTP request like [`Simulation::client`]. `request` is a path, optionally preceded
    /// by a method and a space. The status 500 fails the test, as does 503 without faults.
    pub fn http_client(
        self,
        request: &str,
        arguments: impl IntoIterator<Item = RangeInclusive<i64>>,
    ) -> Simulation {
        let (method, path) = request.split_once(' ').unwrap_or(("GET", request));
        self.add_client(Some(method), path, arguments)
    }

    /// Adds a request to the TCP port of `service` like [`Simulation::client`]. The client
    /// connects, sends `request`, closes its side, and reads until the plugin closes the
    /// connection. The request has succeeded if the response starts with `success`.
    ///
    /// Requests arrive in pieces. Under faults, some connections break.
    pub fn tcp_client(
        self,
        service: &str,
        request: &str,
        success: &str,
        arguments: impl IntoIterator<Item = RangeInclusive<i64>>,
    ) -> Simulation {
        let mut simulation = self.add_client(None, request, arguments);
        let tcp = TcpClientSpec { service: service.to_owned(), success: success.to_owned() };
        simulation.spec.clients.last_mut().expect("a client was added").tcp = Some(tcp);
        simulation
    }

    /// Adds a query that must return true after each success of the last client's request. It has
    /// the same arguments.
    ///
    /// # Panics
    /// Panics if there is no client yet.
    pub fn then(mut self, query: &str) -> Simulation {
        self.spec.clients.last_mut().expect("`then` follows a client").check =
            Some(query.to_owned());
        self
    }

    /// Lets the clients' statements also fail with `sqlstate`.
    pub fn expect_error(mut self, sqlstate: &str) -> Simulation {
        self.spec.expected_errors.push(sqlstate.to_owned());
        self
    }

    /// Answers the plugin's HTTP requests to URLs that start with `prefix`. Under faults, some
    /// connections break and some responses are lost. Requests without a stub fail.
    pub fn http_stub(mut self, prefix: &str, status: u16, body: &str) -> Simulation {
        self.spec.http_stubs.push(HttpStub {
            prefix: prefix.to_owned(),
            status,
            body: body.to_owned(),
        });
        self
    }

    /// Adds a query that must return true whenever it succeeds, during the run and at its end.
    pub fn always(mut self, query: &str) -> Simulation {
        self.spec.always.push(query.to_owned());
        self
    }

    /// Adds a query that must return true within a simulated minute after the clients and faults
    /// have stopped.
    pub fn eventually(mut self, query: &str) -> Simulation {
        self.spec.eventually.push(query.to_owned());
        self
    }

    /// Runs the test.
    ///
    /// # Panics
    /// Panics with the lowest seed that was found to fail, and the reason.
    #[track_caller]
    pub fn run(self) {
        if let Err(report) = self.try_run() {
            panic!("{report}");
        }
    }

    /// Runs the test, and returns the report of a failure instead of panicking.
    pub fn try_run(self) -> Result<(), String> {
        driver::run(self)
    }

    fn add_client(
        mut self,
        method: Option<&str>,
        text: &str,
        arguments: impl IntoIterator<Item = RangeInclusive<i64>>,
    ) -> Simulation {
        let (method, arguments) = (method.map(str::to_owned), arguments.into_iter().collect());
        self.spec.clients.push(ClientSpec {
            method,
            tcp: None,
            text: text.to_owned(),
            arguments,
            check: None,
        });
        self
    }
}
