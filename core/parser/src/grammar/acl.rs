//! Parsing of access control statements: users, roles, `GRANT` and `REVOKE`.

use basalt_base::{SqlError, SqlResult};
use basalt_types::object_kind::DefaultAclKind;
use sqlparser::tokenizer::Token;

use super::function::signature;
use super::session::{set_value, setting_name};
use crate::ast::{
    AccessStmt, AuthMethod, DefaultPrivileges, Grant, GrantObjects, GrantSubject, Privilege,
    PublicObjects, SetValue, UserChange, UserOptions,
};
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<AccessStmt>> {
    let stmt = if cursor.consume_keywords(&["CREATE", "USER"]) {
        let if_not_exists = cursor.consume_keywords(&["IF", "NOT", "EXISTS"]);
        let name = cursor.name()?;
        AccessStmt::CreateUser { name, if_not_exists, options: user_options(cursor, true)? }
    } else if cursor.consume_keywords(&["ALTER", "USER"])
        || cursor.consume_keywords(&["ALTER", "ROLE"])
    {
        let name = cursor.name()?;
        AccessStmt::AlterUser { name, change: user_change(cursor)? }
    } else if cursor.consume_keywords(&["DROP", "USER"]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        AccessStmt::DropUser { names: cursor.names()?, if_exists }
    } else if cursor.consume_keywords(&["CREATE", "ROLE"]) {
        create_role(cursor)?
    } else if cursor.consume_keywords(&["DROP", "ROLE"]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        AccessStmt::DropRole { names: cursor.names()?, if_exists }
    } else if cursor.consume_keyword("GRANT") {
        AccessStmt::Grant(grant(cursor, "TO")?)
    } else if cursor.consume_keyword("REVOKE") {
        if cursor.consume_keywords(&["GRANT", "OPTION", "FOR"]) {
            return Err(SqlError::unsupported("GRANT OPTION"));
        }
        if cursor.consume_keywords(&["ADMIN", "OPTION", "FOR"]) {
            return Err(SqlError::unsupported("ADMIN OPTION"));
        }
        AccessStmt::Revoke(grant(cursor, "FROM")?)
    } else if cursor.consume_keywords(&["ALTER", "DEFAULT", "PRIVILEGES"]) {
        AccessStmt::DefaultPrivileges(default_privileges(cursor)?)
    } else {
        return Ok(None);
    };
    Ok(Some(stmt))
}

/// Parses the rest of `CREATE ROLE`. With `LOGIN` or a password it creates a user, and otherwise a
/// role.
fn create_role(cursor: &mut Cursor<'_>) -> SqlResult<AccessStmt> {
    let if_not_exists = cursor.consume_keywords(&["IF", "NOT", "EXISTS"]);
    let name = cursor.name()?;
    let mut options = user_options(cursor, true)?;
    if options.login == Some(true) || options.password.is_some() {
        options.login.get_or_insert(false);
        return Ok(AccessStmt::CreateUser { name, if_not_exists, options });
    }
    Ok(AccessStmt::CreateRole { name, if_not_exists, options })
}

fn user_change(cursor: &mut Cursor<'_>) -> SqlResult<UserChange> {
    if cursor.consume_keywords(&["RENAME", "TO"]) {
        return Ok(UserChange::Rename(cursor.name()?));
    }
    if cursor.consume_keywords(&["RESET", "ALL"]) {
        return Ok(UserChange::ResetAll);
    }
    if cursor.consume_keyword("RESET") {
        return Ok(UserChange::Set { name: setting_name(cursor)?, value: SetValue::Default });
    }
    if cursor.consume_keyword("SET") {
        let name = setting_name(cursor)?;
        if !cursor.consume_keyword("TO") {
            cursor.expect_token(&Token::Eq)?;
        }
        return Ok(UserChange::Set { name, value: set_value(cursor)? });
    }
    let start = cursor.offset();
    let options = user_options(cursor, false)?;
    if cursor.offset() == start {
        return Err(cursor.unexpected());
    }
    Ok(UserChange::Options(options))
}

/// Parses user options in any order: `[WITH] [ENCRYPTED] PASSWORD 'x' [USING method]`, `LOGIN`,
/// `NOLOGIN` and so on. `IN ROLE` is accepted only if `is_new` is set.
fn user_options(cursor: &mut Cursor<'_>, is_new: bool) -> SqlResult<UserOptions> {
    cursor.consume_keyword("WITH");
    let mut options = UserOptions::default();
    loop {
        if cursor.consume_keywords(&["PASSWORD", "NULL"]) {
            options.no_password = true;
        } else if cursor.consume_keyword("PASSWORD")
            || cursor.consume_keywords(&["ENCRYPTED", "PASSWORD"])
        {
            options.password = Some(cursor.string()?);
        } else if cursor.consume_keyword("USING") {
            options.method = Some(auth_method(cursor)?);
        } else if cursor.consume_keyword("LOGIN") {
            options.login = Some(true);
        } else if cursor.consume_keyword("NOLOGIN") {
            options.login = Some(false);
        } else if cursor.consume_keyword("SUPERUSER") {
            options.superuser = Some(true);
        } else if cursor.consume_keyword("NOSUPERUSER") {
            options.superuser = Some(false);
        } else if cursor.consume_keyword("CREATEROLE") {
            options.creates_roles = Some(true);
        } else if cursor.consume_keyword("NOCREATEROLE") {
            options.creates_roles = Some(false);
        } else if is_new
            && (cursor.consume_keywords(&["IN", "ROLE"])
                || cursor.consume_keywords(&["IN", "GROUP"]))
        {
            options.roles = cursor.names()?;
        } else if consume_default_option(cursor) {
            // The option restates a fixed default, so there is nothing to store.
        } else if let Some(word) = unsupported_option(cursor) {
            return Err(SqlError::unsupported(format_args!("{word} of a user")));
        } else {
            return Ok(options);
        }
    }
}

/// Consumes a user option that only restates Basalt's fixed behavior, such as `NOCREATEDB` or
/// `CONNECTION LIMIT -1`. Returns whether it did.
fn consume_default_option(cursor: &mut Cursor<'_>) -> bool {
    const WORDS: &[&str] = &["NOCREATEDB", "INHERIT", "NOREPLICATION", "NOBYPASSRLS"];
    if WORDS.iter().any(|word| cursor.consume_keyword(word)) {
        return true;
    }
    let [one, infinity] =
        [Token::Number("1".into(), false), Token::SingleQuotedString("infinity".into())];
    let long: [(&[&str], &[Token]); 2] =
        [(&["CONNECTION", "LIMIT"], &[Token::Minus, one]), (&["VALID", "UNTIL"], &[infinity])];
    long.iter().any(|(words, value)| {
        let value_token = |n| cursor.peek_token_at(words.len() + n);
        let matches = cursor.peek_keywords(words)
            && value.iter().enumerate().all(|(n, token)| value_token(n) == token);
        matches
            && cursor.consume_keywords(words)
            && value.iter().all(|token| cursor.consume_token(token))
    })
}

/// Returns the next keyword if it starts a PostgreSQL user option that Basalt does not support.
fn unsupported_option(cursor: &Cursor<'_>) -> Option<&'static str> {
    const WORDS: &[&str] = &[
        "CREATEDB",
        "REPLICATION",
        "BYPASSRLS",
        "CONNECTION",
        "VALID",
        "IN",
        "ADMIN",
        "ROLE",
        "USER",
        "NOINHERIT",
        "SYSID",
    ];
    WORDS.iter().find(|word| cursor.peek_keywords(&[word])).copied()
}

/// Parses an authentication method: `md5`, `scram-sha256` or PostgreSQL's spelling `scram-sha-256`.
/// Unless quoted, a hyphenated name arrives as several tokens.
fn auth_method(cursor: &mut Cursor<'_>) -> SqlResult<AuthMethod> {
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
        "md5" => Ok(AuthMethod::Md5),
        "scram-sha256" | "scram-sha-256" => Ok(AuthMethod::ScramSha256),
        other => Err(SqlError::unsupported(format_args!("authentication method \"{other}\""))),
    }
}

/// Parses the rest of `GRANT` or `REVOKE`: privileges or roles, the keyword `to` (`TO` or `FROM`),
/// and the grantees.
fn grant(cursor: &mut Cursor<'_>, to: &str) -> SqlResult<Grant> {
    let granted = match privileges(cursor)? {
        Some(privileges) => GrantSubject::Privileges { privileges, on: objects(cursor)? },
        None => GrantSubject::Roles(cursor.names()?),
    };
    grantees(cursor, to, granted)
}

fn grantees(cursor: &mut Cursor<'_>, to: &str, granted: GrantSubject) -> SqlResult<Grant> {
    cursor.expect_keyword(to)?;
    let mut grantees = vec![grantee(cursor)?];
    while cursor.consume_token(&Token::Comma) {
        grantees.push(grantee(cursor)?);
    }
    if cursor.peek_keywords(&["WITH", "GRANT", "OPTION"])
        || cursor.peek_keywords(&["WITH", "ADMIN", "OPTION"])
    {
        return Err(SqlError::unsupported("GRANT OPTION"));
    }
    let granted_by =
        if cursor.consume_keywords(&["GRANTED", "BY"]) { Some(grantee(cursor)?) } else { None };
    // `CASCADE` and `RESTRICT` are equivalent, because without grant options no privilege depends
    // on another.
    if to == "FROM" && !cursor.consume_keyword("CASCADE") {
        cursor.consume_keyword("RESTRICT");
    }
    Ok(Grant { subject: granted, grantees, granted_by })
}

/// Parses the rest of `ALTER DEFAULT PRIVILEGES`.
fn default_privileges(cursor: &mut Cursor<'_>) -> SqlResult<DefaultPrivileges> {
    let is_for =
        cursor.consume_keywords(&["FOR", "ROLE"]) || cursor.consume_keywords(&["FOR", "USER"]);
    let creators = if is_for { cursor.names()? } else { Vec::new() };
    let schemas =
        if cursor.consume_keywords(&["IN", "SCHEMA"]) { cursor.names()? } else { Vec::new() };
    let revoke = cursor.consume_keyword("REVOKE");
    if revoke && cursor.peek_keywords(&["GRANT", "OPTION", "FOR"]) {
        return Err(SqlError::unsupported("GRANT OPTION"));
    }
    if !revoke {
        cursor.expect_keyword("GRANT")?;
    }
    let Some(privileges) = privileges(cursor)? else { return Err(cursor.unexpected()) };
    cursor.expect_keyword("ON")?;
    let common = GrantObjects::Public(PublicObjects::DefaultAcl);
    let objects = [
        ("TABLES", GrantObjects::DefaultAcl(DefaultAclKind::Tables)),
        ("SEQUENCES", GrantObjects::DefaultAcl(DefaultAclKind::Sequences)),
        ("SCHEMAS", GrantObjects::DefaultAcl(DefaultAclKind::Schemas)),
        ("FUNCTIONS", common.clone()),
        ("ROUTINES", common.clone()),
        ("TYPES", common),
    ];
    let Some((_, on)) = objects.into_iter().find(|(word, _)| cursor.consume_keyword(word)) else {
        return Err(cursor.unexpected());
    };
    let granted = GrantSubject::Privileges { privileges, on };
    let grant = grantees(cursor, if revoke { "FROM" } else { "TO" }, granted)?;
    Ok(DefaultPrivileges { creators, schemas, grant, revoke })
}

fn grantee(cursor: &mut Cursor<'_>) -> SqlResult<String> {
    let _ = cursor.consume_keyword("ROLE") || cursor.consume_keyword("USER");
    cursor.name()
}

/// Parses a list of privileges, sorted and deduplicated. Returns `None` if the next word is not a
/// privilege, in which case the statement grants roles.
fn privileges(cursor: &mut Cursor<'_>) -> SqlResult<Option<Vec<Privilege>>> {
    let Some(first) = privilege(cursor)? else { return Ok(None) };
    let mut privileges = vec![first];
    while cursor.consume_token(&Token::Comma) {
        let Some(next) = privilege(cursor)? else { return Err(cursor.unexpected()) };
        privileges.push(next);
    }
    privileges.sort_unstable();
    privileges.dedup();
    Ok(Some(privileges))
}

fn privilege(cursor: &mut Cursor<'_>) -> SqlResult<Option<Privilege>> {
    const NAMES: &[(&str, Privilege)] = &[
        ("ALL", Privilege::All),
        ("READ", Privilege::Read),
        ("SELECT", Privilege::Read),
        ("WRITE", Privilege::Write),
        ("INSERT", Privilege::Write),
        ("UPDATE", Privilege::Write),
        ("DELETE", Privilege::Write),
        ("TRUNCATE", Privilege::Write),
        ("CREATE", Privilege::Create),
        ("ALTER", Privilege::Alter),
        ("DROP", Privilege::Drop),
        ("EXECUTE", Privilege::Execute),
        ("LOGIN", Privilege::Login),
        ("USAGE", Privilege::Usage),
    ];
    if let Some(words) = unsupported_privilege(cursor) {
        return Err(SqlError::unsupported(format_args!("the privilege {}", words.join(" "))));
    }
    let Some((_, privilege)) = NAMES.iter().find(|(name, _)| cursor.consume_keyword(name)) else {
        return Ok(None);
    };
    if *privilege == Privilege::All {
        cursor.consume_keyword("PRIVILEGES");
    }
    if cursor.peek().token == Token::LParen {
        return Err(SqlError::unsupported("a privilege on columns"));
    }
    Ok(Some(*privilege))
}

/// Returns the next keywords if they name a PostgreSQL privilege that Basalt does not support.
/// Directly before `TO` or `FROM`, such a word is a role name instead.
fn unsupported_privilege(cursor: &Cursor<'_>) -> Option<&'static [&'static str]> {
    const NAMES: &[&[&str]] = &[
        &["ALTER", "SYSTEM"],
        &["CONNECT"],
        &["REFERENCES"],
        &["SET"],
        &["TEMP"],
        &["TEMPORARY"],
        &["TRIGGER"],
    ];
    let is_role = cursor.peek_keywords_at(1, &["TO"]) || cursor.peek_keywords_at(1, &["FROM"]);
    NAMES.iter().copied().find(|words| !is_role && cursor.peek_keywords(words))
}

/// The object types on which PostgreSQL has privileges and Basalt does not.
const UNSUPPORTED_OBJECTS: &[&[&str]] = &[
    &["FOREIGN", "DATA", "WRAPPER"],
    &["FOREIGN", "SERVER"],
    &["LANGUAGE"],
    &["LARGE", "OBJECT"],
    &["PARAMETER"],
    &["PROCEDURE"],
    &["ROUTINE"],
    &["TABLESPACE"],
];

fn objects(cursor: &mut Cursor<'_>) -> SqlResult<GrantObjects> {
    if !cursor.consume_keyword("ON") {
        return Ok(if cursor.consume_keyword("TABLE") {
            GrantObjects::AllTables
        } else if cursor.consume_keyword("USER")
            || cursor.peek_keywords(&["TO"])
            || cursor.peek_keywords(&["FROM"])
        {
            GrantObjects::AllUsers
        } else if cursor.consume_keyword("ROLE") {
            GrantObjects::AllRoles
        } else if cursor.peek_keywords(&["PROCEDURE"]) {
            return Err(SqlError::unsupported("a privilege on procedures"));
        } else {
            return Err(cursor.unexpected());
        });
    }
    if cursor.consume_keywords(&["ALL", "TABLES", "IN", "SCHEMA"]) {
        return Ok(GrantObjects::TablesIn(cursor.names()?));
    }
    if cursor.consume_keywords(&["ALL", "SEQUENCES", "IN", "SCHEMA"]) {
        return Ok(GrantObjects::SequencesIn(cursor.names()?));
    }
    for word in ["FUNCTIONS", "ROUTINES", "PROCEDURES"] {
        if cursor.consume_keywords(&["ALL", word, "IN", "SCHEMA"]) {
            return Ok(GrantObjects::Public(PublicObjects::FunctionsIn(cursor.names()?)));
        }
    }
    if cursor.consume_keyword("SCHEMA") {
        return Ok(GrantObjects::Schemas(cursor.names()?));
    }
    if cursor.consume_keyword("DATABASE") {
        cursor.names()?;
        return Ok(GrantObjects::Database);
    }
    if cursor.consume_keyword("USER") {
        return Ok(GrantObjects::Users(cursor.names()?));
    }
    if cursor.consume_keyword("ROLE") {
        return Ok(GrantObjects::Roles(cursor.names()?));
    }
    if cursor.consume_keyword("FUNCTION") {
        let functions = list(cursor, |cursor| signature(cursor).map(|(name, _)| name))?;
        return Ok(GrantObjects::Public(PublicObjects::Functions(functions)));
    }
    if cursor.consume_keyword("TYPE") || cursor.consume_keyword("DOMAIN") {
        return Ok(GrantObjects::Public(PublicObjects::Types(list(
            cursor,
            Cursor::qualified_name,
        )?)));
    }
    for other in UNSUPPORTED_OBJECTS {
        // The keyword may also be the name of a table.
        let is_table =
            ["TO", "FROM"].iter().any(|word| cursor.peek_keywords_at(other.len(), &[word]))
                || matches!(cursor.peek_token_at(other.len()), Token::Comma | Token::Period);
        if cursor.peek_keywords(other) && !is_table {
            return Err(SqlError::unsupported(format_args!(
                "a privilege on a {}",
                other.join(" ")
            )));
        }
    }
    let _ = cursor.consume_keyword("TABLE") || cursor.consume_keyword("SEQUENCE");
    let table =
        |cursor: &mut Cursor<'_>| cursor.with_sqlparser(|parser| parser.parse_object_name(false));
    Ok(GrantObjects::Tables(list(cursor, table)?))
}

fn list<'s, T>(
    cursor: &mut Cursor<'s>,
    mut item: impl FnMut(&mut Cursor<'s>) -> SqlResult<T>,
) -> SqlResult<Vec<T>> {
    let mut items = vec![item(cursor)?];
    while cursor.consume_token(&Token::Comma) {
        items.push(item(cursor)?);
    }
    Ok(items)
}
