//! Failure bundles: directories with everything needed to understand and reproduce a failed run.
//!
//! | file | contents |
//! |---|---|
//! | `plan.json` | The plan. Run it with `basalt-sim run --plan`, or the directory with `basalt-sim replay`. |
//! | `minimal.json` | The shrunk plan, if shrinking found a smaller one. |
//! | `verdict.txt` | The failed check, its message and the trace hash. |
//! | `story.txt` | The last 200 lines of the event log. |
//! | `history.edn` | Every client operation, in Jepsen's format. |
//! | `script.sql` | The generated SQL that the smallest plan sent, with the cluster's replies, if the plan has any. |
//! | `space-time.html` | The smallest plan's timeline and event log, and a diagram with one column per instance and one row per event. |

use std::fmt::Write;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::feature::names;
use crate::generator::generate;
use crate::plan::Plan;
use crate::run::{Verdict, run_recorded};
use crate::shrink::{ShrinkLimits, ShrinkResult, shrink};
use crate::timeline::{self, escape};
use crate::workload::shared;

/// The number of event log lines that a bundle keeps.
pub const EVENT_LOG_LINES: usize = 200;
/// The maximum number of events in a space-time diagram.
const DIAGRAM_EVENTS: usize = 1_500;

/// A failure bundle that has been written to disk.
#[derive(Debug)]
pub struct Bundle {
    pub dir: PathBuf,
    /// The smaller plan in `minimal.json`, if one was found.
    pub shrunk: Option<ShrinkResult>,
}

/// Returns the bundle directory for `plan` under `root`. An edited or constrained plan gets a
/// checksum suffix, so that it does not overwrite another bundle of its seed.
pub fn bundle_dir(root: &Path, plan: &Plan) -> PathBuf {
    let name = format!("seed-{}", plan.seed);
    if plan.recipe == Default::default() && matches_seed(plan) {
        return root.join(name);
    }
    root.join(format!("{name}-{:08x}", crc32fast::hash(plan.to_json().as_bytes())))
}

/// Returns the path of the plan file in the bundle directory `dir`.
pub fn plan_file(dir: &Path) -> PathBuf {
    dir.join("plan.json")
}

/// Writes the bundle of a failed run under `root`. Shrinks the plan within `bounds`, calling
/// `progress` after each attempt.
///
/// # Errors
///
/// Fails if a file cannot be written.
pub fn write_bundle(
    root: &Path,
    plan: &Plan,
    verdict: &Verdict,
    bounds: ShrinkLimits,
    progress: &mut dyn FnMut(u32, &Plan),
) -> io::Result<Bundle> {
    let dir = bundle_dir(root, plan);
    fs::create_dir_all(&dir)?;
    fs::write(plan_file(&dir), plan.to_json())?;
    fs::write(dir.join("verdict.txt"), describe(plan, verdict, &plan_file(&dir)))?;
    fs::write(dir.join("story.txt"), event_log_tail(verdict, EVENT_LOG_LINES))?;
    fs::write(dir.join("history.edn"), verdict.history.to_edn())?;
    let minimal = dir.join("minimal.json");
    let shrunk = shrink(plan, verdict, bounds, progress).filter(|shrunk| shrunk.plan != *plan);
    match &shrunk {
        Some(shrunk) => fs::write(&minimal, shrunk.plan.to_json())?,
        // Remove the stale file from an earlier run.
        None if minimal.exists() => fs::remove_file(&minimal)?,
        None => {}
    }
    let smallest = shrunk.as_ref().map_or(plan, |shrunk| &shrunk.plan);
    fs::write(dir.join("space-time.html"), space_time(smallest))?;
    if plan.sql.is_some() || plan.shared.is_some() {
        let verdict = shrunk.as_ref().map_or(verdict, |shrunk| &shrunk.verdict);
        fs::write(dir.join("script.sql"), sql_script(smallest, verdict))?;
    }
    Ok(Bundle { dir, shrunk })
}

/// Renders the generated SQL that `plan` sent in the run with `verdict` as a psql script. Comments
/// give the cluster, the replies and the failure.
pub fn sql_script(plan: &Plan, verdict: &Verdict) -> String {
    let (instances, size) = (plan.topology.nodes.len(), plan.topology.replica_set_size());
    let mut out = format!("-- {instances} instances in replica sets of {size}\n");
    for fault in &plan.faults {
        let _ = writeln!(out, "-- {} ms after the setup: {}", fault.at_ms, fault.describe());
    }
    for history in &verdict.programs {
        let _ = writeln!(out, "{}", history.namespace.database_setup()[0]);
        out.push_str(&history.to_script());
    }
    if let Some(workload) = &plan.shared {
        let namespace = shared::namespace();
        let setup = workload.setup.iter().map(|statement| namespace.request(&statement.text));
        let session = namespace.database_setup().into_iter().chain([namespace.session_setup()]);
        out.extend(session.chain(setup).map(|request| format!("{request}\n")));
    }
    out.extend(verdict.shared.iter().map(ToString::to_string));
    for line in verdict.failure.iter().flat_map(|failure| failure.message.lines()) {
        let _ = writeln!(out, "-- {line}");
    }
    out
}

/// Formats the result of a run. For a failure, this includes the check, the end of the event log
/// and a command to reproduce it, which names `file` if the seed is not sufficient.
pub fn describe(plan: &Plan, verdict: &Verdict, file: &Path) -> String {
    let result = match &verdict.failure {
        None => "clean".to_owned(),
        Some(failure) => {
            let (log, command) = (event_log_tail(verdict, 20), replay_command(plan, file));
            format!("{failure}\n{log}replay: {command}")
        }
    };
    let (seed, features) = (plan.seed, names(&plan.features));
    format!("seed {seed} ({features}): {result}\ntrace hash {:016x}\n", verdict.trace_hash)
}

/// Returns the command that reproduces `plan`: by seed if this build generates the same plan from
/// it, and otherwise from `file`.
pub fn replay_command(plan: &Plan, file: &Path) -> String {
    seed_command(plan).unwrap_or_else(|| format!("basalt-sim run --plan {}", file.display()))
}

/// Returns the command that reproduces `plan` by seed, or `None` if this build generates a
/// different plan from that seed.
pub fn seed_command(plan: &Plan) -> Option<String> {
    if !matches_seed(plan) {
        return None;
    }
    let mut command = format!("basalt-sim run --seed {}", plan.seed);
    let recipe = &plan.recipe;
    for (option, list) in [
        ("with", names(&recipe.with)),
        ("without", names(&recipe.without)),
        ("omit-sql", recipe.omitted_sql.join(",")),
    ] {
        if !list.is_empty() {
            let _ = write!(command, " --{option} {list}");
        }
    }
    for canary in &plan.canaries {
        let _ = write!(command, " --canary {canary}");
    }
    Some(command)
}

/// Returns whether the plan's seed and recipe generate this plan, ignoring planted bugs.
fn matches_seed(plan: &Plan) -> bool {
    let generated = generate(&plan.recipe, plan.seed).ok();
    generated
        .is_some_and(|generated| Plan { canaries: plan.canaries.clone(), ..generated } == *plan)
}

/// Returns the end of the event log in `verdict` as text of at most `lines` lines.
pub fn event_log_tail(verdict: &Verdict, lines: usize) -> String {
    let skip = verdict.event_log.len().saturating_sub(lines);
    verdict.event_log[skip..].iter().map(|line| format!("{line}\n")).collect()
}

/// Reruns `plan` and renders its final events as an HTML table, with one column per instance and
/// one row per event.
pub fn space_time(plan: &Plan) -> String {
    let mut rows = std::collections::VecDeque::new();
    let mut record = |at_ns: u64, node: u16, text: String| {
        if rows.len() == DIAGRAM_EVENTS {
            rows.pop_front();
        }
        rows.push_back((at_ns, node, text));
    };
    let verdict = run_recorded(plan, Some(&mut record));
    let nodes = plan.topology.nodes.len();
    let mut html = String::from(HEAD);
    let title = verdict.failure.as_ref().map_or("clean".to_owned(), ToString::to_string);
    let _ = write!(
        html,
        "<h1>Seed {}</h1><p>{}</p><pre>{}</pre>{}<pre>{}</pre><table><tr><th>time (s)</th>",
        plan.seed,
        names(&plan.features),
        escape(&title),
        timeline::render(&verdict),
        escape(&event_log_tail(&verdict, EVENT_LOG_LINES))
    );
    for node in 1..=nodes {
        let _ = write!(html, "<th>n{node}</th>");
    }
    html.push_str("</tr>\n");
    for (at_ns, node, text) in rows {
        let seconds = at_ns as f64 / 1e9;
        let _ = write!(html, "<tr><td>{seconds:.6}</td>");
        for column in 0..nodes {
            let cell =
                if column == usize::from(node) { escape(&shorten(&text)) } else { String::new() };
            let class = if text.starts_with("=>") { "effect" } else { "event" };
            let _ = write!(html, "<td class=\"{class}\">{cell}</td>");
        }
        html.push_str("</tr>\n");
    }
    html.push_str("</table></body></html>\n");
    html
}

const HEAD: &str = "<!doctype html><html><head><meta charset=\"utf-8\"><title>basalt-sim</title><style>\
body{font:13px monospace;margin:1em}table{border-collapse:collapse}td,th{border-left:1px solid #bbb;\
padding:1px 6px;vertical-align:top;max-width:36em;overflow-wrap:anywhere}.effect{color:#06c}\
th{position:sticky;top:0;background:#fff}</style></head><body>";

fn shorten(text: &str) -> String {
    text.chars().take(160).collect()
}
