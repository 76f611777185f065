//! The plugin of the workload `plugin`.
//!
//! It speaks the plugin protocol directly, because a library that is linked into the simulator
//! could not have separate statics for each instance. Its handlers test the server's promises:
//!
//! | handler | promise |
//! |---|---|
//! | `count_call` | a routed or remote call runs once, also if its response is lost |
//! | `transfer` | a transaction is repeated after a conflict, also if the plugin ignores the error |
//! | an HTTP route that calls an RPC route | both reach a service throughout an upgrade |
//! | a job | it has ended before the job of the next version starts |

use std::cell::Cell;
use std::rc::Rc;

use basalt_core::plugin::Library;
use basalt_core::plugin::abi::manifest::{Manifest, ServiceManifest};
use basalt_core::plugin::abi::protocol::{
    Callback, Failure, HostCall, HttpFetch, HttpRequest, HttpResponse, Input, Operation, Output,
    Reply, Route, RpcTarget, ServiceIdentity, Value, ValueKind, decode, encode, sqlstate,
};
use basalt_core::plugin::abi::simulation::{ClientSpec, HttpStub, SimulationSpec};

use super::violation::report_violation;
use crate::feature::Feature;
use crate::plan::Plan;

const OLD: &str = "0.1.0";
const NEW: &str = "0.2.0";
const MIGRATIONS: [(&str, &str); 2] = [
    ("1.sql", include_str!("bank.sql")),
    (
        "2.sql",
        "-- pico.UP\nALTER TABLE account ADD COLUMN note text;\nCREATE TABLE audit (id bigint PRIMARY KEY);",
    ),
];

/// The numbers of the handlers.
const COUNT_CALL: u32 = 0;
const TRANSFER: u32 = 1;
const HTTP_TRANSFER: u32 = 2;
const RPC_TRANSFER: u32 = 3;

/// Returns the test of this plugin for `plan`. Every sixth seed has no faults.
pub fn spec(plan: &Plan) -> SimulationSpec {
    let transfer = |method: Option<&str>, text: &str| ClientSpec {
        method: method.map(str::to_owned),
        tcp: None,
        text: text.to_owned(),
        arguments: vec![1..=6, 1..=6, 1..=9],
        check: None,
    };
    let check = Some("SELECT calls = 1 FROM bank.tally WHERE id = $0".to_owned());
    let count = ClientSpec { check, ..transfer(None, "CALL bank.count_call($0)") };
    let always = [
        "SELECT sum(balance) = 600 FROM bank.account",
        "SELECT coalesce(max(calls), 1) = 1 FROM bank.tally",
        // A migration is visible as a whole or not at all.
        "SELECT count(*) <> 1 FROM information_schema.columns \
         WHERE table_schema = 'bank' AND (column_name = 'note' OR table_name = 'audit')",
    ];
    let mut spec = SimulationSpec {
        plugin: "bank".to_owned(),
        version: NEW.to_owned(),
        upgrade_from: Some(OLD.to_owned()),
        reconfigurations: vec![("teller.label".to_owned(), "2".to_owned())],
        has_faults: !plan.has(Feature::Calm),
        has_tiers: !plan.topology.tiers.is_empty(),
        clients: vec![
            count.clone(),
            count,
            transfer(None, "CALL bank.transfer($1, $2, $3)"),
            transfer(None, "CALL bank.transfer_in_sql($1, $2, $3)"),
            transfer(Some("POST"), "/bank/$1/$2/$3"),
        ],
        always: always.map(str::to_owned).into(),
        http_stubs: vec![HttpStub {
            prefix: "http://auditor".to_owned(),
            status: 200,
            body: String::new(),
        }],
        ..SimulationSpec::default()
    };
    // The HTTP route needs the service in the tier of the rows.
    spec.clients.retain(|client| client.method.is_none() || !spec.has_tiers);
    spec
}

pub(super) fn manifest(version: &str) -> Manifest {
    let config = [("label".to_owned(), "1".to_owned())].into();
    let migrations = MIGRATIONS.iter().take(if version == OLD { 1 } else { 2 });
    Manifest {
        name: "bank".to_owned(),
        version: version.to_owned(),
        description: String::new(),
        is_postgresql: true,
        services: vec![ServiceManifest {
            name: "teller".to_owned(),
            description: String::new(),
            config,
        }],
        migrations: migrations.map(|(file, _)| (*file).to_owned()).collect(),
    }
}

pub(super) fn migration(path: &str) -> String {
    MIGRATIONS.iter().filter(|(file, _)| *file == path).map(|(_, text)| *text).collect()
}

/// One loaded version of the plugin.
pub(super) struct Bank {
    version: String,
    accounts: Cell<u32>,
    /// The number of running jobs of all versions in this process.
    jobs: Rc<Cell<u32>>,
    has_faults: bool,
}

type Host<'a> = &'a mut dyn FnMut(HostCall) -> Reply;

fn call(host: Host<'_>, request: HostCall) -> Result<Reply, Failure> {
    match host(request) {
        Reply::Failed(failure) => Err(failure),
        Reply::Cancelled => Err(Failure::new(sqlstate::CANCELED, "canceled")),
        reply => Ok(reply),
    }
}

impl Bank {
    pub fn new(version: &str, jobs: Rc<Cell<u32>>, has_faults: bool) -> Bank {
        Bank { version: version.to_owned(), accounts: Cell::new(0), jobs, has_faults }
    }

    fn start(&self, host: Host<'_>) -> Result<(), Failure> {
        let columns = ["id", "balance"].map(|name| (name.to_owned(), ValueKind::Int)).into();
        let open =
            HostCall::OpenTable { name: "account".to_owned(), key: vec![ValueKind::Int], columns };
        if let Reply::Table(number) = call(host, open)? {
            self.accounts.set(number);
        }
        let procedure = |name: &str, inputs| Route::Procedure {
            name: name.to_owned(),
            inputs: vec![ValueKind::Int; inputs],
            outputs: Vec::new(),
        };
        let routes = [
            procedure("count_call", 1),
            procedure("transfer", 3),
            Route::Http {
                method: "POST".to_owned(),
                path: "/bank/:payer/:payee/:amount".to_owned(),
            },
            Route::Rpc { path: "/transfer".to_owned() },
            Route::Job,
        ];
        (0..).zip(routes).try_for_each(|(handler, route)| {
            call(host, HostCall::Register { handler, route }).map(drop)
        })
    }

    fn add(&self, host: Host<'_>, id: i64, amount: i64) -> Result<(), Failure> {
        let access =
            |operation, values| HostCall::Access { table: self.accounts.get(), operation, values };
        let Reply::Rows { values, .. } = call(host, access(Operation::Get, vec![Value::Int(id)]))?
        else {
            return Ok(());
        };
        let [_, Value::Int(balance)] = values[..] else {
            return Err(Failure::new("XX000", "the account is missing"));
        };
        call(host, access(Operation::Update, vec![Value::Int(id), Value::Int(balance + amount)]))
            .map(drop)
    }

    /// Moves money, and carelessly ignores conflicts.
    fn transfer(&self, host: Host<'_>, arguments: &[Value]) -> Result<(), Failure> {
        let [Value::Int(payer), Value::Int(payee), Value::Int(amount)] = *arguments else {
            return Ok(());
        };
        self.add(host, payer, -amount)?;
        self.add(host, payee, amount)
            .or_else(|error| if error.code.starts_with("40") { Ok(()) } else { Err(error) })
    }

    /// Has the leader of the payer's replica set make a transfer.
    fn send_transfer(&self, host: Host<'_>, arguments: Vec<Value>) -> Result<(), Failure> {
        let locate = HostCall::Locate { table: self.accounts.get(), key: arguments[..1].to_vec() };
        let Reply::Location { bucket, .. } = call(host, locate)? else { return Ok(()) };
        let target = RpcTarget::Bucket { tier: None, bucket: bucket.into(), to_leader: true };
        let (plugin, service) = ("bank".to_owned(), "teller".to_owned());
        let to = ServiceIdentity { plugin, version: self.version.clone(), service };
        let (path, body) = ("/transfer".to_owned(), encode(&arguments));
        // Without faults a timeout fails the run, so it must outlast the 10 seconds of retries.
        let timeout_us = if self.has_faults { 2_000_000 } else { 20_000_000 };
        call(host, HostCall::Rpc { target, to, path, body, timeout_us }).map(drop)
    }

    fn run_job(&self, host: Host<'_>) {
        if self.jobs.replace(self.jobs.get() + 1) > 0 {
            report_violation(format!(
                "the job of version {} started while another was running",
                self.version
            ));
        }
        let (method, target) = ("GET".to_owned(), "http://auditor/".to_owned());
        let request = HttpRequest { method, target, ..HttpRequest::default() };
        let fetch = HttpFetch { request, timeout_us: 200_000, response_bytes_max: 100 };
        while call(host, HostCall::Wait { key: 0, timeout_us: Some(300_000) }).is_ok() {
            let _ = call(host, HostCall::Fetch(fetch.clone()));
        }
        self.jobs.update(|jobs| jobs - 1);
    }

    fn run(&self, host: Host<'_>, handler: u32, input: &Input) -> Result<Output, Failure> {
        let no_values = Output::Values(Vec::new());
        match (handler, input) {
            (COUNT_CALL, Input::Arguments(params)) => {
                let sql = "INSERT INTO tally VALUES (?, 1) ON CONFLICT (id) DO UPDATE SET calls = tally.calls + 1";
                call(host, HostCall::Query { sql: sql.to_owned(), params: params.clone() })
                    .map(|_| no_values)
            }
            (TRANSFER, Input::Arguments(arguments)) => {
                self.transfer(host, arguments).map(|()| no_values)
            }
            (HTTP_TRANSFER, Input::Http { parameters, .. }) => {
                let arguments =
                    parameters.iter().map(|(_, text)| Value::Int(text.parse().unwrap_or_default()));
                self.send_transfer(host, arguments.collect())
                    .map(|()| Output::Http(HttpResponse::text(200, "")))
            }
            (RPC_TRANSFER, Input::Rpc { body, .. }) => {
                let arguments: Vec<Value> = decode(body).unwrap_or_default();
                call(host, HostCall::Begin)?;
                loop {
                    let result = self.transfer(host, &arguments);
                    if call(host, HostCall::End { commit: result.is_ok() })? != Reply::Flag(true) {
                        return result.map(|()| Output::Bytes(Vec::new()));
                    }
                }
            }
            _ => {
                self.run_job(host);
                Ok(Output::None)
            }
        }
    }
}

impl Library for Bank {
    fn invoke(&self, callback: &Callback, host: Host<'_>) -> Result<Output, Failure> {
        match callback {
            Callback::Describe => {
                Ok(Output::Services(vec![("teller".to_owned(), self.version.clone())]))
            }
            Callback::Start { .. } => self.start(host).map(|()| Output::None),
            Callback::Run { handler, input, .. } => self.run(host, *handler, input),
            _ => Ok(Output::None),
        }
    }
}
