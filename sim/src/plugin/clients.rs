//! The clients of a plugin's test.
//!
//! The installer runs before the faults. During them, workers send the test's requests and a
//! checker evaluates its invariants, while an operator upgrades and reconfigures the plugin.
//! Afterward, the operator checks the eventual conditions and disables the plugin, so that the
//! instances must release all that it held. A test whose plugin has no name runs only its scripts
//! and requests.

use std::rc::Rc;

use basalt_core::plugin::abi::protocol::{HttpRequest, HttpResponse, decode, encode};
use basalt_core::plugin::abi::simulation::{ClientSpec, SimulationSpec, TcpClientSpec};
use basalt_core::runtime::Rng;
use basalt_core::types::{quote_identifier, quote_literal};
use basalt_sqlgen::program::Reply;

use crate::feature::Feature;
use crate::plan::Plan;
use crate::workload::{Client, Interruption, Problem, SECOND_NS, Session};

const WORKERS: u64 = 4;
/// The most requests of the only worker of a [light feed](Plan::has_light_feed).
const LIGHT_REQUESTS: u64 = 60;
/// The interval at which invariants are evaluated.
const CHECK_INTERVAL_NS: u64 = SECOND_NS / 10;
/// The time within which an eventual condition must hold.
const EVENTUALLY_NS: u64 = 60 * SECOND_NS;
/// The classes of the errors that a user's plugin may return to any request.
const OWN_ERROR_CLASSES: [&str; 3] = ["22", "23", "P0"];

/// The method of an HTTP request that stands for a TCP connection to the port in its target.
pub const TCP_METHOD: &str = "(tcp)";
/// The condition that selects the one tier for the services in a cluster that has several.
const IN_ONE_TIER: &str = " AND t.name = (SELECT name FROM _pico_tier WHERE name <> 'arbiter' \
                           ORDER BY name <> 'compute', name LIMIT 1)";

type Outcome = Result<(), Problem>;

/// A session, and the test that it is part of. The operator waits until all other clients have
/// dropped their references to the test.
struct Tester {
    session: Session,
    spec: Rc<SimulationSpec>,
}

/// Returns the client that enables the plugin and runs the setup scripts, before any faults.
pub fn installer(plan: &Plan, spec: &SimulationSpec, rng: Rng) -> Client {
    let spec = SimulationSpec { has_faults: false, ..spec.clone() };
    client(plan, &Rc::new(spec), rng, Tester::install)
}

/// Returns the clients of the fault phase.
pub fn workload(plan: &Plan, spec: &SimulationSpec, rng: &Rng) -> Vec<Client> {
    let spec = &Rc::new(spec.clone());
    let is_light = spec.plugin.is_empty() && plan.has_light_feed();
    let worker = |number| {
        client(plan, spec, rng.fork(&format!("worker/{number}")), move |mut tester| {
            if is_light {
                tester.session.think_ns = plan.chaos_ms * 1_000_000 / LIGHT_REQUESTS;
            }
            tester.work(number)
        })
    };
    let mut clients: Vec<_> = (1..=if is_light { 1 } else { WORKERS }).map(worker).collect();
    clients.push(client(plan, spec, rng.fork("checker"), Tester::check));
    clients.push(client(plan, spec, rng.fork("operator"), |tester| {
        tester.operate(plan.chaos_ms * 1_000_000)
    }));
    clients
}

fn client<F: Future<Output = Outcome> + 'static>(
    plan: &Plan,
    spec: &Rc<SimulationSpec>,
    rng: Rng,
    work: impl FnOnce(Tester) -> F,
) -> Client {
    let workload = if spec.plugin.is_empty() { Feature::Feed } else { Feature::Plugin };
    Client::new(plan, workload, rng, |session| work(Tester { session, spec: spec.clone() }))
}

/// Replaces `$0`, `$1` and so on in `text` with `arguments`.
fn fill(text: &str, arguments: &[i64]) -> String {
    let replace = |text: String, (number, value): (usize, &i64)| {
        text.replace(&format!("${number}"), &value.to_string())
    };
    arguments.iter().enumerate().rev().fold(text.to_owned(), replace)
}

impl Tester {
    /// Runs `sql` until it has a definite reply, which must not be an error.
    async fn run(&mut self, sql: &str) -> Result<Reply, Problem> {
        match self.session.insist(self.session.simple_query(sql)).await? {
            reply if reply.error.is_none() => Ok(reply),
            reply => Err(Problem::Violation(format!("{sql} failed with: {reply}"))),
        }
    }

    /// Runs `ALTER PLUGIN name {action}`. Under faults, it is repeated after any error, because a
    /// callback may have failed for lack of a leader.
    async fn alter(&mut self, action: &str) -> Outcome {
        let sql = format!("ALTER PLUGIN {} {action}", quote_identifier(&self.spec.plugin));
        match self.spec.has_faults {
            true => self.session.require(&self.session.simple_query(&sql)).await.map(drop),
            false => self.run(&sql).await.map(drop),
        }
    }

    async fn set(&mut self, version: &str, key: &str, value: &str) -> Outcome {
        let key: Vec<String> = key.splitn(2, '.').map(quote_identifier).collect();
        self.alter(&format!("{version} SET {} = {}", key.join("."), quote_literal(value))).await
    }

    /// Installs `version`, and places its services in the only tier, or in one of several.
    async fn deploy(&mut self, version: &str, settings: &[(String, String)]) -> Outcome {
        let (name, literal) =
            (quote_identifier(&self.spec.plugin), quote_literal(&self.spec.plugin));
        self.run(&format!("CREATE PLUGIN IF NOT EXISTS {name} {version}")).await?;
        for (key, value) in settings {
            self.set(version, key, value).await?;
        }
        self.alter(&format!("MIGRATE TO {version}")).await?;
        let in_tier = if self.spec.has_tiers { IN_ONE_TIER } else { "" };
        let unplaced = format!(
            "SELECT format('ADD SERVICE %I TO TIER %I', s.name, t.name) FROM _pico_service s, _pico_tier t \
             WHERE s.plugin_name = {literal} AND s.version = '{version}'{in_tier} ORDER BY 1"
        );
        for action in self
            .run(&unplaced)
            .await?
            .results
            .into_iter()
            .flat_map(|result| result.rows)
            .flatten()
            .flatten()
        {
            self.alter(&format!("{version} {action}")).await?;
        }
        self.alter(&format!("{version} ENABLE")).await
    }

    async fn install(mut self) -> Outcome {
        let spec = self.spec.clone();
        if !spec.plugin.is_empty() {
            self.deploy(spec.upgrade_from.as_ref().unwrap_or(&spec.version), &spec.settings)
                .await?;
        }
        for script in &spec.setup {
            self.run(script).await?;
        }
        Ok(())
    }

    async fn work(mut self, worker: u64) -> Outcome {
        let spec = self.spec.clone();
        let mut unique = worker as i64 * 1_000_000;
        while !self.session.view().is_after_faults
            && let Some(client) = self.session.rng.choose(&spec.clients)
        {
            unique += 1;
            let mut arguments = vec![unique];
            for range in &client.arguments {
                let offset =
                    self.session.rng.below(range.end().abs_diff(*range.start()).saturating_add(1));
                arguments.push(range.start().wrapping_add_unsigned(offset));
            }
            if self.send(client, &fill(&client.text, &arguments)).await?
                && let Some(check) = &client.check
            {
                self.assert(&fill(check, &arguments)).await?;
            }
            self.session.think().await?;
        }
        Ok(())
    }

    /// Sends a request once, and returns whether it is known to have succeeded.
    async fn send(&mut self, client: &ClientSpec, text: &str) -> Result<bool, Problem> {
        if let Some(tcp) = &client.tcp {
            return self.send_over_tcp(tcp, text).await;
        }
        let (is_allowed, reason) = match &client.method {
            Some(method) => {
                let request = HttpRequest {
                    method: method.clone(),
                    target: text.to_owned(),
                    ..HttpRequest::default()
                };
                match self
                    .session
                    .http(encode(&request))
                    .await?
                    .and_then(|message| decode(&message))
                {
                    Some(HttpResponse { status: status @ ..500, .. }) => return Ok(status < 300),
                    Some(HttpResponse { status, body, .. }) => (
                        status > 500 && self.spec.has_faults,
                        format!("{status} {}", String::from_utf8_lossy(&body)),
                    ),
                    None => (self.spec.has_faults, "no response".to_owned()),
                }
            }
            None => {
                self.session.connect().await?;
                let request = self.session.request(text);
                match self.session.send(&request).await? {
                    Ok(reply) => {
                        let Some(code) = reply.sqlstate() else { return Ok(true) };
                        let is_expected =
                            self.spec.expected_errors.iter().any(|known| known == code);
                        (
                            is_expected
                                || self.spec.share_dir.is_some()
                                    && OWN_ERROR_CLASSES
                                        .iter()
                                        .any(|class| code.starts_with(class)),
                            reply.to_string(),
                        )
                    }
                    // The check of errors demands a cause for it when the run ends.
                    Err(Interruption { reason, .. }) => {
                        (self.spec.has_faults || self.spec.share_dir.is_none(), reason)
                    }
                }
            }
        };
        if is_allowed {
            Ok(false)
        } else {
            Err(Problem::Violation(format!("{text} failed with: {reason}")))
        }
    }

    /// Sends a request to a service's port, and returns whether it is known to have succeeded.
    async fn send_over_tcp(&mut self, tcp: &TcpClientSpec, text: &str) -> Result<bool, Problem> {
        let request = HttpRequest {
            method: TCP_METHOD.to_owned(),
            target: format!("{}.{}", self.spec.plugin, tcp.service),
            body: text.into(),
            ..HttpRequest::default()
        };
        match self.session.http(encode(&request)).await?.and_then(|message| decode(&message)) {
            Some(HttpResponse { body, .. }) => Ok(body.starts_with(tcp.success.as_bytes())),
            None if self.spec.has_faults => Ok(false),
            None => Err(Problem::Violation(format!("{text:?} failed with: no response"))),
        }
    }

    async fn holds(&mut self, query: &str) -> Result<bool, Problem> {
        Ok(self.run(query).await?.value() == Some("t"))
    }

    async fn assert(&mut self, query: &str) -> Outcome {
        if self.holds(query).await? {
            Ok(())
        } else {
            Err(Problem::Violation(format!("not true: {query}")))
        }
    }

    async fn assert_invariants(&mut self) -> Outcome {
        for query in &self.spec.clone().always {
            self.assert(query).await?;
        }
        Ok(())
    }

    async fn check(mut self) -> Outcome {
        while !self.session.view().is_after_faults {
            self.assert_invariants().await?;
            self.session.sleep(CHECK_INTERVAL_NS).await?;
        }
        Ok(())
    }

    async fn pause(&mut self, longest_ns: u64) -> Outcome {
        let pause_ns = self.session.rng.below(longest_ns);
        self.session.sleep(pause_ns).await
    }

    async fn operate(mut self, chaos_ns: u64) -> Outcome {
        let spec = SimulationSpec::clone(&self.spec);
        if spec.upgrade_from.is_some() {
            self.pause(chaos_ns / 3).await?;
            self.deploy(&spec.version, &[]).await?;
        }
        for (key, value) in &spec.reconfigurations {
            self.pause(chaos_ns / 4 / spec.reconfigurations.len() as u64).await?;
            self.set(&spec.version, key, value).await?;
        }
        if let Some(previous) =
            spec.upgrade_from.as_ref().filter(|_| self.session.rng.below(2) == 0)
        {
            self.pause(chaos_ns / 4).await?;
            self.alter(&format!("{previous} ENABLE")).await?;
        }
        let test = Rc::downgrade(&self.spec);
        self.session
            .wait_until(|view| view.healthy_since_ns.is_some() && test.strong_count() == 1)
            .await?;
        let deadline_ns = self.session.now_ns() + EVENTUALLY_NS;
        for query in &spec.eventually {
            while self.session.now_ns() < deadline_ns && !self.holds(query).await? {
                self.session.sleep(2 * CHECK_INTERVAL_NS).await?;
            }
            self.assert(query).await?;
        }
        self.assert_invariants().await?;
        for version in
            spec.upgrade_from.iter().chain([&spec.version]).filter(|name| !name.is_empty())
        {
            self.alter(&format!("{version} DISABLE")).await?;
        }
        Ok(())
    }
}
