//! The text form of access control lists, such as `pg_class.relacl`, and the functions on it.
//!
//! ```text
//!   {owner=arwdDxt/owner,alice=r*w/owner,=r/owner}
//! ```
//!
//! Each item is `grantee=privileges/grantor`. An empty grantee means `PUBLIC`, and `*` marks the
//! grant option. See "Privileges" in the PostgreSQL manual. Picodata's `ALTER` and `DROP` are
//! omitted, because PostgreSQL's tools would reject them.

use basalt_base::{SqlError, SqlResult, SqlState, UserId};
use basalt_catalog::access::{Acl, AclItem, AclObject, DefaultAcl};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::roles::{PUBLIC, Users};
use basalt_types::Datum;
use basalt_types::privilege::{AclKind, Privileges};

use crate::virtual_table::{array, text};

/// Returns the stored ACL of `object` as an array, or NULL if its default ACL applies.
pub(super) fn stored_acl(catalog: &Catalog, object: AclObject) -> Datum {
    catalog
        .acls_of(object)
        .stored(object)
        .map_or(Datum::Null, |acl| format_acl(&catalog.users, acl))
}

pub(super) fn format_acl(users: &Users, acl: &Acl) -> Datum {
    let shown = acl.items.iter().filter(|item| !Privileges::EXTENSIONS.contains(item.privileges));
    array(shown.map(|item| format_item(users, item)))
}

fn format_item(users: &Users, item: &AclItem) -> Datum {
    let mut letters = String::new();
    for privilege in (item.privileges - Privileges::EXTENSIONS).iter() {
        letters.extend(privilege.letter());
        letters.extend(item.grantable.contains(privilege).then_some('*'));
    }
    text(format!("{}={letters}/{}", role(users, item.grantee), role(users, item.grantor)))
}

fn role(users: &Users, id: UserId) -> String {
    if id == PUBLIC {
        return String::new();
    }
    let name = users.get(id).map_or_else(|| id.0.to_string(), |user| user.name.clone());
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if is_plain { name } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

/// Evaluates `acldefault`, `makeaclitem` or one output column of `aclexplode`. Returns `None` for
/// any other function.
pub(super) fn evaluate(users: &Users, function: &str, args: &[Datum]) -> Option<SqlResult<Datum>> {
    use Datum::{Array, Bool, Oid, Text};
    Some(match (function, args) {
        ("acldefault", [Text(kind), Oid(owner)]) => default_acl(users, kind, UserId(*owner)),
        ("makeaclitem", [Oid(grantee), Oid(grantor), Text(word), Bool(is_grantable)]) => {
            parse_keyword(word, Privileges::EVERY).ok_or_else(|| unrecognized(word)).map(
                |privileges| {
                    let grantable = if *is_grantable { privileges } else { Privileges::NONE };
                    let (grantee, grantor) = (UserId(*grantee), UserId(*grantor));
                    format_item(users, &AclItem { grantee, grantor, privileges, grantable })
                },
            )
        }
        (_, [Array(items)]) => explode(users, items, function.strip_prefix("aclexplode_")?),
        _ => return None,
    })
}

/// Looks up one of the `allowed` privileges by its PostgreSQL keyword, ignoring case.
pub(super) fn parse_keyword(word: &str, allowed: Privileges) -> Option<Privileges> {
    let word = if word.eq_ignore_ascii_case("TEMP") { "TEMPORARY" } else { word };
    (allowed - Privileges::EXTENSIONS).iter().find(|p| p.keyword().eq_ignore_ascii_case(word))
}

/// Returns the 22023 error for an unknown privilege keyword.
pub(super) fn unrecognized(word: &str) -> SqlError {
    let message = format!("unrecognized privilege type: \"{word}\"");
    SqlError::new(SqlState::InvalidParameterValue, message)
}

/// Returns the ACL of an object without explicit grants. `code` is PostgreSQL's letter for the kind
/// of object.
fn default_acl(users: &Users, code: &str, owner: UserId) -> SqlResult<Datum> {
    let only_owner = |privileges| {
        let grantable = Privileges::NONE;
        Acl { items: vec![AclItem { grantee: owner, grantor: owner, privileges, grantable }] }
    };
    let acl = match code {
        "c" => Acl::initial(AclKind::Column, owner),
        "r" => Acl::initial(AclKind::Table, owner),
        "s" => Acl::initial(AclKind::Sequence, owner),
        "d" => Acl::initial(AclKind::Database, owner),
        "f" => Acl::initial(AclKind::Function, owner),
        "l" | "T" => Acl::initial(AclKind::Type, owner),
        "n" => Acl::initial(AclKind::Schema, owner),
        "L" => only_owner(Privileges::SELECT | Privileges::UPDATE),
        "t" => only_owner(Privileges::CREATE),
        "F" | "S" => only_owner(Privileges::USAGE),
        "p" => return Ok(array([text(format!("{0}=sA/{0}", role(users, owner)))])),
        _ => return Err(SqlError::internal(format!("unrecognized objtype abbreviation: {code}"))),
    };
    Ok(format_acl(users, &acl))
}

/// Returns the output `column` of `aclexplode`, with one element per privilege in `items`.
fn explode(users: &Users, items: &[Datum], column: &str) -> SqlResult<Datum> {
    let mut values = Vec::new();
    for item in items {
        let Datum::Text(item) = item else {
            let message = "ACL arrays must not contain null values";
            return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
        };
        let item = parse_item(users, item)?;
        values.extend(item.privileges.iter().map(|privilege| match column {
            "grantor" => Datum::Oid(item.grantor.0),
            "grantee" => Datum::Oid(item.grantee.0),
            "privilege_type" => text(privilege.keyword()),
            _ => Datum::Bool(item.grantable.contains(privilege)),
        }));
    }
    Ok(array(values))
}

/// Parses the text of an `aclitem`. Fails with 22P02 if it is malformed, and with 42704 if it names
/// an unknown role.
fn parse_item(users: &Users, item: &str) -> SqlResult<AclItem> {
    let invalid = || {
        let message = format!("invalid input syntax for type aclitem: \"{item}\"");
        SqlError::new(SqlState::InvalidTextRepresentation, message)
    };
    let mut is_quoted = false;
    let mut is_separator = |c: char| {
        is_quoted ^= c == '"';
        c == '=' && !is_quoted
    };
    let (at, _) = item.char_indices().find(|(_, c)| is_separator(*c)).ok_or_else(invalid)?;
    let (letters, grantor) = item[at + 1..].split_once('/').ok_or_else(invalid)?;
    let [mut privileges, mut grantable, mut last] = [Privileges::NONE; 3];
    for letter in letters.chars() {
        if letter == '*' {
            grantable |= last;
        } else {
            last = Privileges::from_letter(letter).ok_or_else(invalid)?;
            privileges |= last;
        }
    }
    let id = |name: &str| match name.strip_prefix('"').and_then(|name| name.strip_suffix('"')) {
        Some(quoted) => users.require(&quoted.replace("\"\"", "\"")).map(|role| role.id),
        None if name.is_empty() => Ok(PUBLIC),
        None => users.require(name).map(|role| role.id),
    };
    Ok(AclItem { grantee: id(&item[..at])?, grantor: id(grantor)?, privileges, grantable })
}

/// Returns the plural noun and the value of `defaclobjtype` for default privileges of this `kind`.
pub(super) fn default_acl_objects(kind: AclKind) -> (&'static str, char) {
    match kind {
        AclKind::Sequence => ("sequences", 'S'),
        AclKind::Function => ("functions", 'f'),
        AclKind::Type => ("types", 'T'),
        AclKind::Schema => ("schemas", 'n'),
        _ => ("tables", 'r'),
    }
}

/// Iterates over the default privileges of the database, each with its OID in `pg_default_acl`.
pub(super) fn default_acls(catalog: &Catalog) -> impl Iterator<Item = (u32, DefaultAcl, &Acl)> {
    let stored = catalog.acls.iter().filter_map(|(object, acl)| match object {
        AclObject::Default(scope) => Some((scope, acl)),
        _ => None,
    });
    (1..).zip(stored).map(|(oid, (scope, acl))| (oid, scope, acl))
}
