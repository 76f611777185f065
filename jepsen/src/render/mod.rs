//! Renders a verdict: dependency cycles as Graphviz DOT or SVG, and an HTML report with a
//! per-process timeline and charts of throughput and latency.

mod dot;
mod html;
mod load_chart;
mod svg;

pub use dot::dot;
pub use html::{html, run_html};
pub use load_chart::FaultInterval;
pub use svg::svg;

use crate::verdict::EdgeReason;

/// Escapes `text` for use in XML or HTML content and double-quoted attributes.
fn escape_xml(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped += "&amp;",
            '<' => escaped += "&lt;",
            '>' => escaped += "&gt;",
            '"' => escaped += "&quot;",
            other => escaped.push(other),
        }
    }
    escaped
}

fn color(reason: EdgeReason) -> &'static str {
    match reason {
        EdgeReason::WriteWrite => "#c0392b",
        EdgeReason::WriteRead => "#2471a3",
        EdgeReason::ReadWrite => "#7d3c98",
        EdgeReason::Process => "#566573",
        EdgeReason::Realtime => "#1e8449",
    }
}
