//! The settings that a cluster in format 4 refuses, because release 0.3 would fail every statement
//! that is forwarded with them, and every call of a routine that has them in a `SET` clause.

use basalt_base::SqlResult;
use basalt_base::format::FormatVersion;

use super::Settings;

/// The first format in which all instances know these settings.
const SINCE: FormatVersion = FormatVersion(5);
/// The names of the settings.
const NEW_SETTINGS: &[&str] = &[
    basalt_catalog::roles::HISTORY_SETTING,
    "log_min_changed_rows",
    "pgaudit.log",
    "pgaudit.role",
];

impl Settings {
    /// Returns the format that restricts the values of the settings.
    pub fn cluster_format(&self) -> FormatVersion {
        self.cluster_format
    }

    /// Restricts later assignments to the values that all instances of a cluster in `format` know.
    pub fn set_cluster_format(&mut self, format: FormatVersion) {
        self.cluster_format = format;
    }

    /// Fails with `0A000` if release 0.3 may be running, and lacks the setting `name`.
    pub(super) fn check_format(&self, name: &str) -> SqlResult<()> {
        if NEW_SETTINGS.contains(&name) {
            self.cluster_format.check_feature(SINCE, format_args!("the setting {name}"))?;
        }
        Ok(())
    }
}
