//! `basalt upgrade`, and the formats that the server supports.

use std::process::ExitCode;

use anyhow::{Context, Result};
use basalt_core::base::format::FormatRange;
use basalt_core::rpc::message::Body;

use crate::arguments::UpgradeCommand;
use crate::membership::send_command;

/// The environment variable that makes a test build act as the next release.
const TRIAL_VARIABLE: &str = "BASALT_TRIAL_FORMAT";

/// Runs `basalt upgrade`.
pub fn run(UpgradeCommand::Finalize(cluster): &UpgradeCommand) -> Result<ExitCode> {
    send_command(cluster, Body::FinalizeUpgrade { request: 1 })
}

/// Returns the formats that this process's instances support. Fails if the trial format is requested
/// from a build that lacks it.
pub fn formats() -> Result<FormatRange> {
    match std::env::var_os(TRIAL_VARIABLE) {
        None => Ok(FormatRange::RELEASE),
        Some(_) => FormatRange::trial()
            .with_context(|| format!("{TRIAL_VARIABLE} is supported only by test builds")),
    }
}
