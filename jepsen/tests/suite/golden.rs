//! Golden tests. Each case in `jepsen/golden/*.txt` must produce exactly its expected anomalies,
//! and its report must match the corresponding `*.verdicts` file.

use std::collections::BTreeSet;
use std::fs::read_to_string;
use std::path::Path;

use basalt_jepsen::history::History;
use basalt_jepsen::{CheckError, CheckOptions, Verdict, check_list_append, check_register, render};

use crate::handwritten::{parse, record};

type Check = fn(&History, &CheckOptions) -> Result<Verdict, CheckError>;

struct Case {
    name: String,
    lines: Vec<String>,
    expected: Vec<String>,
    strongest: Option<Vec<String>>,
}

fn cases(text: &str) -> Vec<Case> {
    let mut cases: Vec<Case> = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty()) {
        let (head, rest) = line.split_once(' ').expect("a line has a keyword and arguments");
        let words = || rest.split_whitespace().map(str::to_string).collect::<Vec<_>>();
        if head == "case" {
            let name = rest.to_string();
            cases.push(Case { name, lines: vec![], expected: vec![], strongest: None });
            continue;
        }
        let case = cases.last_mut().expect("a case comes first");
        match head {
            "expect" => case.expected = words().into_iter().filter(|w| w != "none").collect(),
            "strongest" => case.strongest = Some(words()),
            _ => case.lines.push(line.to_string()),
        }
    }
    cases
}

/// Runs the checker `check` on each case in `golden/<name>.txt`, and compares the reports with
/// `golden/<name>.verdicts`. Returns the number of cases and the names of the anomalies that they
/// expect.
fn run(name: &str, check: Check) -> (usize, BTreeSet<String>) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden");
    let cases = cases(&read_to_string(folder.join(format!("{name}.txt"))).unwrap());
    let mut reports = String::new();
    let mut expected = BTreeSet::new();
    for case in &cases {
        let verdict = run_case(case, check);
        reports += &format!("case {}\n", case.name);
        reports += &with_letters(&format!("{verdict}{:?}\n\n", verdict.statistics));
        expected.extend(case.expected.iter().cloned());
    }
    compare(&folder.join(format!("{name}.verdicts")), &reports);
    (cases.len(), expected)
}

/// Converts keys in a report back to letters. The case parser stores each single-letter key as its
/// ASCII code.
fn with_letters(text: &str) -> String {
    ('a'..='z').fold(text.to_string(), |text, letter| {
        text.replace(&u32::from(letter).to_string(), &letter.to_string())
    })
}

fn run_case(case: &Case, check: Check) -> Verdict {
    let actual: Vec<_> = case.lines.iter().map(|line| parse(line)).collect();
    let history = record(&actual);
    let verdict =
        check(&history, &CheckOptions::default()).expect("the history is valid for the workload");
    assert_eq!(verdict.names(), case.expected, "{}\n{verdict}", case.name);
    if let Some(strongest) = &case.strongest {
        let mut names: Vec<&str> = verdict.strongest.iter().map(|m| m.name()).collect();
        let mut wanted: Vec<&str> = strongest.iter().map(String::as_str).collect();
        names.sort_unstable();
        wanted.sort_unstable();
        assert_eq!(names, wanted, "{}\n{verdict}", case.name);
    }
    for anomaly in &verdict.anomalies {
        assert!(!anomaly.explanation.is_empty(), "{} has no explanation", case.name);
        for (edge, next) in anomaly.cycle.iter().zip(anomaly.cycle.iter().cycle().skip(1)) {
            assert_eq!(edge.to, next.from, "{}: the cycle is closed", case.name);
            assert!(!edge.explanation.contains("precedes"), "{}: {}", case.name, edge.explanation);
        }
    }
    assert!(render::dot(&history, &verdict).starts_with("digraph"));
    assert!(render::html(&history, &verdict, &case.name).contains("Timeline"));
    verdict
}

/// Asserts that the reports in `actual` equal the golden file at `path`. With `GOLDEN_UPDATE=1`,
/// rewrites the file first.
fn compare(path: &Path, actual: &str) {
    if std::env::var_os("GOLDEN_UPDATE").is_some() {
        std::fs::write(path, actual).unwrap();
    }
    let golden = read_to_string(path).unwrap_or_default();
    for (now, before) in actual.split("\n\n").zip(golden.split("\n\n")) {
        assert_eq!(now, before, "{} differs", path.display());
    }
    assert_eq!(actual.len(), golden.len(), "{} differs in length", path.display());
}

#[test]
fn golden_cases_produce_expected_anomalies() {
    let files: [(&str, Check); 2] =
        [("list-append", check_list_append), ("register", check_register)];
    let mut count = 0;
    let mut shown = BTreeSet::new();
    for (name, check) in files {
        let (cases, expected) = run(name, check);
        count += cases;
        shown.extend(expected);
    }
    assert!(count >= 60, "{count} cases");
    let named = "duplicate-elements incompatible-order internal G1a G1b dirty-update lost-update \
                 future-read garbage-read nonlinearizable";
    let cyclic = ["G0", "G1c", "G-single", "G-nonadjacent", "G2-item"];
    let forms = cyclic
        .iter()
        .flat_map(|name| ["", "-process", "-realtime"].map(|form| format!("{name}{form}")));
    for name in named.split_whitespace().map(str::to_string).chain(forms) {
        assert!(shown.contains(&name), "no case shows {name}");
    }
}
