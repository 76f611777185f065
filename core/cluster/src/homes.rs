//! Homes, which keep the tables of a database on one replica set until they must spread.
//!
//! A table that is hashed over all buckets makes nearly every transaction of an ordinary
//! application a distributed one. Unless `default_placement = sharded`, a table that declares no
//! placement is instead hashed over a short range of the default tier, which depends only on its
//! database:
//!
//! ```text
//!   bucket   1 … 64 │ 65 … 128 │ …                          … 3000
//!            home   │ home     │ …          sharded tables use all buckets
//! ```
//! The [governor](crate::governor) gives all buckets of a home the same owner. To spread the
//! database, it moves some of them like any others, so no row is hashed again. Placement remains a
//! hint: a home that has several owners is slower, but no statement depends on it for its result.
//!
//! Citus's schema-based sharding and YugabyteDB's colocated databases have the same purpose.

use std::collections::BTreeMap;

use basalt_base::{DatabaseId, SqlError, SqlResult, SqlState, TierBuckets};
use basalt_catalog::roles::{DefaultScope, PUBLIC};
pub use basalt_catalog::tier::HOME_BUCKETS;

use crate::parameters::DEFAULT_PLACEMENT;
use crate::ring::RingState;

/// The setting of a database that fixes the number of replica sets that its home is spread over.
pub const REPLICASETS_SETTING: &str = "basalt.replicasets";

/// The home of a database that has tables in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Home {
    pub buckets: TierBuckets,
    /// Whether the database has no sharded or global tables.
    pub has_all_tables: bool,
    /// The number of replica sets that [`REPLICASETS_SETTING`] asks for, or `None` if their memory
    /// use decides.
    pub replica_sets: Option<u16>,
}

/// Parses a value of [`REPLICASETS_SETTING`]. `all` is the highest number.
///
/// # Errors
/// `22023` unless it is a positive integer or `all`.
pub fn parse_replica_sets(value: &str) -> SqlResult<u16> {
    let count = if value.eq_ignore_ascii_case("all") { Some(u16::MAX) } else { value.parse().ok() };
    count.filter(|count| *count > 0).ok_or_else(|| {
        let message = format!("invalid value for parameter \"{REPLICASETS_SETTING}\": \"{value}\"");
        SqlError::new(SqlState::InvalidParameterValue, message)
            .with_hint("Use a number of replica sets, or all.")
    })
}

impl RingState {
    /// Returns whether new tables that declare no placement go to the home of their database.
    pub fn uses_homes(&self) -> bool {
        self.config_value(DEFAULT_PLACEMENT, "").is_ok_and(|value| value == "home")
    }

    /// Returns the homes that contain tables.
    pub fn homes(&self) -> BTreeMap<DatabaseId, Home> {
        let mut homes = BTreeMap::new();
        for database in self.catalog.databases.iter().map(|def| def.id) {
            let tables = &self.catalog.databases.objects(database).tables;
            let Some(table) = tables.any_at_home() else { continue };
            let scope = DefaultScope { role: PUBLIC, database: Some(database) };
            let settings = self.catalog.users.defaults.by_scope.get(&scope);
            let setting = settings.and_then(|settings| settings.get(REPLICASETS_SETTING));
            let home = Home {
                buckets: table.buckets(),
                has_all_tables: tables.are_all_at_home(),
                replica_sets: setting.and_then(|value| parse_replica_sets(value).ok()),
            };
            homes.insert(database, home);
        }
        homes
    }
}
