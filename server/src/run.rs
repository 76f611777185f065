//! `basalt run`: the server's startup, file reloading and shutdown.

use std::process::ExitCode;

use anyhow::{Result, bail};
use basalt_core::runtime::StopReason;
use basalt_net::BoundAddresses;

use crate::audit::AuditFile;
use crate::instance_options::InstanceOptions;
use crate::local_instances::Registration;
use crate::process::{Process, Signals, check_outcome, runtime};
use crate::reload::{Reloadable, SighupListener};
use crate::secret::SecretFile;
use crate::settings::{HostPort, ServerOptions};
use crate::{hba, instance_options, logging, tls};

/// The exit status when a second signal interrupts shutdown: 128 + SIGINT, by shell convention.
const INTERRUPTED: i32 = 130;

/// Runs `basalt run`: starts the server's instances, waits until SIGINT or SIGTERM arrives or an
/// instance stops, and then shuts down the rest. Returns the process's exit status. `read_options`
/// runs again on SIGHUP, which applies a changed log level.
pub fn run(read_options: impl Fn() -> Result<ServerOptions>) -> Result<ExitCode> {
    let options = &read_options()?;
    let set_log_level = logging::start(&options.log_level, options.log_format)?;
    let runtime = runtime()?;
    let signals = Signals::listen(&runtime)?;
    let mut sighup = runtime.block_on(async { SighupListener::listen() })?;
    // The rules come first, so that a mistake in them leaves no new data directory.
    let load_rules = |path| hba::load(path, options.tls.clone());
    let mut rules = options.hba_file.clone().map(load_rules).transpose()?;
    instance_options::check_data_directory(options)?;
    let bootstraps = instance_options::bootstraps_cluster(options)?;
    let file = SecretFile::for_server(options, bootstraps)?;
    let secret_file = file.local_copy.clone();
    let mut secrets =
        Reloadable::new("the cluster secret", vec![file.path.clone()], move || file.read())?;
    let mut tls = options.tls.clone().map(tls::load).transpose()?;
    let certificates = tls.as_ref().map(Reloadable::subscribe);
    let mut all = instance_options::for_server(options, &secrets.subscribe())?;
    for instance in &mut all {
        let text = rules.as_ref().map(Reloadable::subscribe);
        instance.instance.access_rules = text.as_ref().map(|text| text.borrow().clone());
        instance.reactor.access_rules = text;
    }
    let audit = options.audit.as_deref().map(AuditFile::open).transpose()?;
    for run in all.chunk_by(|a, b| a.instance.limits.memory == b.instance.limits.memory) {
        tracing::info!(
            megabytes = run[0].instance.limits.memory >> 20,
            instances = run.len(),
            is_default = options.memory_bytes.is_none(),
            "set the memory limit of each instance; --memory changes it"
        );
    }
    let is_first_start = bootstraps && !all.iter().any(InstanceOptions::has_joined);
    let process = Process::start(all, certificates.as_ref(), audit.as_ref())?;
    let addresses = process.bound.iter().filter_map(|bound| bound.listen.parse().ok());
    let _registration = Registration::create(&addresses.collect::<Vec<_>>(), &secret_file);
    if is_first_start && let Some(first) = process.bound.first() {
        log_first_steps(first, options.tls.is_some());
    }
    for bound in &process.bound {
        tracing::info!(
            peers = bound.listen,
            advertised = %bound.advertise.0,
            postgres = bound.pg,
            http = bound.http,
            admin = bound.admin,
            "listening"
        );
    }
    runtime.block_on(async {
        tokio::select! {
            biased;
            outcome = serve(process, signals) => outcome,
            never = sighup.run(|force| {
                if force
                    && let Err(error) = read_options().and_then(|new| set_log_level(&new.log_level))
                {
                    tracing::error!("cannot reload the log level, keeping the old value: {error:#}");
                }
                secrets.refresh(force);
                tls.iter_mut().for_each(|tls| tls.refresh(force));
                rules.iter_mut().for_each(|rules| rules.refresh(force));
                audit.iter().filter(|_| force).for_each(AuditFile::reopen);
            }) => match never {},
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Tells the operator of a new cluster how to use the instance that is bound to `addresses`.
fn log_first_steps(addresses: &BoundAddresses, has_tls: bool) {
    let BoundAddresses { admin: Some(admin), pg: Some(pg), http: Some(http), .. } = addresses
    else {
        return;
    };
    let scheme = if has_tls { "https" } else { "http" };
    let for_clients = |listen| -> Result<HostPort> {
        let advertised = HostPort::parse(&addresses.advertise.0)?;
        Ok(instance_options::client_address(&HostPort::parse(listen)?, &advertised))
    };
    let (Ok(pg), Ok(http)) = (for_clients(pg), for_clients(http)) else { return };
    let admin = shell_word(admin);
    tracing::info!(
        "to set a password, run: basalt admin {admin} -c \"ALTER USER admin PASSWORD '...'\""
    );
    tracing::info!("to connect, run: psql postgres://admin@{pg}/basalt");
    tracing::info!("the cluster page is at {scheme}://{http}/");
}

/// Returns `text` as one word of a shell command, in quotes only if it needs them.
fn shell_word(text: &str) -> String {
    if text.chars().all(|character| character.is_alphanumeric() || "/._-".contains(character)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

async fn serve(mut process: Process, mut signals: Signals) -> Result<()> {
    let first = tokio::select! {
        biased;
        outcome = process.wait_for_exit() => outcome,
        () = signals.next() => {
            tracing::info!("shutting down; send a second signal to exit immediately");
            None
        }
    };
    let stopped = tokio::select! {
        biased;
        stopped = process.stop() => stopped,
        () = signals.next() => std::process::exit(INTERRUPTED),
    };
    match first {
        Some(Ok(StopReason::Expelled)) => tracing::warn!(
            "expelled from the cluster; to rejoin, start with an empty data directory"
        ),
        Some(outcome) => check_outcome(outcome)?,
        None => {}
    }
    if let Err(error) = stopped {
        bail!(error);
    }
    tracing::info!("stopped");
    Ok(())
}
