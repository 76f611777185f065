//! Renders an HTML report with the verdict, its cycles and a timeline. The timeline has one row per
//! process and one bar per operation, and outlines the operations involved in anomalies in red.
//!
//! For a long history, the timeline shows only the operations near anomalies.

use std::collections::BTreeSet;

use super::load_chart::{FaultInterval, charts};
use super::{escape_xml, svg};
use crate::history::{History, NEVER, Operation, OperationId, Outcome};
use crate::verdict::Verdict;

const BARS_MAX: usize = 2000;
/// Number of operations shown before and after each anomalous operation when the history is too
/// long to show in full.
const NEIGHBORS: u32 = 20;
const ROW_HEIGHT: usize = 26;
const EVENT_WIDTH: usize = 28;
const LABEL_WIDTH: usize = 90;

/// Returns a self-contained HTML report of the verdict on `history`.
pub fn html(history: &History, verdict: &Verdict, title: &str) -> String {
    page(history, verdict, title, "")
}

/// Returns the HTML report of a cluster test that ran for `length_ns`. Charts of throughput and
/// latency over time, with the intervals in `faults` shaded, precede the `verdict` on `history`.
pub fn run_html(
    history: &History,
    verdict: &Verdict,
    title: &str,
    length_ns: i64,
    faults: &[FaultInterval],
) -> String {
    page(history, verdict, title, &charts(history, length_ns, faults))
}

fn page(history: &History, verdict: &Verdict, title: &str, charts: &str) -> String {
    let anomalous: BTreeSet<OperationId> =
        verdict.anomalies.iter().flat_map(|anomaly| anomaly.operations.iter().copied()).collect();
    let shown = select_operations(history, &anomalous);
    let title = escape_xml(title);
    format!(
        "<!doctype html>\n<meta charset=\"utf-8\">\n<title>{title}</title>\n<style>\n\
         body {{ font-family: sans-serif; margin: 2em; color: #1b2631 }}\n\
         pre {{ background: #f4f6f7; padding: 1em; overflow-x: auto }}\n\
         .scroll {{ overflow-x: auto; border: 1px solid #d5d8dc }}\n\
         rect.ok {{ fill: #aed6f1 }} rect.fail {{ fill: #e5e7e9 }} rect.info {{ fill: #f9e79f }}\n\
         rect.anomalous {{ stroke: #c0392b; stroke-width: 2.5 }}\n\
         svg.load {{ max-width: 1100px }} rect.fault {{ fill: #f5b7b1; opacity: .45 }}\n\
         svg.load path {{ fill: none }} path.grid {{ stroke: #d5d8dc }}\n\
         path.ok, path.p50 {{ stroke: #1e8449; stroke-width: 1.5 }} path.fail {{ stroke: #7f8c8d }}\n\
         path.info, path.p99 {{ stroke: #b9770e }} path.max {{ stroke: #c0392b }}\n</style>\n\
         <h1>{title}</h1>\n<p>{} operations; {}</p>\n{charts}<pre>{}</pre>\n{}\n<h2>Timeline</h2>\n{}",
        history.operation_count(),
        match verdict.is_clean() {
            true => "no anomalies found".to_string(),
            false => format!("found {}", verdict.names().join(", ")),
        },
        escape_xml(&verdict.to_string()),
        svg(history, verdict),
        timeline(history, &shown, &anomalous),
    )
}

/// Selects the operations for the timeline: all of them in a short history, otherwise those near
/// anomalies, or the first `BARS_MAX` if there is no anomaly.
fn select_operations(history: &History, anomalous: &BTreeSet<OperationId>) -> Vec<OperationId> {
    let count = history.operation_count() as u32;
    if count as usize <= BARS_MAX {
        return (0..count).map(OperationId).collect();
    }
    let mut shown = BTreeSet::new();
    for id in anomalous {
        let range = id.0.saturating_sub(NEIGHBORS)..(id.0 + NEIGHBORS + 1).min(count);
        shown.extend(range.map(OperationId));
        if shown.len() > BARS_MAX {
            break;
        }
    }
    if shown.is_empty() {
        shown.extend((0..BARS_MAX as u32).map(OperationId));
    }
    shown.into_iter().collect()
}

fn timeline(history: &History, shown: &[OperationId], anomalous: &BTreeSet<OperationId>) -> String {
    let mut events: Vec<u32> = Vec::new();
    let mut processes: Vec<u32> = Vec::new();
    for &id in shown {
        let operation = history.operation(id);
        events.push(operation.invoked);
        if operation.completed != NEVER {
            events.push(operation.completed);
        }
        processes.push(operation.process);
    }
    events.sort_unstable();
    processes.sort_unstable();
    processes.dedup();
    let width = LABEL_WIDTH + (events.len() + 2) * EVENT_WIDTH;
    let height = (processes.len() + 1) * ROW_HEIGHT;
    let mut body = String::new();
    for (row, &process) in processes.iter().enumerate() {
        let y = row * ROW_HEIGHT + ROW_HEIGHT / 2 + 4;
        let name = escape_xml(&history.names.text(history.process_atom(process)));
        body += &format!("<text x=\"4\" y=\"{y}\">process {name}</text>\n");
    }
    for &id in shown {
        let operation = history.operation(id);
        let row = processes.partition_point(|&process| process < operation.process);
        body += &bar(history, id, operation, row, &events, anomalous.contains(&id));
    }
    let count = shown.len();
    let note = match (count < history.operation_count(), anomalous.is_empty()) {
        (false, _) => String::new(),
        (true, true) => format!("<p>The first {count} operations</p>\n"),
        (true, false) => format!("<p>{count} operations near the anomalies</p>\n"),
    };
    format!(
        "{note}<div class=\"scroll\"><svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" \
         height=\"{height}\" font-family=\"monospace\" font-size=\"11\">\n{body}</svg></div>\n"
    )
}

fn bar(
    history: &History,
    id: OperationId,
    operation: &Operation,
    row: usize,
    events: &[u32],
    is_anomalous: bool,
) -> String {
    let x_position =
        |event: u32| LABEL_WIDTH + events.partition_point(|&e| e < event) * EVENT_WIDTH;
    let (left, right) = (x_position(operation.invoked), x_position(operation.completed));
    let class = match operation.outcome {
        Outcome::Ok => "ok",
        Outcome::Fail => "fail",
        Outcome::Info => "info",
    };
    let anomalous = if is_anomalous { " anomalous" } else { "" };
    let width = (right - left).max(EVENT_WIDTH / 2);
    let (y, text_y) = (row * ROW_HEIGHT + 2, row * ROW_HEIGHT + ROW_HEIGHT / 2 + 4);
    let height = ROW_HEIGHT - 4;
    let title = escape_xml(&history.describe(id));
    let max_chars = width / 7;
    let label: String =
        format!("T{} {}", id.0, history.describe_steps(id)).chars().take(max_chars).collect();
    let label = escape_xml(&label);
    format!(
        "<g><title>{title}</title><rect class=\"{class}{anomalous}\" x=\"{left}\" y=\"{y}\" \
         width=\"{width}\" height=\"{height}\" rx=\"3\"/><text x=\"{}\" y=\"{text_y}\">{label}\
         </text></g>\n",
        left + 3
    )
}
