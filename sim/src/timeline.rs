//! Draws a run as an SVG timeline of its faults, its leaders and its clients' transactions.

use std::collections::BTreeMap;
use std::fmt::Write;

use crate::run::Verdict;
use crate::workload::Outcome;
use crate::workload::shared::Effect;

const LABEL_WIDTH: u64 = 200;
const PLOT_WIDTH: u64 = 1_400;
const LANE_HEIGHT: usize = 18;

struct Bar {
    from_ns: u64,
    until_ns: u64,
    color: &'static str,
    tooltip: String,
}

/// Returns the timeline of `verdict` with its legend, as HTML.
pub fn render(verdict: &Verdict) -> String {
    let lanes = lanes(verdict);
    let x = |ns: u64| {
        LABEL_WIDTH + ns.min(verdict.simulated_ns) * PLOT_WIDTH / verdict.simulated_ns.max(1)
    };
    let mut html = format!(
        "<p>Green: succeeded. Gray: no effect. Purple: unknown outcome. Red: named by the failure. \
         Point at a bar for its details.</p><svg width=\"{}\" height=\"{}\">",
        LABEL_WIDTH + PLOT_WIDTH,
        (lanes.len() + 1) * LANE_HEIGHT
    );
    for ns in (0..10).map(|tenth| verdict.simulated_ns / 10 * tenth) {
        let _ = write!(html, "<text x=\"{}\" y=\"12\">|{:.2} s</text>", x(ns), ns as f64 / 1e9);
    }
    for ((name, bars), y) in lanes.iter().zip((LANE_HEIGHT..).step_by(LANE_HEIGHT)) {
        let _ = write!(html, "<text y=\"{}\">{name}</text>", y + 12);
        for Bar { from_ns, until_ns, color, tooltip } in bars {
            let (left, tooltip) = (x(*from_ns), escape(tooltip));
            let width = (x(*until_ns) - left).max(1);
            let _ = writeln!(
                html,
                "<rect x=\"{left}\" y=\"{y}\" width=\"{width}\" height=\"14\" \
                fill=\"{color}\"><title>{tooltip}</title></rect>"
            );
        }
    }
    html + "</svg>"
}

fn lanes(verdict: &Verdict) -> BTreeMap<String, Vec<Bar>> {
    let mut lanes: BTreeMap<String, Vec<Bar>> = BTreeMap::new();
    let failure = verdict.failure.as_ref().map_or("", |failure| &failure.message);
    for span in &verdict.spans {
        let color = if span.lane.starts_with("fault") { "orange" } else { "steelblue" };
        let bar = Bar {
            from_ns: span.period.from_ns,
            until_ns: span.period.until_ns,
            color,
            tooltip: span.text.clone(),
        };
        lanes.entry(span.lane.clone()).or_default().push(bar);
    }
    for operation in verdict.history.operations() {
        let (invocation, outcome) = (operation.invocation, operation.outcome());
        let name = format!("c{} {:?}", invocation.client, invocation.op);
        let color = match outcome {
            _ if failure.contains(&name) => "red",
            Some(Outcome::Ok(_)) => "green",
            Some(Outcome::Fail(_)) => "gray",
            _ => "purple",
        };
        let until_ns = operation.completion.map_or(u64::MAX, |(entry, _)| entry.time_ns);
        let tooltip = format!("{name}: {outcome:?}").chars().take(500).collect();
        lanes.entry(format!("operations of c{:02}", invocation.client)).or_default().push(Bar {
            from_ns: invocation.time_ns,
            until_ns,
            color,
            tooltip,
        });
    }
    for execution in &verdict.shared {
        let tooltip = execution.to_string();
        let color = match execution.effect {
            _ if failure.contains(&tooltip) => "red",
            Effect::Committed => "green",
            Effect::None => "gray",
            Effect::Unknown => "purple",
        };
        lanes.entry(format!("shared client {}", execution.client)).or_default().push(Bar {
            from_ns: execution.from_ns,
            until_ns: execution.until_ns,
            color,
            tooltip,
        });
    }
    lanes
}

/// Escapes `text` for use as the content of an HTML element.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
