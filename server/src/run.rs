//! `basalt run`.

use std::process::ExitCode;

use anyhow::{Result, bail};
use basalt_core::runtime::StopReason;

use crate::process::{Process, Signals, judge, runtime};
use crate::reload::{Hangups, Reloaded};
use crate::secret::SecretFile;
use crate::settings::ServerOptions;
use crate::{instances, logging, tls};

/// What a shell gives a process that a second interrupt ended.
const INTERRUPTED: i32 = 130;

/// Runs the instances of a server until a signal, or until one of them ends.
pub fn run(options: &ServerOptions) -> Result<ExitCode> {
    logging::start(&options.log_level, options.log_format)?;
    let runtime = runtime()?;
    let signals = Signals::listen(&runtime)?;
    let mut hangups = runtime.block_on(async { Hangups::listen() })?;
    let file = SecretFile::of_server(options, instances::starts_cluster(options)?)?;
    let mut secrets =
        Reloaded::new("the cluster secret", vec![file.path.clone()], move || file.read())?;
    let mut tls = options.tls.clone().map(tls::follow).transpose()?;
    let certificates = tls.as_ref().map(Reloaded::follow);
    let all = instances::of_server(options, &secrets.follow())?;
    let process = Process::start(all, certificates.as_ref())?;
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
            never = hangups.follow(|must| {
                secrets.refresh(must);
                tls.iter_mut().for_each(|tls| tls.refresh(must));
            }) => match never {},
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn serve(mut process: Process, mut signals: Signals) -> Result<()> {
    let first = tokio::select! {
        biased;
        outcome = process.ended() => outcome,
        () = signals.next() => {
            tracing::info!("stopping; a second signal stops at once");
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
            "expelled from the cluster: to join it again, start with an empty data directory"
        ),
        Some(outcome) => judge(outcome)?,
        None => {}
    }
    if let Err(error) = stopped {
        bail!(error);
    }
    tracing::info!("stopped");
    Ok(())
}
