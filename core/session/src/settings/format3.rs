//! The settings that a cluster in format 3 refuses, because release 0.2 would fail every statement
//! that is forwarded with them, and every call of a routine that has them in a `SET` clause.

use basalt_base::SqlResult;
use basalt_base::format::FormatVersion;

use super::Settings;

/// The first format in which all instances know these settings.
const SINCE: FormatVersion = FormatVersion(4);

impl Settings {
    /// Returns the format that restricts the values of the settings.
    pub fn cluster_format(&self) -> FormatVersion {
        self.cluster_format
    }

    /// Restricts later assignments to the values that all instances of a cluster in `format` know.
    pub fn set_cluster_format(&mut self, format: FormatVersion) {
        self.cluster_format = format;
    }

    /// Fails with `0A000` if release 0.2 may be running, and lacks the canonical `value` of the
    /// setting `name`.
    pub(super) fn check_format(&self, name: &str, value: &str) -> SqlResult<()> {
        match (name, value) {
            // Dumps assign this default to their session, which does not forward it.
            ("transaction_timeout", "0") if self.has_started => Ok(()),
            ("transaction_timeout", _) | ("standard_conforming_strings", "off") => {
                self.cluster_format.check_feature(SINCE, format_args!("{name} = {value}"))
            }
            _ => Ok(()),
        }
    }
}
