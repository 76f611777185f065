//! SVG charts of throughput and latency over the course of a test run, with its faults shaded.

use super::escape_xml;
use crate::history::History;
use crate::stats::{WindowStats, window_stats};

/// An interval during which a fault was active, in nanoseconds since the start of the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultInterval {
    pub start_ns: i64,
    pub end_ns: i64,
    pub description: String,
}

const WINDOWS: i64 = 240;
const WINDOW_MIN_NS: i64 = 100_000_000;
const SECOND_NS: f64 = 1e9;
const LEFT: f64 = 70.0;
const WIDTH: f64 = 960.0;
const HEIGHT: f64 = 180.0;
const TOP: f64 = 24.0;
const CHART_GAP: f64 = 48.0;
/// The bottom of the logarithmic latency axis (0.1 ms).
const LATENCY_MIN_NS: f64 = 1e5;
const LATENCY_DECADES: usize = 5;

/// Returns HTML with a throughput chart and a latency chart on a shared time axis. Fault intervals
/// are shaded and numbered, and described in a list below the charts.
pub(super) fn charts(history: &History, length_ns: i64, faults: &[FaultInterval]) -> String {
    let width_ns = (length_ns / WINDOWS).max(WINDOW_MIN_NS);
    let windows = window_stats(history, width_ns);
    let length_ns = length_ns.max(windows.len() as i64 * width_ns) as f64;
    let x = |time_ns: f64| LEFT + WIDTH * time_ns / length_ns;
    let second = TOP + HEIGHT + CHART_GAP;
    let bottom = second + HEIGHT;
    let mut body = String::new();
    for (number, fault) in (1..).zip(faults) {
        let (left, right) = (x(fault.start_ns as f64), x(fault.end_ns as f64));
        let caption = escape_xml(&fault.description);
        body += &format!(
            "<g><title>{caption}</title><rect class=\"fault\" x=\"{left:.1}\" y=\"{TOP}\" \
             width=\"{:.1}\" height=\"{:.1}\"/><text x=\"{:.1}\" y=\"{:.1}\" \
             text-anchor=\"middle\">{number}</text></g>\n",
            (right - left).max(1.0),
            bottom - TOP,
            (left + right) / 2.0,
            TOP - 6.0,
        );
    }
    body += &time_axis(length_ns, bottom, &x);
    let middle = |window: usize| x((window as f64 + 0.5) * width_ns as f64);
    body += &throughput(&windows, width_ns as f64 / SECOND_NS, &middle);
    body += &latency(&windows, second, &middle);
    let list: String =
        faults.iter().map(|fault| format!("<li>{}</li>\n", describe_fault(fault))).collect();
    format!(
        "<svg class=\"load\" xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {} {}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n{body}</svg>\n<ol>\n{list}</ol>\n",
        LEFT + WIDTH + 20.0,
        bottom + 24.0,
    )
}

fn describe_fault(fault: &FaultInterval) -> String {
    let begins = fault.start_ns as f64 / SECOND_NS;
    let ends = fault.end_ns as f64 / SECOND_NS;
    format!("{begins:.1} s to {ends:.1} s: {}", escape_xml(&fault.description))
}

/// Returns the SVG labels, in seconds, of a time axis that spans `length_ns`. They are placed below
/// the y coordinate `bottom`, and `x` maps a time in nanoseconds to an x coordinate.
fn time_axis(length_ns: f64, bottom: f64, x: &dyn Fn(f64) -> f64) -> String {
    let length_s = length_ns / SECOND_NS;
    let step = round_up(length_s / 12.0).max(1.0);
    let mut text = String::new();
    let mut at = 0.0;
    while at <= length_s {
        let position = x(at * SECOND_NS);
        text += &format!(
            "<text x=\"{position:.1}\" y=\"{:.1}\" text-anchor=\"middle\">{at} s</text>\n",
            bottom + 16.0
        );
        at += step;
    }
    text
}

/// Rounds `number` up to the next value in the series 1, 2, 5, 10, 20, 50, ...
fn round_up(number: f64) -> f64 {
    let decade = 10f64.powf(number.max(1.0).log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|step| step * decade);
    steps.into_iter().find(|step| *step >= number).unwrap_or(10.0 * decade)
}

fn throughput(windows: &[WindowStats], window_s: f64, middle: &dyn Fn(usize) -> f64) -> String {
    let rate = |count: usize| count as f64 / window_s;
    let counts = windows.iter().flat_map(|window| [window.ok, window.failed, window.unknown]);
    let top = round_up(rate(counts.max().unwrap_or(0)));
    let position = |rate: f64| TOP + HEIGHT * (1.0 - rate / top);
    let mut text = title("operations per second", TOP);
    for share in [0.0, 0.5, 1.0] {
        text += &grid(&format!("{}", top * share), position(top * share));
    }
    let mut draw = |class: &str, count: fn(&WindowStats) -> usize| {
        text += &line(class, windows, middle, &|window| Some(position(rate(count(window)))));
    };
    draw("ok", |window| window.ok);
    draw("fail", |window| window.failed);
    draw("info", |window| window.unknown);
    text
}

fn latency(windows: &[WindowStats], top: f64, middle: &dyn Fn(usize) -> f64) -> String {
    let position = |ns: f64| {
        let decades = (ns / LATENCY_MIN_NS).log10().clamp(0.0, LATENCY_DECADES as f64);
        top + HEIGHT * (1.0 - decades / LATENCY_DECADES as f64)
    };
    let mut text = title("latency", top);
    for (decade, label) in ["0.1 ms", "1 ms", "10 ms", "0.1 s", "1 s", "10 s"].iter().enumerate() {
        text += &grid(label, position(LATENCY_MIN_NS * 10f64.powi(decade as i32)));
    }
    let mut draw = |class: &str, ns: fn(&WindowStats) -> i64| {
        text += &line(class, windows, middle, &|window| {
            (window.ok > 0).then(|| position(ns(window) as f64))
        });
    };
    draw("p50", |window| window.latency.p50_ns);
    draw("p99", |window| window.latency.p99_ns);
    draw("max", |window| window.latency.max_ns);
    text
}

fn title(caption: &str, top: f64) -> String {
    format!(
        "<text x=\"{}\" y=\"{}\" font-weight=\"bold\">{caption}</text>\n",
        LEFT + 4.0,
        top + 14.0
    )
}

fn grid(label: &str, y: f64) -> String {
    format!(
        "<path class=\"grid\" d=\"M{LEFT} {y:.1}h{WIDTH}\"/><text x=\"{}\" y=\"{:.1}\" \
         text-anchor=\"end\">{label}</text>\n",
        LEFT - 6.0,
        y + 4.0
    )
}

/// Returns an SVG path of CSS class `class` with one point per time window. `middle` maps a
/// window's index to its x coordinate, and `position` gives its y coordinate, or `None` to leave a
/// gap.
fn line(
    class: &str,
    windows: &[WindowStats],
    middle: &dyn Fn(usize) -> f64,
    position: &dyn Fn(&WindowStats) -> Option<f64>,
) -> String {
    let mut path = String::new();
    let mut is_drawing = false;
    for (index, window) in windows.iter().enumerate() {
        let y = position(window);
        if let Some(y) = y {
            // Each segment starts with a tiny horizontal stroke so that an isolated point is
            // visible.
            let step = if is_drawing { "L" } else { "M" };
            path += &format!("{step}{:.1} {y:.1}", middle(index));
            path += if is_drawing { "" } else { "h.1" };
        }
        is_drawing = y.is_some();
    }
    format!("<path class=\"{class}\" d=\"{path}\"><title>{class}</title></path>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_limit_is_rounded_up() {
        let rounded = [0.0, 1.0, 1.5, 7.0, 23.0, 5_001.0].map(round_up);
        assert_eq!(rounded, [1.0, 1.0, 2.0, 10.0, 50.0, 10_000.0]);
    }

    #[test]
    fn line_has_gap_for_window_without_successes() {
        let full = WindowStats { ok: 1, ..WindowStats::default() };
        let windows = [full, full, WindowStats::default(), full];
        let path = line("p50", &windows, &|at| at as f64, &|w| (w.ok > 0).then_some(2.0));
        assert!(path.contains("d=\"M0.0 2.0h.1L1.0 2.0M3.0 2.0h.1\""), "{path}");
    }
}
