//! Binding of `CREATE`, `ALTER` and `DROP COLLATION`.

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::{CollationRequest, DdlRequest};
use basalt_expr::CaseRules;
use basalt_parser::CollationStmt;
use basalt_plan::Ddl;
use basalt_types::collation::{Collation, CollationDef, DEFAULT_OID, ICU_VERSION};
use basalt_types::{Datum, SqlType, text_format};

use super::DdlBinder;

const CREATE: &str = "CREATE COLLATION";

const ALTER: &str = "ALTER COLLATION";

const OPTIONS: [&str; 6] =
    ["locale", "lc_collate", "lc_ctype", "provider", "deterministic", "version"];

impl DdlBinder<'_, '_> {
    pub(super) fn collation_statement(&mut self, stmt: &CollationStmt) -> SqlResult<Ddl> {
        let (name, if_not_exists, def) = match stmt {
            CollationStmt::Create { name, if_not_exists, options } => {
                (name, *if_not_exists, definition(options)?)
            }
            CollationStmt::Copy { name, if_not_exists, from } => {
                let def = self.collation(from)?.def();
                if def.oid == DEFAULT_OID {
                    return Err(invalid_definition("collation \"default\" cannot be copied"));
                }
                (name, *if_not_exists, def.clone())
            }
            CollationStmt::Alter { name, change } => {
                let oid = self.user_collation(name)?;
                let alteration = self.name_or_owner_alteration(change)?;
                let request = CollationRequest::Alter { oid, alteration };
                return Ok(Ddl::new(ALTER, DdlRequest::Collation(request)));
            }
            // The rules are compiled in, and no other version has existed.
            CollationStmt::RefreshVersion(name) => {
                self.collation(name)?;
                return Ok(Ddl::no_op(ALTER, vec!["version has not changed".to_owned()]));
            }
            CollationStmt::Drop { names, if_exists, cascade } => {
                return self.drop_collations(names, *if_exists, *cascade);
            }
        };
        self.check_collation_format(&def)?;
        let (schema, def) =
            (self.creation_schema(name)?, CollationDef { name: name.name.clone(), ..def });
        let request = CollationRequest::Create { schema, def, if_not_exists };
        Ok(Ddl::new(CREATE, DdlRequest::Collation(request)))
    }

    /// Returns the OID of a collation that a statement is about to change.
    fn user_collation(&mut self, name: &QualifiedName) -> SqlResult<u32> {
        let oid = self.collation(name)?.def().oid;
        if oid >= TableId::FIRST_USER.0 {
            return Ok(oid);
        }
        let message = format!("permission denied: collation \"{}\" is predefined", name.name);
        Err(SqlError::new(SqlState::InsufficientPrivilege, message))
    }

    fn drop_collations(
        &mut self,
        names: &[QualifiedName],
        if_exists: bool,
        cascade: bool,
    ) -> SqlResult<Ddl> {
        let (mut oids, mut notices) = (Vec::new(), Vec::new());
        for name in names {
            match self.user_collation(name) {
                Ok(oid) if oids.contains(&oid) => {}
                Ok(oid) => oids.push(oid),
                Err(error) if if_exists && error.state == SqlState::UndefinedObject => {
                    notices
                        .push(format!("collation \"{}\" does not exist, skipping", name.display()));
                }
                Err(error) => return Err(error),
            }
        }
        let request = (!oids.is_empty()).then_some(CollationRequest::Drop { oids, cascade });
        Ok(Ddl {
            request: request.map(DdlRequest::Collation),
            ..Ddl::no_op("DROP COLLATION", notices)
        })
    }
}

fn invalid_definition(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::InvalidObjectDefinition, message)
}

/// Returns the definition that the `options` of `CREATE COLLATION` describe, without OID and name.
fn definition(options: &[(String, String)]) -> SqlResult<CollationDef> {
    let syntax_error = |message: String| SqlError::new(SqlState::SyntaxError, message);
    let redundant = || syntax_error("conflicting or redundant options".to_owned());
    let mut values = [None; OPTIONS.len()];
    for (name, value) in options {
        let Some(at) = OPTIONS.iter().position(|option| option == name) else {
            return Err(syntax_error(format!("collation attribute \"{name}\" not recognized")));
        };
        if values[at].replace(value.as_str()).is_some() {
            return Err(redundant());
        }
    }
    // The version only records the rules that another server used. Keys are built with ours.
    let [locale, collate, ctype, provider, deterministic, _version] = values;
    if locale.is_some() && collate.or(ctype).is_some() {
        return Err(redundant()
            .with_detail("LOCALE cannot be specified together with LC_COLLATE or LC_CTYPE."));
    }
    let is_deterministic = text_format::parse(SqlType::Bool, -1, deterministic.unwrap_or("true"))
        .map_err(|_| {
        syntax_error("deterministic requires a Boolean value".to_owned())
    })? == Datum::Bool(true);
    let required = |value: Option<&str>, name: &str| {
        let missing = || invalid_definition(format!("parameter \"{name}\" must be specified"));
        value.map(str::to_owned).ok_or_else(missing)
    };
    let (locale, icu_version) = match &*provider.unwrap_or("libc").to_ascii_lowercase() {
        "icu" => (required(locale, "locale")?, Some(ICU_VERSION.to_owned())),
        "libc" => {
            let collate = required(locale.or(collate), "lc_collate")?;
            let ctype = required(locale.or(ctype), "lc_ctype")?;
            return libc_definition(&collate, &ctype, is_deterministic);
        }
        other => {
            return Err(invalid_definition(format!("unrecognized collation provider: {other}")));
        }
    };
    let def = CollationDef { oid: 0, name: String::new(), locale, icu_version, is_deterministic };
    def.check_locale()?;
    Ok(def)
}

/// Returns the definition of a collation with the locales `collate` and `ctype` of the C library.
fn libc_definition(collate: &str, ctype: &str, is_deterministic: bool) -> SqlResult<CollationDef> {
    if !is_deterministic {
        let message = "nondeterministic collations not supported with this provider";
        return Err(SqlError::new(SqlState::FeatureNotSupported, message));
    }
    let def = CollationDef::of_libc_locale(collate)?;
    // A collation stores one locale, which also determines the case of letters.
    let case = |def: &CollationDef| CaseRules::of(Some(Collation::intern(def.clone())));
    if case(&def) == case(&CollationDef::of_libc_locale(ctype)?) {
        return Ok(def);
    }
    let feature =
        format_args!("a collation with LC_COLLATE \"{collate}\" and LC_CTYPE \"{ctype}\"");
    Err(SqlError::unsupported(feature).with_hint("Use the same locale for both."))
}
