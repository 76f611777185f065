//! Tests of [`basalt_sim::sweep`].

use basalt_sim::check::Waiver;
use basalt_sim::feature::Features;
use basalt_sim::run::MARKS;
use basalt_sim::sweep::*;

#[test]
fn rare_marks_and_overused_waivers_are_gaps() {
    let run = RunResult {
        seed: 0,
        features: Features::new(),
        trace_hash: 0,
        failure: None,
        acknowledged: 0,
    };
    let mut summary = SweepSummary { runs: vec![run; 100], ..SweepSummary::default() };
    summary.marks.extend(MARKS.iter().map(|mark| (*mark, 5)));
    summary.runs_per_mark.insert(Waiver::Unavailable.mark(), 5);
    assert_eq!(summary.coverage_gaps(5), [""; 0]);
    assert_eq!(summary.coverage_gaps(6).len(), MARKS.len());
    summary.runs_per_mark.insert(Waiver::Unavailable.mark(), 6);
    summary.marks.remove(MARKS[0]);
    assert_eq!(summary.coverage_gaps(5).len(), 2);
}

#[test]
fn last_line_has_a_stable_format() {
    let summary = SweepSummary {
        simulated_ns: 7_200_000_000_000,
        events: 12,
        repeated: 3,
        wall_s: 1.26,
        ..SweepSummary::default()
    };
    assert_eq!(
        summary.last_line(),
        "seeds 0, failures 0, simulated 2.00 h, wall 1.3 s, events 12, determinism checked 3"
    );
}
