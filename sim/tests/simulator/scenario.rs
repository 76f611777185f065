//! Tests of [`basalt_sim::plan::scenario`]. Those of the explorer are in `command.rs`, because it forks.

use basalt_sim::plan::Plan;
use basalt_sim::plan::scenario::{Action, Scenario};
use basalt_sim::run::run;

#[test]
fn step_ends_with_the_line_that_ends_a_statement() {
    let text = "\u{feff}replicas = 1 -- one\r\n[session a]\r\nBEGIN; SELECT ';'; -- both\r\n\
                DO $$ BEGIN\nPERFORM 1;\nEND $$;\nSELECT 1 AS x \\gset\n\\sleep 5";
    let scenario = Scenario::parse(text).unwrap();
    let steps = scenario.sessions[0].steps.iter();
    assert_eq!(
        steps.map(|step| (step.line, step.text.as_str(), step.action)).collect::<Vec<_>>(),
        [
            (3, "BEGIN; SELECT ';'", Action::Execute),
            (4, "DO $$ BEGIN\nPERFORM 1;\nEND $$", Action::Execute),
            (7, "SELECT 1 AS x", Action::Store),
            (8, "\\sleep 5", Action::Sleep { ms: 5 }),
        ]
    );
}

#[test]
fn mistake_is_reported_with_its_line() {
    for (text, message) in [
        ("replica = 3", "line 1: unknown setting"),
        ("replicas = 0", "line 1: a scenario must have between"),
        ("SELECT 1;", "line 1: expected a setting"),
        ("\n[sesion a]", "line 2: unknown section"),
        ("[session a on n4]", "line 1: unknown instance"),
        ("[session a]\nSELECT 1\n[invariant]\nSELECT true;", "line 2: the statement does not end"),
        ("[session a]\nSELECT 'a;\n", "line 2: the statement does not end"),
        ("[effect of a]", "line 1: no earlier session"),
        ("[setup]\n\\check", "line 2: this command is allowed only in a session"),
    ] {
        let error = Scenario::parse(text).unwrap_err();
        assert!(error.starts_with(message), "{text}: {error}");
    }
}

#[test]
fn saved_plan_replaces_variables_and_checks_effects() {
    let text = "replicas = 1\n[setup]\nCREATE TABLE t (v text);\n[session a]\n\
                SELECT 'it''s' AS text, 2 AS n \\gset\n\
                INSERT INTO t SELECT :'text'::text || ':n' WHERE :n = 2;\n[effect of a]\n";
    let failure = |value: &str| {
        let text = format!("{text}SELECT EXISTS (SELECT FROM t WHERE v = '{value}');");
        let plan = Plan::from_json(&Scenario::parse(&text).unwrap().plan(0).to_json()).unwrap();
        run(&plan).failure.map(|failure| failure.message)
    };
    assert_eq!(failure("it''s:n"), None);
    assert!(failure("other").unwrap().contains("is false, but a has committed"));
}
