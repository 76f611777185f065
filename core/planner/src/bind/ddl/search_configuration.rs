//! `CREATE`, `ALTER` and `DROP TEXT SEARCH CONFIGURATION`. The catalog stores a configuration as an
//! [alias](Alias), so it has an owner and dependents like a routine.

use std::sync::Arc;

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{DdlRequest, ObjectName, TypeAlteration};
use basalt_parser::{ConfigurationAction, MappingChange};
use basalt_plan::Ddl;
use basalt_types::extension::Extension;
use basalt_types::function_def::{Alias, AliasKind, FunctionBody, FunctionDef, FunctionReturn};
use basalt_types::text_search::{self, Chain, Dictionary, Mapping, TokenKind};
use basalt_types::{Datum, SqlType};

use super::DdlBinder;

const CREATE: &str = "CREATE TEXT SEARCH CONFIGURATION";
const ALTER: &str = "ALTER TEXT SEARCH CONFIGURATION";
const DROP: &str = "DROP TEXT SEARCH CONFIGURATION";

impl DdlBinder<'_, '_> {
    pub(super) fn configuration_statement(
        &mut self,
        name: &QualifiedName,
        action: &ConfigurationAction,
    ) -> SqlResult<Ddl> {
        match action {
            ConfigurationAction::Copy(source) => {
                let mapping = match self.user_configuration(source) {
                    Some(def) => def.search_mapping().unwrap_or_default(),
                    None => text_search::configuration(&source.display())?.mapping(),
                };
                self.create_configuration(name, mapping)
            }
            ConfigurationAction::CreateEmpty(parser) => {
                text_search::check_parser(&parser.display())?;
                self.create_configuration(name, Mapping::default())
            }
            ConfigurationAction::Map(kinds, change) => self.change_mapping(name, kinds, change),
            ConfigurationAction::Alter(change) => {
                let def = self.own_configuration(name)?;
                let (oid, schema, name) = (def.oid, def.schema.clone(), def.name.clone());
                let to = match self.name_or_owner_alteration(change)? {
                    TypeAlteration::RenameTo(name) => ObjectName { schema, name },
                    TypeAlteration::SetSchema(schema) => ObjectName { schema, name },
                    TypeAlteration::OwnerTo(owner) => {
                        let oids = vec![oid];
                        return Ok(Ddl::new(
                            ALTER,
                            DdlRequest::AlterFunctionsOwner { oids, owner },
                        ));
                    }
                    _ => unreachable!("the change is one of the name or owner"),
                };
                Ok(Ddl::new(ALTER, DdlRequest::MoveFunction { oid, to }))
            }
            ConfigurationAction::Drop { if_exists, cascade } => {
                match self.own_configuration(name) {
                    Err(error) if *if_exists && error.state == SqlState::UndefinedObject => {
                        Ok(Ddl::skipped(DROP, format!("{}, skipping", error.message)))
                    }
                    found => {
                        let (oids, cascade) = (vec![found?.oid], *cascade);
                        Ok(Ddl::new(DROP, DdlRequest::DropFunctions { oids, cascade }))
                    }
                }
            }
        }
    }

    /// Returns the user-defined configuration `name`. Fails with `42704` if there is no such
    /// configuration, and with `0A000` if it is built in.
    fn own_configuration(&self, name: &QualifiedName) -> SqlResult<Arc<FunctionDef>> {
        self.user_configuration(name).ok_or_else(|| {
            let missing = text_search::configuration(&name.display()).err();
            missing.unwrap_or_else(|| {
                SqlError::unsupported("changing a built-in text search configuration")
            })
        })
    }

    fn create_configuration(&mut self, name: &QualifiedName, mapping: Mapping) -> SqlResult<Ddl> {
        let def = FunctionDef {
            schema: self.creation_schema(name)?,
            name: name.name.clone(),
            owner: self.context.user,
            returns: FunctionReturn { ty: Some(SqlType::Regconfig), ..FunctionReturn::default() },
            body: FunctionBody::Text,
            is_procedure: false,
            alias: Some(Alias { kind: AliasKind::SearchConfiguration, function: None }),
            ..FunctionDef::inline_block(stored_mapping(mapping)?)
        };
        Ok(Ddl::new(CREATE, DdlRequest::CreateFunction { def, or_replace: false }))
    }

    /// Binds `change` for the types of tokens `kinds`, or for all types if that is empty.
    fn change_mapping(
        &mut self,
        name: &QualifiedName,
        kinds: &[String],
        change: &MappingChange,
    ) -> SqlResult<Ddl> {
        let mut def = Arc::unwrap_or_clone(self.own_configuration(name)?);
        let mut mapping = def.search_mapping().unwrap_or_default();
        let all = TokenKind::ALL.map(|(kind, ..)| kind);
        if let Some(unknown) = kinds.iter().find(|name| all.iter().all(|of| of.alias() != *name)) {
            let message = format!("token type \"{unknown}\" does not exist");
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        }
        let is_named = |kind: &TokenKind| kinds.iter().any(|name| name == kind.alias());
        for kind in all.into_iter().filter(|kind| kinds.is_empty() || is_named(kind)) {
            mapping.set(kind, self.changed_chain(kind, mapping.get(kind), change)?);
        }
        let old = std::mem::replace(&mut def.query, stored_mapping(mapping)?);
        let rebuilds = if old == def.query { Vec::new() } else { self.rebuilds_for(def.oid)? };
        Ok(Ddl {
            rebuilds,
            ..Ddl::new(ALTER, DdlRequest::CreateFunction { def, or_replace: true })
        })
    }

    /// Returns the result of applying `change` to the `current` chain of `kind`.
    fn changed_chain(
        &self,
        kind: TokenKind,
        current: Option<Chain>,
        change: &MappingChange,
    ) -> SqlResult<Option<Chain>> {
        let subject = format!("mapping for token type \"{}\"", kind.alias());
        let dictionaries: Vec<Dictionary> = match (change, current) {
            (MappingChange::Add(_), Some(_)) => {
                return Err(SqlError::new(SqlState::UniqueViolation, subject + " already exists"));
            }
            (MappingChange::Drop { if_exists: false }, None) => {
                return Err(SqlError::new(SqlState::UndefinedObject, subject + " does not exist"));
            }
            (MappingChange::Drop { .. }, _) | (MappingChange::Replace { .. }, None) => {
                return Ok(None);
            }
            (MappingChange::Add(names) | MappingChange::Set(names), _) => {
                names.iter().map(|name| self.dictionary(name)).collect::<SqlResult<_>>()?
            }
            (MappingChange::Replace { old, new }, Some(chain)) => {
                let (old, new) = (self.dictionary(old)?, self.dictionary(new)?);
                chain.dictionaries().map(|used| if used == old { new } else { used }).collect()
            }
        };
        let only_filters = || SqlError::unsupported("a mapping that ends with unaccent");
        Chain::new(&dictionaries).ok_or_else(only_filters).map(Some)
    }

    /// Returns the dictionary `name`. Fails with `42704` if it does not exist.
    fn dictionary(&self, name: &QualifiedName) -> SqlResult<Dictionary> {
        let found = match text_search::parse_object(SqlType::Regdictionary, &name.display())? {
            Datum::Object { oid, .. } => Dictionary::by_oid(oid),
            _ => None,
        };
        let has_unaccent = self.exprs.installed.contains(Extension::Unaccent);
        found.filter(|found| has_unaccent || *found != Dictionary::Unaccent).ok_or_else(|| {
            let message = format!("text search dictionary \"{}\" does not exist", name.display());
            SqlError::new(SqlState::UndefinedObject, message)
        })
    }
}

/// Returns the stored form of `mapping`. Fails with `0A000` if it has the stemmer for Nepali, whose
/// stop words differ from PostgreSQL's.
fn stored_mapping(mapping: Mapping) -> SqlResult<String> {
    let mut chains = TokenKind::ALL.into_iter().filter_map(|(kind, ..)| mapping.get(kind));
    if chains.any(|chain| chain.last.name() == "nepali_stem") {
        return Err(SqlError::unsupported("text search in Nepali"));
    }
    Ok(mapping.to_text())
}
