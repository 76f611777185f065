//! The directory that holds the files of all plugin versions.

use std::collections::BTreeMap;
use std::env::consts::DLL_EXTENSION;
use std::path::{Path, PathBuf};

use basalt_core::plugin::LoadError;
use basalt_core::plugin::abi::host::Entry;
use basalt_core::plugin::abi::manifest::{MANIFEST_FILE, Manifest, ServiceManifest};
use serde::Deserialize;

use crate::{library, text_file};

/// A directory with a subdirectory `<plugin>/<version>` for each plugin version.
#[derive(Clone, Debug)]
pub struct ShareDir(PathBuf);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ManifestFile {
    name: String,
    version: String,
    description: Option<String>,
    dialect: Option<Dialect>,
    services: Option<Vec<ServiceEntry>>,
    migration: Option<Vec<String>>,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Dialect {
    Picodata,
    Postgresql,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ServiceEntry {
    name: String,
    description: Option<String>,
    default_configuration: Option<BTreeMap<String, serde_json::Value>>,
}

impl ShareDir {
    pub fn new(path: PathBuf) -> ShareDir {
        ShareDir(path)
    }

    /// Reads and parses the manifest of a plugin version.
    pub fn manifest(&self, plugin: &str, version: &str) -> Result<Manifest, LoadError> {
        parse_manifest(&self.read(plugin, version, MANIFEST_FILE)?).map_err(|error| {
            let path = self.0.join(plugin).join(version).join(MANIFEST_FILE);
            LoadError::Invalid(format!("invalid manifest \"{}\": {error}", path.display()))
        })
    }

    /// Reads a text file of a plugin version.
    pub fn read(&self, plugin: &str, version: &str, path: &str) -> Result<String, LoadError> {
        let path = self.0.join(plugin).join(version).join(path);
        text_file::read(&path).map_err(|error| {
            LoadError::Missing(format!("could not read file \"{}\": {error}", path.display()))
        })
    }

    /// Loads a private copy of a plugin version's library. The copy is made in `work_dir`.
    pub fn load(&self, plugin: &str, version: &str, work_dir: &Path) -> Result<Entry, LoadError> {
        library::load_copy(&self.library(plugin, version)?, work_dir)
    }

    /// Returns the path of a plugin version's library, which is the only one in its directory.
    pub(crate) fn library(&self, plugin: &str, version: &str) -> Result<PathBuf, LoadError> {
        let directory = self.0.join(plugin).join(version);
        let files =
            std::fs::read_dir(&directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let libraries: Vec<PathBuf> = files
            .filter(|path| path.extension().is_some_and(|suffix| suffix == DLL_EXTENSION))
            .collect();
        match libraries.as_slice() {
            [library] => Ok(library.clone()),
            [] => Err(LoadError::Missing(format!(
                "there is no library in \"{}\"",
                directory.display()
            ))),
            _ => Err(LoadError::Incompatible(format!(
                "there are several libraries in \"{}\"",
                directory.display()
            ))),
        }
    }
}

fn parse_manifest(text: &str) -> Result<Manifest, serde_saphyr::Error> {
    let file: ManifestFile = text_file::parse_yaml(text)?;
    let service = |entry: ServiceEntry| ServiceManifest {
        name: entry.name,
        description: entry.description.unwrap_or_default(),
        config: entry
            .default_configuration
            .into_iter()
            .flatten()
            .map(|(k, v)| (k, v.to_string()))
            .collect(),
    };
    Ok(Manifest {
        name: file.name,
        version: file.version,
        description: file.description.unwrap_or_default(),
        is_postgresql: file.dialect == Some(Dialect::Postgresql),
        services: file.services.into_iter().flatten().map(service).collect(),
        migrations: file.migration.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_keys_are_optional_but_must_be_known() {
        let text = "name: p\nversion: 0.1.0\nmigration:\nservices:\n- name: s\n  default_configuration: {a: [1], b: x}";
        let manifest = parse_manifest(text).unwrap();
        let config = [("a".to_owned(), "[1]".to_owned()), ("b".to_owned(), "\"x\"".to_owned())];
        assert_eq!((&manifest.services[0].config, manifest.is_postgresql), (&config.into(), false));
        let error = parse_manifest("name: p\nversion: 0.1.0\nmigrations: []").unwrap_err();
        assert!(error.to_string().contains("unknown field `migrations`"), "{error}");
    }
}
