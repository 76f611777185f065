//! The forms of `ALTER TABLE` that change a table's distribution:
//!
//! ```text
//!   ALTER TABLE name [SET] DISTRIBUTED { BY (column, …) [IN TIER tier] | GLOBALLY }
//!   ALTER TABLE name SET (parameter = value, …)
//!   ALTER TABLE name RESET (parameter, …)
//! ```

use basalt_base::SqlResult;
use sqlparser::tokenizer::Token;

use super::alter_table::parameter_list;
use super::schema::{alter_table_prefix, alter_table_prefix_length};
use crate::ast::{Definition, DistributionChange};
use crate::ddl_options::distributed;
use crate::token_cursor::Cursor;

/// The storage parameters that concern the distribution.
const DISTRIBUTION_PARAMETERS: [&str; 3] = ["DISTRIBUTED_BY", "DISTRIBUTED_GLOBALLY", "TIER"];

/// Parses one of these forms, or returns `None` for any other statement. A list of storage
/// parameters must begin with one that concerns the distribution.
pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let Some(offset) = alter_table_prefix_length(cursor) else { return Ok(None) };
    let has_parameters = |verb| {
        cursor.peek_keywords_at(offset, &[verb])
            && *cursor.peek_token_at(offset + 1) == Token::LParen
            && DISTRIBUTION_PARAMETERS
                .iter()
                .any(|name| cursor.peek_keywords_at(offset + 2, &[name]))
    };
    let (is_set, is_reset) = (has_parameters("SET"), has_parameters("RESET"));
    let is_clause = cursor.peek_keywords_at(offset, &["DISTRIBUTED"])
        || cursor.peek_keywords_at(offset, &["SET", "DISTRIBUTED"]);
    if !is_set && !is_reset && !is_clause {
        return Ok(None);
    }
    let (name, if_exists) = alter_table_prefix(cursor)?;
    let change = if is_set {
        cursor.expect_keyword("SET")?;
        DistributionChange::Set(parameter_list(cursor)?)
    } else if is_reset {
        cursor.expect_keyword("RESET")?;
        cursor.expect_token(&Token::LParen)?;
        let names = cursor.names()?;
        cursor.expect_token(&Token::RParen)?;
        DistributionChange::Reset(names)
    } else {
        cursor.consume_keyword("SET");
        cursor.expect_keyword("DISTRIBUTED")?;
        DistributionChange::Clause(distributed(cursor)?)
    };
    Ok(Some(Definition::SetDistribution { name, if_exists, change }))
}
