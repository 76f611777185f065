//! The description of a plugin version, which its `manifest.yaml` contains.

use std::collections::BTreeMap;

/// The name of the manifest in a plugin's directory.
pub const MANIFEST_FILE: &str = "manifest.yaml";

/// A parsed manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    pub name: String,
    pub version: String,
    pub description: String,
    /// Whether the manifest says `dialect: postgresql`.
    pub is_postgresql: bool,
    pub services: Vec<ServiceManifest>,
    /// The paths of the migration files, relative to the manifest, in order.
    pub migrations: Vec<String>,
}

/// A service in a manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceManifest {
    pub name: String,
    pub description: String,
    /// The JSON text of each configuration key's default value.
    pub config: BTreeMap<String, String>,
}
