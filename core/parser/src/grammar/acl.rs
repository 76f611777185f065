//! Parsing of `GRANT`, `REVOKE` and `ALTER DEFAULT PRIVILEGES`.
//!
//! The words after the verb are privileges or role names, depending on what follows them:
//!
//! ```text
//!   GRANT select ON t TO r        privileges on objects
//!   GRANT staff TO r              membership in a role
//!   GRANT read TABLE TO r         Picodata's shorthand for membership in a predefined role
//! ```

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::privilege::{AclKind, GrantAction, PrivilegeList, Privileges};
use sqlparser::tokenizer::Token;

use super::function::signature;
use super::role::{cascade, roles};
use super::schema::role;
use crate::access_ast::{AccessStmt, GrantClause, GrantObjects, MembershipStmt};
use crate::ast::{RoleName, RoutineKind};
use crate::token_cursor::Cursor;

/// The predefined role that stands for each privilege on all tables.
const ON_ALL_TABLES: &[(Privileges, &str)] = &[
    (Privileges::SELECT, "pg_read_all_data"),
    (Privileges::WRITE, "pg_write_all_data"),
    (Privileges::CREATE, "pg_create_tables"),
    (Privileges::ALTER, "pg_alter_tables"),
    (Privileges::DROP, "pg_drop_tables"),
];
/// The predefined role that stands for each privilege on all roles.
const ON_ALL_ROLES: &[(Privileges, &str)] = &[
    (Privileges::CREATE, "pg_create_roles"),
    (Privileges::ALTER, "pg_alter_roles"),
    (Privileges::DROP, "pg_drop_roles"),
];

/// The object types on which PostgreSQL has privileges and Basalt does not.
const UNSUPPORTED_OBJECTS: &[&[&str]] = &[
    &["FOREIGN", "DATA", "WRAPPER"],
    &["FOREIGN", "SERVER"],
    &["LANGUAGE"],
    &["LARGE", "OBJECT"],
    &["PARAMETER"],
    &["TABLESPACE"],
];

/// A privilege or role name after `GRANT` or `REVOKE`, with its column list.
#[derive(Clone)]
struct Item {
    word: String,
    columns: Vec<String>,
}

/// The clauses that follow the objects of a `GRANT` or `REVOKE`.
struct Recipients {
    action: GrantAction,
    grantees: Vec<RoleName>,
    /// The value of the option `INHERIT` of a membership, if the statement has it.
    inherit: Option<bool>,
    granted_by: Option<RoleName>,
}

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<AccessStmt>> {
    if cursor.consume_keywords(&["ALTER", "DEFAULT", "PRIVILEGES"]) {
        return default_privileges(cursor).map(Some);
    }
    for option in ["INHERIT", "SET"] {
        if cursor.peek_keywords(&["REVOKE", option, "OPTION", "FOR"]) {
            return Err(SqlError::unsupported(format_args!("REVOKE {option} OPTION")));
        }
    }
    let Some(action) = verb(cursor) else { return Ok(None) };
    let items = cursor.list(item)?;
    if cursor.consume_keyword("ON") {
        let on = objects(cursor)?;
        let grant = grant_clause(cursor, action, &items)?;
        return Ok(Some(match on {
            GrantObjects::Named(AclKind::Role, roles)
                if grant.privileges.whole == Privileges::EXECUTE =>
            {
                let GrantClause { action, grantees, granted_by, .. } = grant;
                Recipients { action, grantees, inherit: None, granted_by }.membership(roles, true)
            }
            on => AccessStmt::Privileges { grant, on },
        }));
    }
    let predefined = if cursor.consume_keyword("TABLE") {
        ON_ALL_TABLES
    } else if cursor.consume_keyword("USER") || cursor.consume_keyword("ROLE") {
        ON_ALL_ROLES
    } else if cursor.peek_keywords(&["PROCEDURE"]) {
        return Err(SqlError::unsupported("a privilege on procedures"));
    } else if items.iter().any(|item| !item.columns.is_empty()) {
        let message = "column names cannot be included in GRANT/REVOKE ROLE";
        return Err(SqlError::new(SqlState::InvalidGrantOperation, message));
    } else {
        let roles = items.into_iter().map(|item| item.word).collect();
        return Ok(Some(recipients(cursor, action, membership_options)?.membership(roles, false)));
    };
    let roles = predefined_roles(&privilege_list(&items)?, predefined)?;
    Ok(Some(recipients(cursor, action, grant_option)?.membership(roles, true)))
}

impl Recipients {
    fn membership(self, roles: Vec<String>, is_shorthand: bool) -> AccessStmt {
        let Recipients { action, grantees: members, inherit, granted_by } = self;
        AccessStmt::Membership(MembershipStmt {
            action,
            roles,
            members,
            inherit,
            granted_by,
            is_shorthand,
            is_alter_group: false,
        })
    }
}

/// Parses `GRANT` or `REVOKE [{GRANT | ADMIN} OPTION FOR]`, or returns `None` for other words.
fn verb(cursor: &mut Cursor<'_>) -> Option<GrantAction> {
    if cursor.consume_keyword("GRANT") {
        return Some(GrantAction::default());
    }
    cursor.consume_keyword("REVOKE").then(|| {
        let option = cursor.consume_keywords(&["GRANT", "OPTION", "FOR"])
            || cursor.consume_keywords(&["ADMIN", "OPTION", "FOR"]);
        GrantAction { is_revoke: true, option, cascade: false }
    })
}

fn item(cursor: &mut Cursor<'_>) -> SqlResult<Item> {
    if ["ON", "TO", "FROM"].iter().any(|word| cursor.peek_keywords(&[word])) {
        return Err(cursor.unexpected());
    }
    let word = if cursor.consume_keywords(&["ALTER", "SYSTEM"]) {
        "alter system".to_owned()
    } else if cursor.consume_keywords(&["ALL", "PRIVILEGES"]) {
        "all".to_owned()
    } else {
        cursor.name()?
    };
    let mut columns = Vec::new();
    if cursor.consume_token(&Token::LParen) {
        columns = cursor.names()?;
        cursor.expect_token(&Token::RParen)?;
    }
    Ok(Item { word, columns })
}

fn privilege_list(items: &[Item]) -> SqlResult<PrivilegeList> {
    let mut list = PrivilegeList::default();
    for Item { word, columns } in items {
        if word == "maintain" {
            return Err(SqlError::unsupported("the MAINTAIN privilege"));
        }
        let is_all = word == "all" && items.len() == 1;
        let all = is_all.then(|| AclKind::Column.all());
        let Some(privileges) = all.or_else(|| Privileges::from_keyword(word)) else {
            let message = format!("unrecognized privilege type \"{word}\"");
            return Err(SqlError::new(SqlState::SyntaxError, message));
        };
        if !columns.is_empty() {
            list.columns.extend(columns.iter().map(|column| (column.clone(), privileges)));
        } else if is_all {
            list.is_all = true;
        } else {
            list.whole |= privileges;
        }
    }
    Ok(list)
}

/// Returns the roles in `predefined` that stand for the privileges in `list`. Fails with 0LP01 if a
/// privilege has no such role.
fn predefined_roles(
    list: &PrivilegeList,
    predefined: &[(Privileges, &str)],
) -> SqlResult<Vec<String>> {
    let (mut roles, mut remaining) = (Vec::new(), list.whole);
    for (privileges, role) in predefined {
        if list.is_all || list.whole.contains(*privileges) {
            roles.push((*role).to_owned());
            remaining = remaining - *privileges;
        }
    }
    list.columns.iter().for_each(|(_, privileges)| remaining |= *privileges);
    if remaining.is_empty() {
        return Ok(roles);
    }
    let message = format!("invalid privilege type {} without an object", remaining.keyword());
    Err(SqlError::new(SqlState::InvalidGrantOperation, message)
        .with_hint("Name the objects with ON."))
}

fn grant_clause(
    cursor: &mut Cursor<'_>,
    action: GrantAction,
    items: &[Item],
) -> SqlResult<GrantClause> {
    let Recipients { action, grantees, granted_by, .. } = recipients(cursor, action, grant_option)?;
    // A dump of PostgreSQL 17 lists `MAINTAIN` with the other privileges of a role that has lost
    // one of `ALL`. Refusing the statement would leave that role without any.
    let is_maintain = |item: &Item| item.word == "maintain" && item.columns.is_empty();
    let mut items = items.to_vec();
    let lists_maintain = items.iter().any(is_maintain)
        && items.iter().any(|item| !is_maintain(item))
        && items.iter().all(|item| item.word != "all");
    items.retain(|item| !(lists_maintain && is_maintain(item)));
    let privileges = privilege_list(&items)?;
    Ok(GrantClause { action, privileges, lists_maintain, grantees, granted_by })
}

/// The options that follow `WITH` in a `GRANT`.
#[derive(Default)]
struct GrantOptions {
    /// Whether the grantees may pass on what they get.
    is_grantable: bool,
    inherit: Option<bool>,
}

/// Parses `{GRANT | ADMIN} OPTION`.
fn grant_option(cursor: &mut Cursor<'_>) -> SqlResult<GrantOptions> {
    if !cursor.consume_keyword("ADMIN") {
        cursor.expect_keyword("GRANT")?;
    }
    cursor.expect_keyword("OPTION")?;
    Ok(GrantOptions { is_grantable: true, inherit: None })
}

/// Parses the list `{ADMIN | INHERIT | SET} {OPTION | TRUE | FALSE}, …` of PostgreSQL 16.
///
/// # Errors
/// `0A000` for `SET FALSE`, because every member may `SET ROLE`, and for `ADMIN FALSE`.
fn membership_options(cursor: &mut Cursor<'_>) -> SqlResult<GrantOptions> {
    if cursor.peek_keywords(&["GRANT"]) {
        return grant_option(cursor);
    }
    let listed = cursor.list(|cursor| {
        let name = cursor.name()?;
        let is_true = cursor.consume_keyword("OPTION") || cursor.consume_keyword("TRUE");
        if !is_true {
            cursor.expect_keyword("FALSE")?;
        }
        Ok((name, is_true))
    })?;
    let mut options = GrantOptions::default();
    for (name, value) in listed {
        match (name.as_str(), value) {
            ("admin", true) => options.is_grantable = true,
            ("admin", false) => {
                return Err(SqlError::unsupported("a role membership with ADMIN FALSE")
                    .with_hint("Omit the option, or use REVOKE ADMIN OPTION FOR."));
            }
            ("inherit", _) => options.inherit = Some(value),
            ("set", true) => {}
            ("set", false) => {
                return Err(SqlError::unsupported("a role membership with SET FALSE"));
            }
            _ => {
                let message = format!("unrecognized role option \"{name}\"");
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
        }
    }
    Ok(options)
}

/// Parses the grantees and the clauses after them. `parse_options` parses the words after `WITH`.
fn recipients(
    cursor: &mut Cursor<'_>,
    mut action: GrantAction,
    parse_options: fn(&mut Cursor<'_>) -> SqlResult<GrantOptions>,
) -> SqlResult<Recipients> {
    cursor.expect_keyword(if action.is_revoke { "FROM" } else { "TO" })?;
    let grantees = cursor.list(|cursor| {
        let _ = ["GROUP", "ROLE", "USER"].iter().any(|word| cursor.consume_keyword(word));
        role(cursor)
    })?;
    let has_options = !action.is_revoke && cursor.consume_keyword("WITH");
    let GrantOptions { is_grantable, inherit } =
        if has_options { parse_options(cursor)? } else { GrantOptions::default() };
    action.option |= is_grantable;
    let has_grantor = cursor.consume_keywords(&["GRANTED", "BY"]);
    let granted_by = if has_grantor { Some(role(cursor)?) } else { None };
    action.cascade = action.is_revoke && cascade(cursor);
    Ok(Recipients { action, grantees, inherit, granted_by })
}

/// Parses the rest of `ALTER DEFAULT PRIVILEGES`.
fn default_privileges(cursor: &mut Cursor<'_>) -> SqlResult<AccessStmt> {
    const KINDS: [(&str, AclKind); 6] = [
        ("TABLES", AclKind::Table),
        ("SEQUENCES", AclKind::Sequence),
        ("FUNCTIONS", AclKind::Function),
        ("ROUTINES", AclKind::Function),
        ("TYPES", AclKind::Type),
        ("SCHEMAS", AclKind::Schema),
    ];
    let (mut creators, mut schemas) = (Vec::new(), Vec::new());
    let action = loop {
        if creators.is_empty()
            && (cursor.consume_keywords(&["FOR", "ROLE"])
                || cursor.consume_keywords(&["FOR", "USER"]))
        {
            creators = roles(cursor)?;
        } else if schemas.is_empty() && cursor.consume_keywords(&["IN", "SCHEMA"]) {
            schemas = cursor.names()?;
        } else {
            break verb(cursor).ok_or_else(|| cursor.unexpected())?;
        }
    };
    let items = cursor.list(item)?;
    cursor.expect_keyword("ON")?;
    let Some((_, kind)) = KINDS.into_iter().find(|(word, _)| cursor.consume_keyword(word)) else {
        return Err(cursor.unexpected());
    };
    let grant = grant_clause(cursor, action, &items)?;
    Ok(AccessStmt::DefaultPrivileges { creators, schemas, kind, grant })
}

/// Parses the objects after `ON`.
fn objects(cursor: &mut Cursor<'_>) -> SqlResult<GrantObjects> {
    const IN_SCHEMAS: [(&str, AclKind); 2] =
        [("TABLES", AclKind::Table), ("SEQUENCES", AclKind::Sequence)];
    const KINDS: [(&str, AclKind); 11] = [
        ("TABLE", AclKind::Table),
        ("SEQUENCE", AclKind::Sequence),
        ("FUNCTION", AclKind::Function),
        ("ROUTINE", AclKind::Function),
        ("PROCEDURE", AclKind::Function),
        ("TYPE", AclKind::Type),
        ("DOMAIN", AclKind::Type),
        ("SCHEMA", AclKind::Schema),
        ("DATABASE", AclKind::Database),
        ("USER", AclKind::Role),
        ("ROLE", AclKind::Role),
    ];
    for (word, kind) in IN_SCHEMAS {
        if cursor.consume_keywords(&["ALL", word, "IN", "SCHEMA"]) {
            return Ok(GrantObjects::InSchemas(kind, cursor.names()?));
        }
    }
    for (word, kind) in [
        ("FUNCTIONS", RoutineKind::Function),
        ("PROCEDURES", RoutineKind::Procedure),
        ("ROUTINES", RoutineKind::Routine),
    ] {
        if cursor.consume_keywords(&["ALL", word, "IN", "SCHEMA"]) {
            return Ok(GrantObjects::RoutinesInSchemas(kind, cursor.names()?));
        }
    }
    if let Some(words) = UNSUPPORTED_OBJECTS.iter().find(|words| consume_kind(cursor, words)) {
        let noun = words.join(" ");
        return Err(SqlError::unsupported(format_args!("a privilege on a {noun}")));
    }
    let named = KINDS.into_iter().find(|(word, _)| consume_kind(cursor, &[word]));
    Ok(match named.map_or(AclKind::Table, |(_, kind)| kind) {
        AclKind::Function => GrantObjects::Functions(cursor.list(signature)?),
        kind @ (AclKind::Schema | AclKind::Database | AclKind::Role) => {
            GrantObjects::Named(kind, cursor.names()?)
        }
        kind => GrantObjects::Qualified(kind, cursor.list(Cursor::qualified_name)?),
    })
}

/// Consumes the keywords of an object type, unless they are used as the name of a table. Returns
/// whether it did.
fn consume_kind(cursor: &mut Cursor<'_>, words: &[&str]) -> bool {
    let is_table = ["TO", "FROM"].iter().any(|word| cursor.peek_keywords_at(words.len(), &[word]))
        || matches!(cursor.peek_token_at(words.len()), Token::Comma | Token::Period);
    !is_table && cursor.consume_keywords(words)
}
