//! Parsing of `CREATE`, `ALTER` and `DROP` for enums, composite types, ranges and domains.

use basalt_base::{SqlError, SqlResult, SqlState};
use sqlparser::ast::{ColumnOptionDef, Ident};
use sqlparser::tokenizer::Token;

use super::schema::role;
use crate::ast::{AttributeAction, AttributeDef, Definition, DomainChange, TypeChange, TypeStmt};
use crate::identifiers::QualifiedName;
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    if cursor.consume_keywords(&["CREATE", "TYPE"]) {
        return create(cursor).map(|stmt| Some(Definition::Type(stmt)));
    }
    if cursor.consume_keywords(&["CREATE", "DOMAIN"]) {
        return create_domain(cursor).map(|stmt| Some(Definition::Type(stmt)));
    }
    for (word, is_domain) in [("TYPE", false), ("DOMAIN", true)] {
        if cursor.consume_keywords(&["ALTER", word]) {
            let (name, change) = (cursor.qualified_name()?, change(cursor, is_domain)?);
            return Ok(Some(Definition::Type(TypeStmt::Alter { name, change, is_domain })));
        }
        if cursor.consume_keywords(&["DROP", word]) {
            let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
            let (names, cascade) = drop_list(cursor)?;
            let stmt = TypeStmt::Drop { names, if_exists, cascade, is_domain };
            return Ok(Some(Definition::Type(stmt)));
        }
    }
    Ok(None)
}

fn create(cursor: &mut Cursor<'_>) -> SqlResult<TypeStmt> {
    let name = cursor.qualified_name()?;
    if !cursor.consume_keywords(&["AS", "ENUM"]) {
        if cursor.consume_keywords(&["AS", "RANGE"]) {
            return create_range(cursor, name);
        }
        if !cursor.consume_keyword("AS") {
            return Err(SqlError::unsupported("a base type"));
        }
        return Ok(TypeStmt::CreateComposite { name, fields: fields(cursor)? });
    }
    cursor.expect_token(&Token::LParen)?;
    let mut labels = Vec::new();
    while !cursor.consume_token(&Token::RParen) {
        if !labels.is_empty() {
            cursor.expect_token(&Token::Comma)?;
        }
        labels.push(cursor.string()?);
    }
    Ok(TypeStmt::CreateEnum { name, labels, if_not_exists: false })
}

/// Parses the attributes of the range type `name`: `(subtype = type, …)`.
fn create_range(cursor: &mut Cursor<'_>, name: QualifiedName) -> SqlResult<TypeStmt> {
    cursor.expect_token(&Token::LParen)?;
    let mut subtype = None;
    cursor.list(|cursor| {
        let attribute = cursor.name()?;
        cursor.expect_token(&Token::Eq)?;
        match attribute.as_str() {
            "subtype" => subtype = Some(cursor.type_name()?),
            // It only guides the page splits of PostgreSQL's GiST.
            "subtype_diff" => drop(cursor.qualified_name()?),
            "multirange_type_name" => check_multirange_name(&cursor.qualified_name()?, &name)?,
            other => return Err(SqlError::unsupported(format!("type attribute \"{other}\""))),
        }
        Ok(())
    })?;
    cursor.expect_token(&Token::RParen)?;
    let missing = || SqlError::new(SqlState::SyntaxError, "type attribute \"subtype\" is required");
    Ok(TypeStmt::CreateRange { name, subtype: subtype.ok_or_else(missing)? })
}

/// Fails with `0A000` unless `multirange` is the name that PostgreSQL derives from that of `range`.
/// There is no multirange type, but every dump states that default.
fn check_multirange_name(multirange: &QualifiedName, range: &QualifiedName) -> SqlResult<()> {
    let derived = if range.name.contains("range") {
        range.name.replacen("range", "multirange", 1)
    } else {
        format!("{}_multirange", range.name)
    };
    if multirange.name == derived && multirange.schema == range.schema {
        return Ok(());
    }
    Err(SqlError::unsupported("a user-defined multirange type")
        .with_hint("Omit the attribute multirange_type_name."))
}

/// Parses the field list of a composite type: `(name type, …)`.
fn fields(cursor: &mut Cursor<'_>) -> SqlResult<Vec<AttributeDef>> {
    cursor.expect_token(&Token::LParen)?;
    let mut fields = Vec::new();
    while !cursor.consume_token(&Token::RParen) {
        if !fields.is_empty() {
            cursor.expect_token(&Token::Comma)?;
        }
        let name = cursor.name()?;
        fields.push(attribute(cursor, name)?);
    }
    Ok(fields)
}

/// Parses `type [COLLATE collation]` after the name of an attribute.
fn attribute(cursor: &mut Cursor<'_>, name: String) -> SqlResult<AttributeDef> {
    let data_type = cursor.type_name()?;
    let collation = cursor.consume_keyword("COLLATE").then(|| cursor.qualified_name());
    Ok(AttributeDef { name, data_type, collation: collation.transpose()? })
}

fn attribute_action(cursor: &mut Cursor<'_>) -> SqlResult<AttributeAction> {
    let action = if cursor.consume_keywords(&["ADD", "ATTRIBUTE"]) {
        let name = cursor.name()?;
        AttributeAction::Add(attribute(cursor, name)?)
    } else if cursor.consume_keywords(&["DROP", "ATTRIBUTE"]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        AttributeAction::Drop { name: cursor.name()?, if_exists }
    } else if cursor.consume_keywords(&["ALTER", "ATTRIBUTE"]) {
        let name = cursor.name()?;
        cursor.consume_keywords(&["SET", "DATA"]);
        cursor.expect_keyword("TYPE")?;
        AttributeAction::SetType(attribute(cursor, name)?)
    } else if cursor.consume_keywords(&["RENAME", "ATTRIBUTE"]) {
        let from = cursor.name()?;
        cursor.expect_keyword("TO")?;
        AttributeAction::Rename { from, to: cursor.name()? }
    } else {
        return Err(cursor.unexpected());
    };
    // These words concern only typed tables, which do not exist.
    let _ = cursor.consume_keyword("CASCADE") || cursor.consume_keyword("RESTRICT");
    Ok(action)
}

/// Parses the rest of `CREATE DOMAIN`: `name [AS] type`, followed by column options such as
/// `DEFAULT` and `CHECK`.
fn create_domain(cursor: &mut Cursor<'_>) -> SqlResult<TypeStmt> {
    let domain = cursor.qualified_name()?;
    cursor.consume_keyword("AS");
    let data_type = cursor.type_name()?;
    let mut options = Vec::new();
    loop {
        let name = cursor.consume_keyword("CONSTRAINT").then(|| cursor.name()).transpose()?;
        let name = name.map(|name| Ident::with_quote('"', name));
        match cursor.with_sqlparser(|parser| parser.parse_optional_column_option())? {
            Some(option) => options.push(ColumnOptionDef { name, option }),
            None if name.is_some() => return Err(cursor.unexpected()),
            None => break,
        }
    }
    let options = cursor.lowering().domain_options(options)?;
    Ok(TypeStmt::CreateDomain { name: domain, data_type, options })
}

fn change(cursor: &mut Cursor<'_>, is_domain: bool) -> SqlResult<TypeChange> {
    if is_domain && let Some(change) = domain_change(cursor)? {
        return Ok(TypeChange::Domain(change.into()));
    }
    if cursor.consume_keywords(&["ADD", "VALUE"]) {
        let if_not_exists = cursor.consume_keywords(&["IF", "NOT", "EXISTS"]);
        let label = cursor.string()?;
        let next_to = if cursor.consume_keyword("BEFORE") {
            Some((true, cursor.string()?))
        } else if cursor.consume_keyword("AFTER") {
            Some((false, cursor.string()?))
        } else {
            None
        };
        return Ok(TypeChange::AddValue { label, if_not_exists, next_to });
    }
    if cursor.consume_keywords(&["RENAME", "VALUE"]) {
        let from = cursor.string()?;
        cursor.expect_keyword("TO")?;
        return Ok(TypeChange::RenameValue { from, to: cursor.string()? });
    }
    if !is_domain && cursor.peek_keywords_at(1, &["ATTRIBUTE"]) {
        let mut actions = vec![attribute_action(cursor)?];
        while cursor.consume_token(&Token::Comma) {
            actions.push(attribute_action(cursor)?);
        }
        return Ok(TypeChange::Attributes(actions));
    }
    name_or_owner_change(cursor)
}

/// Parses `RENAME TO`, `OWNER TO` or `SET SCHEMA`.
pub(super) fn name_or_owner_change(cursor: &mut Cursor<'_>) -> SqlResult<TypeChange> {
    if cursor.consume_keywords(&["RENAME", "TO"]) {
        return Ok(TypeChange::Rename(cursor.name()?));
    }
    if cursor.consume_keywords(&["OWNER", "TO"]) {
        return Ok(TypeChange::OwnerTo(role(cursor)?));
    }
    if cursor.consume_keywords(&["SET", "SCHEMA"]) {
        return Ok(TypeChange::SetSchema(cursor.name()?));
    }
    Err(cursor.unexpected())
}

fn domain_change(cursor: &mut Cursor<'_>) -> SqlResult<Option<DomainChange>> {
    Ok(Some(if cursor.consume_keywords(&["SET", "DEFAULT"]) {
        DomainChange::SetDefault(Some(cursor.expr()?))
    } else if cursor.consume_keywords(&["DROP", "DEFAULT"]) {
        DomainChange::SetDefault(None)
    } else if cursor.consume_keywords(&["SET", "NOT", "NULL"]) {
        DomainChange::SetNullable(false)
    } else if cursor.consume_keywords(&["DROP", "NOT", "NULL"]) {
        DomainChange::SetNullable(true)
    } else if cursor.consume_keyword("ADD") {
        add_check(cursor)?
    } else if cursor.consume_keywords(&["DROP", "CONSTRAINT"]) {
        let (if_exists, name) = (cursor.consume_keywords(&["IF", "EXISTS"]), cursor.name()?);
        // `CASCADE` and `RESTRICT` are equivalent, because nothing depends on a domain constraint.
        let _ = cursor.consume_keyword("CASCADE") || cursor.consume_keyword("RESTRICT");
        DomainChange::DropConstraint { name, if_exists }
    } else if cursor.consume_keywords(&["RENAME", "CONSTRAINT"]) {
        let from = cursor.name()?;
        cursor.expect_keyword("TO")?;
        DomainChange::RenameConstraint { from, to: cursor.name()? }
    } else if cursor.peek_keywords(&["VALIDATE"]) {
        return Err(SqlError::unsupported("ALTER DOMAIN … VALIDATE CONSTRAINT"));
    } else {
        return Ok(None);
    }))
}

/// Parses `[CONSTRAINT name] CHECK (condition)` after `ALTER DOMAIN … ADD`.
fn add_check(cursor: &mut Cursor<'_>) -> SqlResult<DomainChange> {
    let name = if cursor.consume_keyword("CONSTRAINT") { Some(cursor.name()?) } else { None };
    cursor.expect_keyword("CHECK")?;
    cursor.expect_token(&Token::LParen)?;
    let condition = cursor.expr()?;
    cursor.expect_token(&Token::RParen)?;
    if cursor.peek_keywords(&["NOT", "VALID"]) {
        return Err(SqlError::unsupported("a constraint of a domain that is NOT VALID"));
    }
    Ok(DomainChange::AddCheck { name, condition })
}

/// Parses the names in `DROP TYPE` or `DROP DOMAIN`, and returns them with whether `CASCADE` was
/// given.
pub(super) fn drop_list(cursor: &mut Cursor<'_>) -> SqlResult<(Vec<QualifiedName>, bool)> {
    let mut names = vec![cursor.qualified_name()?];
    while cursor.consume_token(&Token::Comma) {
        names.push(cursor.qualified_name()?);
    }
    let cascade = cursor.consume_keyword("CASCADE");
    if !cascade {
        cursor.consume_keyword("RESTRICT");
    }
    Ok((names, cascade))
}
