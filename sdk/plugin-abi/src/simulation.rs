//! The description of a simulation test, which `basalt-plugin-test` passes to `basalt-sim plugin`
//! as JSON. See that crate's `Simulation` for the meaning of each part.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A plugin with its clients and invariants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SimulationSpec {
    /// The directory that contains `<plugin>/<version>/`, or `None` for the simulator's own plugin.
    pub share_dir: Option<PathBuf>,
    pub plugin: String,
    pub version: String,
    /// The version to install first. `version` then replaces it while the clients run.
    pub upgrade_from: Option<String>,
    /// Pairs of `entity.key` and value, set before the migrations run.
    pub settings: Vec<(String, String)>,
    /// Pairs of `service.key` and value, set one by one while the clients run.
    pub reconfigurations: Vec<(String, String)>,
    pub has_faults: bool,
    /// Whether the cluster has several tiers, of which only one runs the services.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_tiers: bool,
    /// SQL scripts to run once the plugin is enabled.
    pub setup: Vec<String>,
    pub clients: Vec<ClientSpec>,
    /// The SQLSTATEs that clients may receive in addition to the default ones.
    pub expected_errors: Vec<String>,
    /// Queries that must always return true.
    pub always: Vec<String>,
    /// Queries that must return true some time after the faults and clients have stopped.
    pub eventually: Vec<String>,
    pub http_stubs: Vec<HttpStub>,
}

/// A request that simulated clients repeat with random arguments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientSpec {
    /// The HTTP method, or `None` for SQL and TCP.
    pub method: Option<String>,
    /// The recipient of a request over TCP.
    pub tcp: Option<TcpClientSpec>,
    /// The statement, path or TCP request, in which `$1`, `$2` and so on stand for the arguments.
    /// `$0` stands for a number that no other request has.
    pub text: String,
    pub arguments: Vec<RangeInclusive<i64>>,
    /// A query with the same arguments that must return true once the request has succeeded.
    pub check: Option<String>,
}

/// The recipient of a client's requests over TCP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TcpClientSpec {
    pub service: String,
    /// The text with which the response to a successful request starts.
    pub success: String,
}

/// The response of a simulated external server to the URLs that start with `prefix`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpStub {
    pub prefix: String,
    pub status: u16,
    pub body: String,
}
