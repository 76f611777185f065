//! The assembly of a plugin version's directory from its project.
//!
//! ```text
//!   project/manifest.yaml.template ──► <share-dir>/<name>/<version>/manifest.yaml
//!   project/migrations/                                             migrations/
//!   project/assets/*                                                *
//!   target/…/lib<name>.so                                           lib<name>.so
//! ```
//!
//! The template is the manifest with two placeholders, which are the part of the Liquid language
//! that projects of Picodata's `pike` use:
//!
//! ```yaml
//! version: {{ version }}
//! migration:
//! {% for migration in migrations -%}
//! - {{ migration }}
//! {% endfor -%}
//! ```
//!
//! A project can have a plain `manifest.yaml` instead.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

use std::fs;
use std::io::{Error, Result};
use std::path::{Path, PathBuf};

const MANIFEST: &str = "manifest.yaml";
const TEMPLATE: &str = "manifest.yaml.template";
const MIGRATIONS: &str = "migrations";

/// The sources of a plugin version.
#[derive(Clone, Debug)]
pub struct Project {
    /// The directory of the manifest.
    pub directory: PathBuf,
    /// The name of the plugin.
    pub name: String,
    /// The version of the plugin.
    pub version: String,
}

impl Project {
    /// Replaces this version's directory in `share_dir` with one that has `library`, and returns
    /// it.
    pub fn install(&self, library: &Path, share_dir: &Path) -> Result<PathBuf> {
        let manifest = self.manifest()?;
        let target = share_dir.join(&self.name).join(&self.version);
        if target.exists() {
            fs::remove_dir_all(&target)?;
        }
        copy_tree(&self.directory.join("assets"), &target)?;
        copy_tree(&self.directory.join(MIGRATIONS), &target.join(MIGRATIONS))?;
        let copy = target.join(library.file_name().unwrap_or_default());
        fs::copy(library, copy).map_err(|error| about(library, &error))?;
        fs::write(target.join(MANIFEST), manifest)?;
        Ok(target)
    }

    /// Returns the text of the manifest.
    pub fn manifest(&self) -> Result<String> {
        let (plain, template) = (self.directory.join(MANIFEST), self.directory.join(TEMPLATE));
        let path = if plain.exists() && !template.exists() { plain } else { template };
        let text = fs::read_to_string(&path).map_err(|error| about(&path, &error))?;
        let files = fs::read_dir(self.directory.join(MIGRATIONS)).into_iter().flatten().flatten();
        let names = files.filter_map(|file| file.file_name().into_string().ok());
        let mut migrations: Vec<String> = names
            .filter(|name| !is_editor_file(name))
            .map(|name| format!("{MIGRATIONS}/{name}"))
            .collect();
        migrations.sort();
        render(&text, &self.version, &migrations).map_err(|error| about(&path, &error))
    }
}

/// Returns whether `name` is that of a hidden file or an editor's backup, which would apply a
/// migration twice.
fn is_editor_file(name: &str) -> bool {
    name.starts_with(['.', '#']) || ["~", ".bak", ".orig"].iter().any(|end| name.ends_with(end))
}

fn about(path: &Path, error: &Error) -> Error {
    Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Copies the contents of `from`, if it exists, into `to`, which is created.
pub fn copy_tree(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from).into_iter().flatten() {
        let entry = entry?;
        match entry.path().is_dir() {
            true => copy_tree(&entry.path(), &to.join(entry.file_name()))?,
            false => drop(fs::copy(entry.path(), to.join(entry.file_name()))?),
        }
    }
    Ok(())
}

/// Replaces the placeholders of a manifest template. Each tag of the loop is a line of its own.
fn render(template: &str, version: &str, migrations: &[String]) -> Result<String> {
    let fill = |line: &str, name: &str, value: &str| {
        line.replace(&format!("{{{{ {name} }}}}"), value).replace(&format!("{{{{{name}}}}}"), value)
            + "\n"
    };
    let (mut text, mut lines) = (String::new(), template.lines());
    while let Some(line) = lines.next() {
        match tag(line) {
            None => text += &fill(line, "version", version),
            Some("for migration in migrations") => {
                let body: Vec<&str> =
                    lines.by_ref().take_while(|line| tag(line) != Some("endfor")).collect();
                for file in migrations {
                    text.extend(body.iter().map(|line| fill(line, "migration", file)));
                }
            }
            Some(other) => {
                return Err(Error::other(format!("the tag \"{other}\" is not supported")));
            }
        }
    }
    Ok(text)
}

fn tag(line: &str) -> Option<&str> {
    Some(line.trim().strip_prefix("{%")?.strip_suffix("%}")?.trim_matches(['-', ' ']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_lists_the_version_and_the_migrations() {
        let template = "version: {{ version }}\n{% for migration in migrations -%}\n- {{migration}}\n{% endfor -%}\nend";
        let text = render(template, "1.0.0", &["a".into(), "b".into()]).unwrap();
        assert_eq!(text, "version: 1.0.0\n- a\n- b\nend\n");
        assert!(render("{% if x %}", "1.0.0", &[]).is_err());
    }

    #[test]
    fn backups_of_migrations_are_not_listed() {
        let directory = tempfile::tempdir().unwrap();
        let template = "{% for migration in migrations %}\n{{ migration }}\n{% endfor %}";
        fs::write(directory.path().join(TEMPLATE), template).unwrap();
        fs::create_dir(directory.path().join(MIGRATIONS)).unwrap();
        for name in ["2.db", "1.sql", "1.sql~", "#1.sql#", ".1.sql.swp", "1.sql.orig"] {
            fs::write(directory.path().join(MIGRATIONS).join(name), "").unwrap();
        }
        let directory = directory.path().to_owned();
        let project = Project { directory, name: "p".into(), version: "1.0.0".into() };
        assert_eq!(project.manifest().unwrap(), "migrations/1.sql\nmigrations/2.db\n");
    }
}
