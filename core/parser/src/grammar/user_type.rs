//! Parsing of `CREATE`, `ALTER` and `DROP` for enum types, composite types and domains.

use basalt_base::{SqlError, SqlResult};
use sqlparser::ast::{ColumnOptionDef, DataType};
use sqlparser::tokenizer::Token;

use super::schema::role;
use crate::ast::{Definition, DomainChange, TypeChange, TypeStmt};
use crate::cursor::Cursor;
use crate::names::QualifiedName;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    if cursor.words(&["CREATE", "TYPE"]) {
        return create(cursor).map(|stmt| Some(Definition::Type(stmt)));
    }
    if cursor.words(&["CREATE", "DOMAIN"]) {
        return create_domain(cursor).map(|stmt| Some(Definition::Type(stmt)));
    }
    for (word, is_domain) in [("TYPE", false), ("DOMAIN", true)] {
        if cursor.words(&["ALTER", word]) {
            let (name, change) = (cursor.qualified_name()?, change(cursor, is_domain)?);
            return Ok(Some(Definition::Type(TypeStmt::Alter { name, change, is_domain })));
        }
        if cursor.words(&["DROP", word]) {
            let if_exists = cursor.words(&["IF", "EXISTS"]);
            let (names, cascade) = dropped(cursor)?;
            let stmt = TypeStmt::Drop { names, if_exists, cascade, is_domain };
            return Ok(Some(Definition::Type(stmt)));
        }
    }
    Ok(None)
}

fn create(cursor: &mut Cursor<'_>) -> SqlResult<TypeStmt> {
    let name = cursor.qualified_name()?;
    if !cursor.words(&["AS", "ENUM"]) {
        if cursor.sees(&["AS", "RANGE"]) || !cursor.word("AS") {
            let is_range = cursor.sees(&["AS"]);
            let what = if is_range { "a range type" } else { "a base type" };
            return Err(SqlError::unsupported(what));
        }
        return Ok(TypeStmt::CreateComposite { name, fields: fields(cursor)? });
    }
    cursor.expect_token(&Token::LParen)?;
    let mut labels = Vec::new();
    while !cursor.token(&Token::RParen) {
        if !labels.is_empty() {
            cursor.expect_token(&Token::Comma)?;
        }
        labels.push(cursor.string()?);
    }
    Ok(TypeStmt::CreateEnum { name, labels, if_not_exists: false })
}

/// Parses the field list of a composite type: `(name type, …)`.
fn fields(cursor: &mut Cursor<'_>) -> SqlResult<Vec<(String, DataType)>> {
    cursor.expect_token(&Token::LParen)?;
    let mut fields = Vec::new();
    while !cursor.token(&Token::RParen) {
        if !fields.is_empty() {
            cursor.expect_token(&Token::Comma)?;
        }
        let name = cursor.name()?;
        fields.push((name, cursor.foreign(|parser| parser.parse_data_type())?));
        if cursor.sees(&["COLLATE"]) {
            return Err(SqlError::unsupported("a collation of a field"));
        }
    }
    Ok(fields)
}

/// Parses the rest of `CREATE DOMAIN`: `name [AS] type`, followed by column options such as
/// `DEFAULT` and `CHECK`.
fn create_domain(cursor: &mut Cursor<'_>) -> SqlResult<TypeStmt> {
    let domain = cursor.qualified_name()?;
    cursor.word("AS");
    let data_type = cursor.foreign(|parser| parser.parse_data_type())?;
    let mut options = Vec::new();
    loop {
        let name = if cursor.word("CONSTRAINT") { Some(cursor.ident()?) } else { None };
        match cursor.foreign(|parser| parser.parse_optional_column_option())? {
            Some(option) => options.push(ColumnOptionDef { name, option }),
            None if name.is_some() => return Err(cursor.unexpected()),
            None => return Ok(TypeStmt::CreateDomain { name: domain, data_type, options }),
        }
    }
}

fn change(cursor: &mut Cursor<'_>, is_domain: bool) -> SqlResult<TypeChange> {
    if is_domain && let Some(change) = domain_change(cursor)? {
        return Ok(TypeChange::Domain(change.into()));
    }
    if cursor.words(&["ADD", "VALUE"]) {
        let if_not_exists = cursor.words(&["IF", "NOT", "EXISTS"]);
        let label = cursor.string()?;
        let next_to = if cursor.word("BEFORE") {
            Some((true, cursor.string()?))
        } else if cursor.word("AFTER") {
            Some((false, cursor.string()?))
        } else {
            None
        };
        return Ok(TypeChange::AddValue { label, if_not_exists, next_to });
    }
    if cursor.words(&["RENAME", "VALUE"]) {
        let from = cursor.string()?;
        cursor.expect_word("TO")?;
        return Ok(TypeChange::RenameValue { from, to: cursor.string()? });
    }
    if cursor.words(&["RENAME", "TO"]) {
        return Ok(TypeChange::Rename(cursor.name()?));
    }
    if cursor.words(&["OWNER", "TO"]) {
        return Ok(TypeChange::OwnerTo(role(cursor)?));
    }
    if cursor.words(&["SET", "SCHEMA"]) {
        return Ok(TypeChange::SetSchema(cursor.name()?));
    }
    Err(cursor.unexpected())
}

fn domain_change(cursor: &mut Cursor<'_>) -> SqlResult<Option<DomainChange>> {
    Ok(Some(if cursor.words(&["SET", "DEFAULT"]) {
        DomainChange::SetDefault(Some(cursor.foreign(|parser| parser.parse_expr())?))
    } else if cursor.words(&["DROP", "DEFAULT"]) {
        DomainChange::SetDefault(None)
    } else if cursor.words(&["SET", "NOT", "NULL"]) {
        DomainChange::SetNullable(false)
    } else if cursor.words(&["DROP", "NOT", "NULL"]) {
        DomainChange::SetNullable(true)
    } else if cursor.word("ADD") {
        added_check(cursor)?
    } else if cursor.words(&["DROP", "CONSTRAINT"]) {
        let (if_exists, name) = (cursor.words(&["IF", "EXISTS"]), cursor.name()?);
        // `CASCADE` and `RESTRICT` are equivalent, because nothing depends on a domain constraint.
        let _ = cursor.word("CASCADE") || cursor.word("RESTRICT");
        DomainChange::DropConstraint { name, if_exists }
    } else if cursor.words(&["RENAME", "CONSTRAINT"]) {
        let from = cursor.name()?;
        cursor.expect_word("TO")?;
        DomainChange::RenameConstraint { from, to: cursor.name()? }
    } else if cursor.sees(&["VALIDATE"]) {
        return Err(SqlError::unsupported("ALTER DOMAIN … VALIDATE CONSTRAINT"));
    } else {
        return Ok(None);
    }))
}

/// Parses `[CONSTRAINT name] CHECK (condition)` after `ALTER DOMAIN … ADD`.
fn added_check(cursor: &mut Cursor<'_>) -> SqlResult<DomainChange> {
    let name = if cursor.word("CONSTRAINT") { Some(cursor.name()?) } else { None };
    cursor.expect_word("CHECK")?;
    cursor.expect_token(&Token::LParen)?;
    let condition = cursor.foreign(|parser| parser.parse_expr())?;
    cursor.expect_token(&Token::RParen)?;
    if cursor.sees(&["NOT", "VALID"]) {
        return Err(SqlError::unsupported("a constraint of a domain that is NOT VALID"));
    }
    Ok(DomainChange::AddCheck { name, condition })
}

/// Parses the names in `DROP TYPE` or `DROP DOMAIN`, and returns them with whether `CASCADE` was
/// given.
fn dropped(cursor: &mut Cursor<'_>) -> SqlResult<(Vec<QualifiedName>, bool)> {
    let mut names = vec![cursor.qualified_name()?];
    while cursor.token(&Token::Comma) {
        names.push(cursor.qualified_name()?);
    }
    let cascade = cursor.word("CASCADE");
    if !cascade {
        cursor.word("RESTRICT");
    }
    Ok((names, cascade))
}
