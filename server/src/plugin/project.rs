//! The Cargo project of a plugin.

use std::env::consts::{ARCH, DLL_SUFFIX, OS};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use basalt_core::base::SqlError;
use basalt_core::plugin::LoadError;
use basalt_plugin_host::ShareDir;
use basalt_plugin_package::{Project, copy_tree};
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use serde_json::Value;

/// The files of a new project. `@NAME@` and `@SDK@` are replaced.
const TEMPLATE: [(&str, &str); 8] = [
    (".gitignore", "/target\n"),
    ("Cargo.toml", include_str!("template/cargo.toml.in")),
    ("clippy.toml", include_str!("template/clippy.toml.in")),
    ("manifest.yaml.template", include_str!("template/manifest.yaml.in")),
    ("migrations/0001_counter.sql", include_str!("template/migration.sql.in")),
    ("src/lib.rs", include_str!("template/lib.rs.in")),
    ("tests/simulation.rs", include_str!("template/simulation.rs.in")),
    ("topology.toml", include_str!("template/topology.toml.in")),
];

/// The names of system schemas, and of the crates that a new project uses.
const RESERVED_NAMES: [&str; 8] = [
    "public",
    "information_schema",
    "std",
    "core",
    "test",
    "serde",
    "basalt_plugin",
    "basalt_plugin_test",
];

/// A plugin version that has been built.
pub struct Built {
    pub name: String,
    pub version: String,
    /// The directory that contains `<name>/<version>`, inside Cargo's target directory.
    pub share_dir: PathBuf,
}

/// Creates a project in the new directory `path`, which depends on the crates in `sdk`.
pub fn create(path: &Path, sdk: Option<PathBuf>) -> Result<()> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    check_name(name)?;
    ensure!(!path.exists(), "{} already exists", path.display());
    let has_sdk = |directory: &PathBuf| directory.join("plugin/Cargo.toml").exists();
    let found = match sdk {
        Some(chosen) => Some(chosen).filter(has_sdk),
        None => std::env::current_exe()?
            .ancestors()
            .map(|directory| directory.join("sdk"))
            .find(has_sdk),
    };
    let sdk = found
        .context("cannot find the SDK; give the sdk directory of a Basalt checkout as --sdk")?
        .canonicalize()?;
    for (file, text) in TEMPLATE {
        let (file, text) = (
            path.join(file),
            text.replace("@NAME@", name).replace("@SDK@", &sdk.to_string_lossy()),
        );
        let written = std::fs::create_dir_all(file.parent().unwrap_or(path))
            .and_then(|()| std::fs::write(&file, text));
        written.with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(())
}

/// Checks that `name` works without quotes as the name of a schema, and as that of a crate.
fn check_name(name: &str) -> Result<()> {
    let is_plain = name.starts_with(|c: char| c.is_ascii_lowercase())
        && basalt_core::types::quote_identifier(name) == name;
    ensure!(
        is_plain,
        "the name of a new plugin must start with a lowercase letter, consist of lowercase \
         letters, digits and underscores, and not be an SQL keyword"
    );
    ensure!(
        !RESERVED_NAMES.contains(&name) && !name.starts_with("pg_"),
        "the name \"{name}\" is reserved, because a plugin's schema and crate have its name"
    );
    Ok(())
}

/// Runs `command`, whose messages go to the terminal, and returns its standard output.
fn output_of(command: &mut Command) -> Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{program} failed");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Builds the project in `directory`, and installs its files in the target directory.
pub fn build(directory: &Path, is_release: bool) -> Result<Built> {
    let manifest = directory.join("Cargo.toml");
    let manifest =
        manifest.canonicalize().with_context(|| format!("cannot find {}", manifest.display()))?;
    let cargo = |arguments: &[&str]| {
        output_of(Command::new("cargo").current_dir(directory).args(arguments))
    };
    let is_own = |item: &&Value| {
        item["manifest_path"].as_str().is_some_and(|path| Path::new(path) == manifest)
    };
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();

    let metadata: Value =
        serde_json::from_str(&cargo(&["metadata", "--no-deps", "--format-version=1"])?)?;
    let package = metadata["packages"].as_array().into_iter().flatten().find(is_own);
    let package =
        package.with_context(|| format!("{} does not describe a package", manifest.display()))?;
    let project = Project {
        directory: directory.to_owned(),
        name: text(&package["name"]),
        version: text(&package["version"]),
    };
    project.manifest()?;

    let profile = if is_release { "--profile=release" } else { "--profile=dev" };
    let messages = cargo(&["build", "--lib", profile, "--message-format=json-render-diagnostics"])?;
    let messages: Vec<Value> =
        messages.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let files =
        messages.iter().filter(is_own).filter_map(|message| message["filenames"].as_array());
    let library = files.flatten().map(text).find(|file| file.ends_with(DLL_SUFFIX));
    let library = library.context(
        "the package has no dynamic library; add crate-type = [\"cdylib\", \"rlib\"] under [lib]",
    )?;

    let share_dir = PathBuf::from(text(&metadata["target_directory"])).join("share");
    project.install(Path::new(&library), &share_dir)?;
    let built = Built { name: project.name, version: project.version, share_dir };
    built.check_manifest().map(|()| built)
}

impl Built {
    /// Checks the installed manifest, so that a mistake is found before the plugin is shipped.
    fn check_manifest(&self) -> Result<()> {
        let Built { name, version, share_dir } = self;
        let files = ShareDir::new(share_dir.clone());
        let to_error = |error: LoadError| anyhow::anyhow!(SqlError::from(error).message);
        let manifest = files.manifest(name, version).map_err(to_error)?;
        ensure!(
            (&manifest.name, &manifest.version) == (name, version),
            "the manifest describes {} {}, but Cargo.toml describes {name} {version}",
            manifest.name,
            manifest.version
        );
        let read = |file: &String| files.read(name, version, file).map(drop).map_err(to_error);
        manifest.migrations.iter().try_for_each(read)
    }

    /// Writes an archive of `<name>/<version>` next to the share directory, and returns its path.
    pub fn pack(&self) -> Result<PathBuf> {
        let Built { name, version, share_dir } = self;
        let archive = share_dir.with_file_name(format!("{name}_{version}-{OS}_{ARCH}.tar.gz"));
        let write = || {
            let file = GzEncoder::new(File::create(&archive)?, Compression::default());
            let (mut builder, directory) = (tar::Builder::new(file), Path::new(name).join(version));
            builder.append_dir_all(&directory, share_dir.join(&directory))?;
            builder.into_inner()?.finish()
        };
        write().with_context(|| format!("cannot write {}", archive.display()))?;
        Ok(archive)
    }
}

/// Installs the plugin `name` from the project or archive at `path` in `share_dir`, and returns its
/// version.
pub fn import(path: &Path, name: &str, share_dir: &Path, is_release: bool) -> Result<String> {
    let unpacked = tempfile::tempdir()?;
    let (source, version) = if path.is_dir() {
        let built = build(path, is_release)?;
        (built.share_dir, Some(built.version))
    } else {
        let unpack = |file| tar::Archive::new(MultiGzDecoder::new(file)).unpack(unpacked.path());
        File::open(path)
            .and_then(unpack)
            .with_context(|| format!("cannot unpack {}", path.display()))?;
        let mut versions =
            std::fs::read_dir(unpacked.path().join(name)).into_iter().flatten().flatten();
        let version = versions.next().filter(|_| versions.next().is_none());
        (unpacked.path().to_owned(), version.and_then(|entry| entry.file_name().into_string().ok()))
    };
    let version = version.filter(|version| source.join(name).join(version).exists());
    let version = version.with_context(|| {
        format!("{} does not contain exactly one version of plugin {name}", path.display())
    })?;
    if source != share_dir {
        copy_tree(&source.join(name).join(&version), &share_dir.join(name).join(&version))?;
    }
    Ok(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_could_not_be_built_or_installed_are_refused() {
        assert!(check_name("billing_2").is_ok());
        for name in ["my-plugin", "1st", "select", "public", "pg_tools", "test"] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn a_manifest_must_match_its_package_and_files() {
        let share = tempfile::tempdir().unwrap();
        let directory = share.path().join("p/1.0.0");
        std::fs::create_dir_all(&directory).unwrap();
        let share_dir = share.path().to_owned();
        let built = Built { name: "p".into(), version: "1.0.0".into(), share_dir };
        let check = |text: &str| {
            std::fs::write(directory.join("manifest.yaml"), text).unwrap();
            built.check_manifest().map_err(|error| error.to_string())
        };
        assert_eq!(check("{name: p, version: 1.0.0}"), Ok(()));
        for (text, problem) in [
            ("{name: q, version: 1.0.0}", "describes q 1.0.0"),
            ("{name: p, version: 1.0.0, service: []}", "unknown field `service`"),
            ("{name: p, version: 1.0.0, migration: [1.sql]}", "1.sql"),
        ] {
            assert!(check(text).unwrap_err().contains(problem), "{text}");
        }
    }
}
