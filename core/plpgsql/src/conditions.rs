//! The names of error conditions (PostgreSQL manual, appendix A).

use basalt_base::{SqlError, SqlResult, SqlState};

/// One SQLSTATE and its name per line. A few names have two codes.
const CONDITIONS: &str = include_str!("conditions.txt");

/// Returns the SQLSTATEs that are called `name`. There is at least one.
///
/// # Errors
/// `42704` if there is no such condition.
pub fn named(name: &str) -> SqlResult<Vec<SqlState>> {
    let entries = CONDITIONS.lines().filter_map(|line| line.split_once(' '));
    let codes = entries.filter(|(_, known)| *known == name);
    let states: Vec<SqlState> = codes.filter_map(|(code, _)| SqlState::parse(code)).collect();
    if states.is_empty() {
        let message = format!("unrecognized exception condition \"{name}\"");
        return Err(SqlError::new(SqlState::UndefinedObject, message));
    }
    Ok(states)
}

/// Returns whether a handler for `condition` catches `state`. A code that ends in `000` stands for
/// its whole class.
pub fn covers(condition: SqlState, state: SqlState) -> bool {
    let class = condition.code().strip_suffix("000");
    condition == state || class.is_some_and(|class| state.code().starts_with(class))
}
