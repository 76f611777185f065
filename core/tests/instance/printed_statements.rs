//! Checks the printer of syntax trees with the statements of the golden scripts.

use basalt_parser::{Stmt, parse_only};

use super::read_test_file;

#[test]
fn printed_statements_parse_to_the_same_tree() {
    let names = "aggregate change errors explain grouping join json lateral objects plans recursion \
                 refused schema select sets spellings statistics subquery times values window with \
                 with_change";
    let scripts =
        names.split(' ').map(|name| read_test_file(&format!("../testkit/golden/{name}.txt")));
    let tree = |text: &str| match parse_only(text).ok()??.into_stmt() {
        Stmt::Sql(statement) => Some(statement),
        _ => None,
    };
    let (mut checked, mut different) = (0, Vec::new());
    for script in scripts.map(|script| script.replace("\n. ", " ")) {
        // Some scripts have each statement and its result on one line.
        let texts = script.lines().filter_map(|line| {
            line.strip_prefix("> ").or_else(|| Some(line.rsplit_once(" => ")?.0))
        });
        for statement in texts.filter_map(tree) {
            let printed = statement.to_string();
            checked += 1;
            if tree(&printed) != Some(statement) {
                different.push(printed);
            }
        }
    }
    assert!(different.is_empty(), "{different:#?}");
    assert!(checked > 900, "only {checked} statements were parsed");
}
