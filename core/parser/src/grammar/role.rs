//! Parsing of `CREATE ROLE`, `ALTER ROLE`, `DROP ROLE`, `ALTER DATABASE … SET`, `REASSIGN OWNED`
//! and `DROP OWNED`.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::privilege::{GrantAction, RoleAttribute};
use sqlparser::tokenizer::Token;

use super::schema::role;
use super::session::{set_value, setting_name};
use crate::access_ast::{
    AccessStmt, MembershipStmt, Password, RoleChange, RoleOptions, SessionDefaultStmt,
};
use crate::ast::{Definition, RoleName, SetValue};
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<AccessStmt>> {
    let is_user = cursor.peek_keywords_at(1, &["USER"]);
    let noun = ["USER", "GROUP"]
        .into_iter()
        .find(|noun| cursor.peek_keywords_at(1, &[noun]))
        .unwrap_or("ROLE");
    let stmt = if cursor.consume_keywords(&["CREATE", noun]) {
        let if_not_exists = cursor.consume_keywords(&["IF", "NOT", "EXISTS"]);
        let name = cursor.name()?;
        let mut options = options(cursor, true)?;
        options.attributes.entry(RoleAttribute::Login).or_insert(is_user);
        AccessStmt::CreateRole { name, if_not_exists, options }
    } else if cursor.consume_keywords(&["ALTER", "GROUP"]) {
        alter_group(cursor)?
    } else if cursor.consume_keywords(&["ALTER", noun]) {
        alter_role(cursor)?
    } else if cursor.consume_keywords(&["ALTER", "DATABASE"]) {
        let database = Some(cursor.name()?);
        let (setting, tag) = (setting(cursor)?, "ALTER DATABASE");
        AccessStmt::SessionDefault(SessionDefaultStmt { role: None, database, setting, tag })
    } else if cursor.consume_keywords(&["DROP", noun]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        AccessStmt::DropRole { names: cursor.names()?, if_exists }
    } else if cursor.consume_keywords(&["DROP", "OWNED", "PRIVILEGES", "BY"]) {
        AccessStmt::DropOwnedPrivileges(roles(cursor)?)
    } else {
        return Ok(None);
    };
    Ok(Some(stmt))
}

/// Parses `REASSIGN OWNED` or `DROP OWNED`, or returns `None` for any other statement.
pub fn parse_owned(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    if cursor.consume_keywords(&["REASSIGN", "OWNED", "BY"]) {
        let from = roles(cursor)?;
        cursor.expect_keyword("TO")?;
        return Ok(Some(Definition::ReassignOwned { from, to: role(cursor)? }));
    }
    if !cursor.consume_keywords(&["DROP", "OWNED", "BY"]) {
        return Ok(None);
    }
    Ok(Some(Definition::DropOwned { roles: roles(cursor)?, cascade: cascade(cursor) }))
}

/// Parses an optional `CASCADE` or `RESTRICT`, and returns whether it was `CASCADE`.
pub fn cascade(cursor: &mut Cursor<'_>) -> bool {
    !cursor.consume_keyword("RESTRICT") && cursor.consume_keyword("CASCADE")
}

/// Parses a comma-separated list of one or more role specifications.
pub fn roles(cursor: &mut Cursor<'_>) -> SqlResult<Vec<RoleName>> {
    cursor.list(role)
}

/// Parses the rest of `ALTER GROUP`, an old way to rename a role or to change its members.
fn alter_group(cursor: &mut Cursor<'_>) -> SqlResult<AccessStmt> {
    let name = cursor.name()?;
    if cursor.consume_keywords(&["RENAME", "TO"]) {
        let change = RoleChange::Rename(cursor.name()?);
        return Ok(AccessStmt::AlterRole { role: RoleName::Named(name), change });
    }
    let is_revoke = cursor.consume_keyword("DROP");
    if !is_revoke {
        cursor.expect_keyword("ADD")?;
    }
    cursor.expect_keyword("USER")?;
    Ok(AccessStmt::Membership(MembershipStmt {
        action: GrantAction { is_revoke, ..GrantAction::default() },
        roles: vec![name],
        members: roles(cursor)?,
        inherit: None,
        granted_by: None,
        is_shorthand: false,
        is_alter_group: true,
    }))
}

/// Parses the rest of `ALTER ROLE`.
fn alter_role(cursor: &mut Cursor<'_>) -> SqlResult<AccessStmt> {
    let role = if cursor.consume_keyword("ALL") { None } else { Some(role(cursor)?) };
    let has_database = cursor.consume_keywords(&["IN", "DATABASE"]);
    let database = if has_database { Some(cursor.name()?) } else { None };
    match role {
        Some(role) if !has_database && !begins_setting(cursor) => {
            let change = match cursor.consume_keywords(&["RENAME", "TO"]) {
                true => RoleChange::Rename(cursor.name()?),
                false => RoleChange::Options(options(cursor, false)?),
            };
            Ok(AccessStmt::AlterRole { role, change })
        }
        role => {
            let (setting, tag) = (setting(cursor)?, "ALTER ROLE");
            Ok(AccessStmt::SessionDefault(SessionDefaultStmt { role, database, setting, tag }))
        }
    }
}

fn begins_setting(cursor: &Cursor<'_>) -> bool {
    cursor.peek_keywords(&["SET"]) || cursor.peek_keywords(&["RESET"])
}

/// Parses a `SET` or `RESET` clause. Returns the parameter and its value, or `None` for `RESET
/// ALL`.
fn setting(cursor: &mut Cursor<'_>) -> SqlResult<Option<(String, SetValue)>> {
    if cursor.consume_keywords(&["RESET", "ALL"]) {
        return Ok(None);
    }
    if cursor.consume_keyword("RESET") {
        return Ok(Some((setting_name(cursor)?, SetValue::Default)));
    }
    cursor.expect_keyword("SET")?;
    let name = setting_name(cursor)?;
    if cursor.peek_keywords(&["FROM", "CURRENT"]) {
        return Err(SqlError::unsupported("SET … FROM CURRENT"));
    }
    if !cursor.consume_keyword("TO") && !cursor.consume_token(&Token::Eq) && name != "role" {
        return Err(cursor.unexpected());
    }
    Ok(Some((name, set_value(cursor)?)))
}

/// Parses role options in any order. The membership clauses are accepted only if `is_new` is set.
fn options(cursor: &mut Cursor<'_>, is_new: bool) -> SqlResult<RoleOptions> {
    cursor.consume_keyword("WITH");
    let mut options = RoleOptions::default();
    loop {
        let position = cursor.unexpected().fields.position;
        let is_repeated = if let Some((attribute, value)) = attribute(cursor) {
            options.attributes.insert(attribute, value).is_some()
        } else if cursor.consume_keywords(&["PASSWORD", "NULL"]) {
            options.password.replace(None).is_some()
        } else if cursor.consume_keyword("PASSWORD")
            || cursor.consume_keywords(&["ENCRYPTED", "PASSWORD"])
        {
            options.password.replace(Some(Password(cursor.string()?))).is_some()
        } else if cursor.consume_keyword("USING") {
            auth_method(cursor).map(|()| false)?
        } else if cursor.consume_keywords(&["CONNECTION", "LIMIT"]) {
            options.connection_limit.replace(integer(cursor)?).is_some()
        } else if cursor.consume_keywords(&["VALID", "UNTIL"]) {
            options.valid_until.replace(cursor.string()?).is_some()
        } else if is_new && let Some(list) = membership_clause(cursor, &mut options) {
            !std::mem::replace(list, roles(cursor)?).is_empty()
        } else if cursor.peek_keywords(&["SYSID"]) {
            return Err(SqlError::unsupported("SYSID of a user"));
        } else {
            return Ok(options);
        };
        if is_repeated {
            let mut error =
                SqlError::new(SqlState::SyntaxError, "conflicting or redundant options");
            error.fields.position = position;
            return Err(error);
        }
    }
}

/// Parses an attribute such as `LOGIN` or `NOLOGIN`, and returns it with its new value.
fn attribute(cursor: &mut Cursor<'_>) -> Option<(RoleAttribute, bool)> {
    RoleAttribute::KEYWORDS.into_iter().find_map(|(attribute, word)| {
        let is_set = cursor.consume_keyword(word);
        (is_set || cursor.consume_keyword(&format!("NO{word}"))).then_some((attribute, is_set))
    })
}

/// Parses the keywords of `IN ROLE`, `ROLE` or `ADMIN`, and returns the list that the clause fills.
fn membership_clause<'o>(
    cursor: &mut Cursor<'_>,
    options: &'o mut RoleOptions,
) -> Option<&'o mut Vec<RoleName>> {
    if cursor.consume_keywords(&["IN", "ROLE"]) || cursor.consume_keywords(&["IN", "GROUP"]) {
        Some(&mut options.in_roles)
    } else if cursor.consume_keyword("ROLE") || cursor.consume_keyword("USER") {
        Some(&mut options.members)
    } else {
        cursor.consume_keyword("ADMIN").then_some(&mut options.admins)
    }
}

pub fn integer(cursor: &mut Cursor<'_>) -> SqlResult<i32> {
    let sign = if cursor.consume_token(&Token::Minus) { "-" } else { "" };
    let error = cursor.unexpected();
    cursor.optional_number().and_then(|digits| format!("{sign}{digits}").parse().ok()).ok_or(error)
}

/// Parses Picodata's authentication method: `md5`, `scram-sha256` or `scram-sha-256`. The password
/// is stored as a SCRAM verifier in each case. Unless quoted, a hyphenated name arrives as several
/// tokens.
fn auth_method(cursor: &mut Cursor<'_>) -> SqlResult<()> {
    let word = match cursor.optional_string() {
        Some(text) => text,
        None => {
            let mut text = cursor.name()?;
            while cursor.consume_token(&Token::Minus) {
                text.push('-');
                match cursor.optional_number() {
                    Some(digits) => text.push_str(&digits),
                    None => text.push_str(&cursor.name()?),
                }
            }
            text
        }
    };
    match word.as_str() {
        "md5" | "scram-sha256" | "scram-sha-256" => Ok(()),
        other => Err(SqlError::unsupported(format_args!("authentication method \"{other}\""))),
    }
}
