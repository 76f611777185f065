//! The determinism check: reruns a plan in another process and finds where the two runs diverge.
//!
//! The child process has a different address space layout and environment. It reads the plan from
//! standard input and prints the trace hash and its checkpoints. If they differ, both runs are
//! repeated to list the events after the last matching checkpoint.

use std::io::Write;
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use crate::check::Failure;
use crate::plan::Plan;
use crate::run::{Verdict, run, run_recorded};
use crate::world::CHECKPOINT_EVERY;

/// The digest of a run, which the child process prints as JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunDigest {
    pub hash: u64,
    pub failure: Option<String>,
    pub checkpoints: Vec<u64>,
    /// One line for each event in the requested window.
    pub lines: Vec<String>,
}

/// The half-open range of events to list, counted from the start of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventWindow {
    pub from: u64,
    pub to: u64,
}

/// A function that builds the command for the child process, which must read a plan and print a
/// [`RunDigest`].
pub type ChildCommand<'a> = &'a (dyn Fn(Option<EventWindow>) -> Command + Sync);

/// Runs `plan` in this process and returns its digest, listing the events in `window`.
pub fn run_digest(plan: &Plan, window: Option<EventWindow>) -> RunDigest {
    let mut lines = Vec::new();
    let verdict = match window {
        None => run(plan),
        Some(window) => {
            let mut count = 0;
            let mut record = |at_ns: u64, node: u16, text: String| {
                if (window.from..window.to).contains(&count) {
                    lines.push(format!("{at_ns} n{} {text}", node + 1));
                }
                count += 1;
            };
            run_recorded(plan, Some(&mut record))
        }
    };
    RunDigest {
        hash: verdict.trace_hash,
        failure: verdict.failure.as_ref().map(Failure::to_string),
        checkpoints: verdict.checkpoints,
        lines,
    }
}

/// Checks determinism by rerunning `plan` in a process built by `child_command` and comparing its
/// trace hash and failure with `verdict`, the result of the first run.
///
/// # Errors
///
/// Describes the first divergent event, or why the child process could not be run.
pub fn compare(
    plan: &Plan,
    verdict: &Verdict,
    child_command: ChildCommand<'_>,
) -> Result<(), String> {
    let child = run_in_child(plan, child_command(None))?;
    let failure = verdict.failure.as_ref().map(Failure::to_string);
    if child.hash == verdict.trace_hash && child.failure == failure {
        return Ok(());
    }
    let equal =
        verdict.checkpoints.iter().zip(&child.checkpoints).take_while(|(a, b)| a == b).count();
    let from = equal as u64 * CHECKPOINT_EVERY;
    // The window spans two intervals, because a checkpoint is taken only at the end of a turn.
    let window = Some(EventWindow { from, to: from + 2 * CHECKPOINT_EVERY });
    let local = run_digest(plan, window);
    let child_again = run_in_child(plan, child_command(window))?;
    let first = local.lines.iter().zip(&child_again.lines).position(|(a, b)| a != b);
    let detail = match first {
        Some(k) => format!(
            "first divergent event is number {}:\n  here:  {}\n  there: {}",
            from + k as u64,
            local.lines[k],
            child_again.lines[k]
        ),
        None => "the repeated runs agree, so the divergence is intermittent".to_owned(),
    };
    Err(format!(
        "hash {:016x} here, {:016x} in another process; checkpoint {equal} is the first to differ; \
         {detail}\nfailure here: {failure:?}, there: {:?}",
        verdict.trace_hash, child.hash, child.failure
    ))
}

fn run_in_child(plan: &Plan, mut command: Command) -> Result<RunDigest, String> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| format!("could not start the child process: {error}"))?;
    let mut stdin = child.stdin.take().expect("stdin was piped");
    // This cannot deadlock, because the child reads all of its input before it writes.
    let sent = stdin.write_all(plan.to_json().as_bytes());
    drop(stdin);
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    sent.map_err(|error| format!("could not send the plan to the child process: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text.lines().find_map(|line| line.strip_prefix(ECHO_PREFIX));
    let line = line.ok_or_else(|| format!("unexpected output from the child process: {text}"))?;
    serde_json::from_str(line).map_err(|error| format!("invalid run digest: {error}"))
}

/// The prefix of the output line that holds a [`RunDigest`].
pub const ECHO_PREFIX: &str = "echo ";
