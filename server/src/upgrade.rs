//! `basalt upgrade`, and the formats that the server supports.

use std::process::ExitCode;

use anyhow::Result;
use basalt_core::message::Body;

use crate::arguments::UpgradeCommand;
use crate::membership::send_command;

/// Runs `basalt upgrade`.
pub fn run(UpgradeCommand::Finalize(cluster): &UpgradeCommand) -> Result<ExitCode> {
    send_command(cluster, Body::FinalizeUpgrade { request: 1 })
}
