//! Parsing of access control statements: users, roles, `GRANT` and `REVOKE`.

use basalt_base::{SqlError, SqlResult};
use basalt_types::object_kind::DefaultAclKind;
use sqlparser::tokenizer::Token;

use super::function::signature;
use super::session::{set_value, setting_name};
use crate::ast::{
    AccessStmt, AuthMethod, CommonObjects, DefaultPrivileges, Grant, Objects, Privilege, Rights,
    SetValue, UserChange, UserOptions,
};
use crate::cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<AccessStmt>> {
    let stmt = if cursor.words(&["CREATE", "USER"]) {
        let if_not_exists = cursor.words(&["IF", "NOT", "EXISTS"]);
        let name = cursor.name()?;
        AccessStmt::CreateUser { name, if_not_exists, options: user_options(cursor, true)? }
    } else if cursor.words(&["ALTER", "USER"]) || cursor.words(&["ALTER", "ROLE"]) {
        let name = cursor.name()?;
        AccessStmt::AlterUser { name, change: user_change(cursor)? }
    } else if cursor.words(&["DROP", "USER"]) {
        let if_exists = cursor.words(&["IF", "EXISTS"]);
        AccessStmt::DropUser { names: cursor.names()?, if_exists }
    } else if cursor.words(&["CREATE", "ROLE"]) {
        create_role(cursor)?
    } else if cursor.words(&["DROP", "ROLE"]) {
        let if_exists = cursor.words(&["IF", "EXISTS"]);
        AccessStmt::DropRole { names: cursor.names()?, if_exists }
    } else if cursor.word("GRANT") {
        AccessStmt::Grant(grant(cursor, "TO")?)
    } else if cursor.word("REVOKE") {
        if cursor.words(&["GRANT", "OPTION", "FOR"]) {
            return Err(SqlError::unsupported("GRANT OPTION"));
        }
        if cursor.words(&["ADMIN", "OPTION", "FOR"]) {
            return Err(SqlError::unsupported("ADMIN OPTION"));
        }
        AccessStmt::Revoke(grant(cursor, "FROM")?)
    } else if cursor.words(&["ALTER", "DEFAULT", "PRIVILEGES"]) {
        AccessStmt::DefaultPrivileges(default_privileges(cursor)?)
    } else {
        return Ok(None);
    };
    Ok(Some(stmt))
}

/// Parses the rest of `CREATE ROLE`. With `LOGIN` or a password it creates a user, and otherwise a
/// role.
fn create_role(cursor: &mut Cursor<'_>) -> SqlResult<AccessStmt> {
    let if_not_exists = cursor.words(&["IF", "NOT", "EXISTS"]);
    let name = cursor.name()?;
    let mut options = user_options(cursor, true)?;
    if options.login == Some(true) || options.password.is_some() {
        options.login.get_or_insert(false);
        return Ok(AccessStmt::CreateUser { name, if_not_exists, options });
    }
    Ok(AccessStmt::CreateRole { name, if_not_exists, options })
}

fn user_change(cursor: &mut Cursor<'_>) -> SqlResult<UserChange> {
    if cursor.words(&["RENAME", "TO"]) {
        return Ok(UserChange::Rename(cursor.name()?));
    }
    if cursor.words(&["RESET", "ALL"]) {
        return Ok(UserChange::ResetAll);
    }
    if cursor.word("RESET") {
        return Ok(UserChange::Set { name: setting_name(cursor)?, value: SetValue::Default });
    }
    if cursor.word("SET") {
        let name = setting_name(cursor)?;
        if !cursor.word("TO") {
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
    cursor.word("WITH");
    let mut options = UserOptions::default();
    loop {
        if cursor.words(&["PASSWORD", "NULL"]) {
            options.no_password = true;
        } else if cursor.word("PASSWORD") || cursor.words(&["ENCRYPTED", "PASSWORD"]) {
            options.password = Some(cursor.string()?);
        } else if cursor.word("USING") {
            options.method = Some(auth_method(cursor)?);
        } else if cursor.word("LOGIN") {
            options.login = Some(true);
        } else if cursor.word("NOLOGIN") {
            options.login = Some(false);
        } else if cursor.word("SUPERUSER") {
            options.superuser = Some(true);
        } else if cursor.word("NOSUPERUSER") {
            options.superuser = Some(false);
        } else if cursor.word("CREATEROLE") {
            options.creates_roles = Some(true);
        } else if cursor.word("NOCREATEROLE") {
            options.creates_roles = Some(false);
        } else if is_new && (cursor.words(&["IN", "ROLE"]) || cursor.words(&["IN", "GROUP"])) {
            options.roles = cursor.names()?;
        } else if is_as_always(cursor) {
            // The option restates a fixed default, so there is nothing to store.
        } else if let Some(word) = other_option(cursor) {
            return Err(SqlError::unsupported(format_args!("{word} of a user")));
        } else {
            return Ok(options);
        }
    }
}

/// Consumes a user option that only restates Basalt's fixed behavior, such as `NOCREATEDB` or
/// `CONNECTION LIMIT -1`. Returns whether it did.
fn is_as_always(cursor: &mut Cursor<'_>) -> bool {
    const WORDS: &[&str] = &["NOCREATEDB", "INHERIT", "NOREPLICATION", "NOBYPASSRLS"];
    if WORDS.iter().any(|word| cursor.word(word)) {
        return true;
    }
    let [one, infinity] =
        [Token::Number("1".into(), false), Token::SingleQuotedString("infinity".into())];
    let long: [(&[&str], &[Token]); 2] =
        [(&["CONNECTION", "LIMIT"], &[Token::Minus, one]), (&["VALID", "UNTIL"], &[infinity])];
    long.iter().any(|(words, value)| {
        let behind = |n| cursor.token_behind(words.len() + n);
        let is_it =
            cursor.sees(words) && value.iter().enumerate().all(|(n, token)| behind(n) == token);
        is_it && cursor.words(words) && value.iter().all(|token| cursor.token(token))
    })
}

/// Returns the next keyword if it starts a PostgreSQL user option that Basalt does not support.
fn other_option(cursor: &Cursor<'_>) -> Option<&'static str> {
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
    WORDS.iter().find(|word| cursor.sees(&[word])).copied()
}

/// Parses an authentication method: `md5`, `scram-sha256` or PostgreSQL's spelling `scram-sha-256`.
/// Unless quoted, a hyphenated name arrives as several tokens.
fn auth_method(cursor: &mut Cursor<'_>) -> SqlResult<AuthMethod> {
    let word = match cursor.optional_string() {
        Some(text) => text,
        None => {
            let mut text = cursor.name()?;
            while cursor.token(&Token::Minus) {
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
    let rights = match privileges(cursor)? {
        Some(privileges) => Rights::Privileges { privileges, on: objects(cursor)? },
        None => Rights::Roles(cursor.names()?),
    };
    grantees(cursor, to, rights)
}

fn grantees(cursor: &mut Cursor<'_>, to: &str, rights: Rights) -> SqlResult<Grant> {
    cursor.expect_word(to)?;
    let mut grantees = vec![grantee(cursor)?];
    while cursor.token(&Token::Comma) {
        grantees.push(grantee(cursor)?);
    }
    if cursor.sees(&["WITH", "GRANT", "OPTION"]) || cursor.sees(&["WITH", "ADMIN", "OPTION"]) {
        return Err(SqlError::unsupported("GRANT OPTION"));
    }
    let by = if cursor.words(&["GRANTED", "BY"]) { Some(grantee(cursor)?) } else { None };
    // `CASCADE` and `RESTRICT` are equivalent, because without grant options no privilege depends
    // on another.
    if to == "FROM" && !cursor.word("CASCADE") {
        cursor.word("RESTRICT");
    }
    Ok(Grant { rights, grantees, by })
}

/// Parses the rest of `ALTER DEFAULT PRIVILEGES`.
fn default_privileges(cursor: &mut Cursor<'_>) -> SqlResult<DefaultPrivileges> {
    let is_for = cursor.words(&["FOR", "ROLE"]) || cursor.words(&["FOR", "USER"]);
    let makers = if is_for { cursor.names()? } else { Vec::new() };
    let schemas = if cursor.words(&["IN", "SCHEMA"]) { cursor.names()? } else { Vec::new() };
    let revoke = cursor.word("REVOKE");
    if revoke && cursor.sees(&["GRANT", "OPTION", "FOR"]) {
        return Err(SqlError::unsupported("GRANT OPTION"));
    }
    if !revoke {
        cursor.expect_word("GRANT")?;
    }
    let Some(privileges) = privileges(cursor)? else { return Err(cursor.unexpected()) };
    cursor.expect_word("ON")?;
    let common = Objects::Common(CommonObjects::DefaultAcl);
    let objects = [
        ("TABLES", Objects::DefaultAcl(DefaultAclKind::Tables)),
        ("SEQUENCES", Objects::DefaultAcl(DefaultAclKind::Sequences)),
        ("SCHEMAS", Objects::DefaultAcl(DefaultAclKind::Schemas)),
        ("FUNCTIONS", common.clone()),
        ("ROUTINES", common.clone()),
        ("TYPES", common),
    ];
    let Some((_, on)) = objects.into_iter().find(|(word, _)| cursor.word(word)) else {
        return Err(cursor.unexpected());
    };
    let rights = Rights::Privileges { privileges, on };
    let grant = grantees(cursor, if revoke { "FROM" } else { "TO" }, rights)?;
    Ok(DefaultPrivileges { makers, schemas, grant, revoke })
}

fn grantee(cursor: &mut Cursor<'_>) -> SqlResult<String> {
    let _ = cursor.word("ROLE") || cursor.word("USER");
    cursor.name()
}

/// Parses a list of privileges, sorted and deduplicated. Returns `None` if the next word is not a
/// privilege, in which case the statement grants roles.
fn privileges(cursor: &mut Cursor<'_>) -> SqlResult<Option<Vec<Privilege>>> {
    let Some(first) = privilege(cursor)? else { return Ok(None) };
    let mut privileges = vec![first];
    while cursor.token(&Token::Comma) {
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
    if let Some(words) = other_privilege(cursor) {
        return Err(SqlError::unsupported(format_args!("the privilege {}", words.join(" "))));
    }
    let Some((_, privilege)) = NAMES.iter().find(|(name, _)| cursor.word(name)) else {
        return Ok(None);
    };
    if *privilege == Privilege::All {
        cursor.word("PRIVILEGES");
    }
    if cursor.next().token == Token::LParen {
        return Err(SqlError::unsupported("a privilege on columns"));
    }
    Ok(Some(*privilege))
}

/// Returns the next keywords if they name a PostgreSQL privilege that Basalt does not support.
/// Directly before `TO` or `FROM`, such a word is a role name instead.
fn other_privilege(cursor: &Cursor<'_>) -> Option<&'static [&'static str]> {
    const NAMES: &[&[&str]] = &[
        &["ALTER", "SYSTEM"],
        &["CONNECT"],
        &["REFERENCES"],
        &["SET"],
        &["TEMP"],
        &["TEMPORARY"],
        &["TRIGGER"],
    ];
    let is_role = cursor.sees_behind(1, &["TO"]) || cursor.sees_behind(1, &["FROM"]);
    NAMES.iter().copied().find(|words| !is_role && cursor.sees(words))
}

/// The object types on which PostgreSQL has privileges and Basalt does not.
const OTHER_OBJECTS: &[&[&str]] = &[
    &["FOREIGN", "DATA", "WRAPPER"],
    &["FOREIGN", "SERVER"],
    &["LANGUAGE"],
    &["LARGE", "OBJECT"],
    &["PARAMETER"],
    &["PROCEDURE"],
    &["ROUTINE"],
    &["TABLESPACE"],
];

fn objects(cursor: &mut Cursor<'_>) -> SqlResult<Objects> {
    if !cursor.word("ON") {
        return Ok(if cursor.word("TABLE") {
            Objects::AllTables
        } else if cursor.word("USER") || cursor.sees(&["TO"]) || cursor.sees(&["FROM"]) {
            Objects::AllUsers
        } else if cursor.word("ROLE") {
            Objects::AllRoles
        } else if cursor.sees(&["PROCEDURE"]) {
            return Err(SqlError::unsupported("a privilege on procedures"));
        } else {
            return Err(cursor.unexpected());
        });
    }
    if cursor.words(&["ALL", "TABLES", "IN", "SCHEMA"]) {
        return Ok(Objects::TablesIn(cursor.names()?));
    }
    if cursor.words(&["ALL", "SEQUENCES", "IN", "SCHEMA"]) {
        return Ok(Objects::SequencesIn(cursor.names()?));
    }
    for word in ["FUNCTIONS", "ROUTINES", "PROCEDURES"] {
        if cursor.words(&["ALL", word, "IN", "SCHEMA"]) {
            return Ok(Objects::Common(CommonObjects::FunctionsIn(cursor.names()?)));
        }
    }
    if cursor.word("SCHEMA") {
        return Ok(Objects::Schemas(cursor.names()?));
    }
    if cursor.word("DATABASE") {
        cursor.names()?;
        return Ok(Objects::Database);
    }
    if cursor.word("USER") {
        return Ok(Objects::Users(cursor.names()?));
    }
    if cursor.word("ROLE") {
        return Ok(Objects::Roles(cursor.names()?));
    }
    if cursor.word("FUNCTION") {
        let functions = list(cursor, |cursor| signature(cursor).map(|(name, _)| name))?;
        return Ok(Objects::Common(CommonObjects::Functions(functions)));
    }
    if cursor.word("TYPE") || cursor.word("DOMAIN") {
        return Ok(Objects::Common(CommonObjects::Types(list(cursor, Cursor::qualified_name)?)));
    }
    for other in OTHER_OBJECTS {
        // The keyword may also be the name of a table.
        let is_table = ["TO", "FROM"].iter().any(|word| cursor.sees_behind(other.len(), &[word]))
            || matches!(cursor.token_behind(other.len()), Token::Comma | Token::Period);
        if cursor.sees(other) && !is_table {
            return Err(SqlError::unsupported(format_args!(
                "a privilege on a {}",
                other.join(" ")
            )));
        }
    }
    let _ = cursor.word("TABLE") || cursor.word("SEQUENCE");
    let table = |cursor: &mut Cursor<'_>| cursor.foreign(|parser| parser.parse_object_name(false));
    Ok(Objects::Tables(list(cursor, table)?))
}

fn list<'s, T>(
    cursor: &mut Cursor<'s>,
    mut item: impl FnMut(&mut Cursor<'s>) -> SqlResult<T>,
) -> SqlResult<Vec<T>> {
    let mut items = vec![item(cursor)?];
    while cursor.token(&Token::Comma) {
        items.push(item(cursor)?);
    }
    Ok(items)
}
