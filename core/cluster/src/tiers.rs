//! The definitions of tiers in an instance's configuration, and their addition to the ring.
//!
//! Every instance may define any tier. A definition of a tier that the cluster lacks adds it, and a
//! definition that contradicts the cluster's is refused. Only the replication factor of a tier can
//! change, so a definition gives just its initial value.

use std::collections::BTreeMap;

use basalt_base::format::FormatVersion;
use basalt_base::{GroupId, SqlError, SqlResult, SqlState, TierBuckets, wire_struct};
use basalt_catalog::tier::{DEFAULT_BUCKET_COUNT, Tier};
use serde::{Deserialize, Serialize};

use crate::bucket_owners::{BucketOwners, BucketRange};

/// The name under which `ALTER SYSTEM` changes the replication factor.
pub const REPLICATION_FACTOR: &str = "replication_factor";
/// The maximum replication factor.
pub const REPLICATION_FACTOR_MAX: u8 = 31;
/// The maximum number of tiers in a cluster.
const TIERS_MAX: usize = 64;

/// The keys under `cluster.tier.NAME` in the configuration. An omitted key has its default in a new
/// tier, and matches any value of an existing one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "the settings of a tier, such as {arbiter: true}")]
pub struct TierDefinition {
    /// The initial value. Defaults to that of the default tier, or to 1 for a tier without buckets.
    pub replication_factor: Option<u8>,
    /// Defaults to 3,000, or to 0 for arbiters. A tier with 0 buckets stores no rows.
    pub bucket_count: Option<u16>,
    /// Whether the instances may vote in the ring. Defaults to true.
    pub can_vote: Option<bool>,
    /// Whether the instances are witnesses for other tiers. Defaults to false.
    pub arbiter: Option<bool>,
}

wire_struct!(TierDefinition { replication_factor, bucket_count, can_vote, arbiter });

/// The operator's choices about copies of rows that a joining instance has in its configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyChoices {
    /// The replication factor of the default tier, unless it has only its default value.
    pub replication_factor: Option<u8>,
    /// The value of the parameter `degraded_writes`, if one is configured.
    pub degraded_writes: Option<bool>,
}

impl CopyChoices {
    /// The first format in which a cluster requires these choices, and joining instances send them.
    pub const FORMAT: FormatVersion = FormatVersion(5);
}

wire_struct!(CopyChoices { replication_factor, degraded_writes });

/// Tier definitions by name.
pub type TierDefinitions = BTreeMap<String, TierDefinition>;

impl TierDefinition {
    /// Returns the tier `name` as it would be added to `tiers`. The first tier is the default one.
    ///
    /// # Errors
    /// `22023` if the definition is invalid, or the cluster has no room for the tier.
    fn resolve(&self, name: &str, tiers: &BTreeMap<String, Tier>) -> SqlResult<Tier> {
        basalt_catalog::ddl::check_name(name)?;
        let reject = |problem: &str| Err(invalid(format!("tier \"{name}\" {problem}")));
        let (is_arbiter, is_default) = (self.arbiter.unwrap_or(false), tiers.is_empty());
        let count = self.bucket_count.unwrap_or(if is_arbiter { 0 } else { DEFAULT_BUCKET_COUNT });
        let inherited = tiers.values().find(|tier| tier.is_default && count > 0);
        let replication_factor =
            self.replication_factor.or(inherited.map(|tier| tier.replication_factor)).unwrap_or(1);
        let can_vote = self.can_vote.unwrap_or(true);
        if !(1..=REPLICATION_FACTOR_MAX).contains(&replication_factor) {
            return reject(&format!(
                "needs a replication_factor from 1 to {REPLICATION_FACTOR_MAX}"
            ));
        } else if is_arbiter && !is_default && (count > 0 || replication_factor > 1) {
            return reject("is for arbiters, so it needs bucket_count 0 and replication_factor 1");
        } else if is_default && (count == 0 || !can_vote || is_arbiter) {
            return reject(
                "must have buckets and be able to vote, because this is the first instance of a \
                 new cluster; to join an existing cluster, use --peer",
            );
        } else if tiers.len() >= TIERS_MAX {
            return reject(&format!("exceeds the maximum of {TIERS_MAX} tiers"));
        }
        let Some(buckets) = allocate_buckets(count, tiers) else {
            return reject(&format!(
                "has too many buckets: the default tier can have {0}, and all others together {0}",
                TierBuckets::COUNT_MAX
            ));
        };
        let name = name.to_owned();
        Ok(Tier {
            name,
            replication_factor,
            can_vote,
            is_arbiter,
            buckets,
            founder: None,
            is_default,
        })
    }

    /// Fails with `22023` if a key of the definition has another value in the existing `tier`.
    fn check_matches(&self, tier: &Tier) -> SqlResult<()> {
        fn differs<T: PartialEq + ToString>(own: Option<T>, actual: T) -> Option<[String; 2]> {
            own.filter(|own| *own != actual).map(|own| [own.to_string(), actual.to_string()])
        }
        let keys = [
            ("bucket_count", differs(self.bucket_count, tier.buckets.count())),
            ("can_vote", differs(self.can_vote, tier.can_vote)),
            ("arbiter", differs(self.arbiter, tier.is_arbiter)),
        ];
        match keys.into_iter().find_map(|(key, values)| Some((key, values?))) {
            None => Ok(()),
            Some((key, [own, actual])) => Err(invalid(format!(
                "tier \"{}\" is configured with {key} {own}, but has {key} {actual} in the cluster, \
                 which cannot be changed. Configure the cluster's value, or define another tier.",
                tier.name
            ))),
        }
    }
}

/// Returns `count` bucket ids that none of `tiers` has, or `None` if too few are left.
fn allocate_buckets(count: u16, tiers: &BTreeMap<String, Tier>) -> Option<TierBuckets> {
    if count == 0 {
        Some(TierBuckets::default())
    } else if count > TierBuckets::COUNT_MAX {
        None
    } else if tiers.is_empty() {
        Some(TierBuckets::of_default_tier(count))
    } else {
        tiers.values().map(|tier| tier.buckets).fold(TierBuckets::RESERVED, Ord::max).next(count)
    }
}

/// Adds the tiers of `definitions` that `tiers` lacks, and returns whether there were any.
///
/// # Errors
/// `22023` if a definition is invalid or contradicts an existing tier. `tiers` is then unchanged.
pub fn define(
    tiers: &mut BTreeMap<String, Tier>,
    definitions: &TierDefinitions,
) -> SqlResult<bool> {
    let mut all = tiers.clone();
    for (name, definition) in definitions {
        match all.get(name) {
            Some(tier) => definition.check_matches(tier)?,
            None => drop(all.insert(name.clone(), definition.resolve(name, &all)?)),
        }
    }
    Ok(std::mem::replace(tiers, all).len() < tiers.len())
}

/// Returns the tiers of a new cluster whose first instance is in the tier `default`, which need not
/// be among `definitions`.
///
/// # Errors
/// `22023` if a definition is invalid.
pub fn bootstrap(
    default: &str,
    definitions: &TierDefinitions,
) -> SqlResult<BTreeMap<String, Tier>> {
    let first = definitions.get(default).copied().unwrap_or_default();
    let mut tiers =
        BTreeMap::from([(default.to_owned(), first.resolve(default, &BTreeMap::new())?)]);
    define(&mut tiers, definitions)?;
    Ok(tiers)
}

/// Makes `founder` the owner of all buckets of `tier` in the bucket map `buckets`.
pub(crate) fn assign_buckets(tier: &mut Tier, founder: GroupId, buckets: &mut BucketOwners) {
    assert!(tier.founder.is_none(), "the buckets of tier {} are assigned twice", tier.name);
    tier.founder = Some(founder);
    buckets.assign(BucketRange::whole(tier.buckets, founder));
}

pub(crate) fn invalid(message: String) -> SqlError {
    SqlError::new(SqlState::InvalidParameterValue, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> TierDefinitions {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn omitted_keys_have_defaults_and_buckets_are_disjoint() {
        let definitions = parse(
            r#"{"hot": {"replication_factor": 2}, "cold": {"bucket_count": 100}, "warm": {},
                "compute": {"bucket_count": 0}, "arbiter": {"arbiter": true}}"#,
        );
        let tiers = bootstrap("hot", &definitions).unwrap();
        let shape = |name: &str| (tiers[name].replication_factor, tiers[name].buckets.count());
        let shapes = ["hot", "cold", "warm", "compute", "arbiter"].map(shape);
        assert_eq!(shapes, [(2, 3_000), (2, 100), (2, 3_000), (1, 0), (1, 0)]);
        assert!(tiers["hot"].buckets.last() < tiers["cold"].buckets.first());
        assert!(tiers["cold"].buckets.last() < tiers["warm"].buckets.first());
        assert_eq!(tiers.values().filter(|tier| tier.is_default).count(), 1);
    }

    #[test]
    fn invalid_and_contradictory_definitions_change_nothing() {
        let before = bootstrap("hot", &parse(r#"{"hot": {"replication_factor": 2}}"#)).unwrap();
        for (json, problem) in [
            (r#"{"a": {}, "hot": {"bucket_count": 3}}"#, "but has bucket_count 3000"),
            (r#"{"hot": {"arbiter": true}}"#, "but has arbiter false"),
            (r#"{"hot": {"can_vote": false}}"#, "Configure the cluster's value"),
            (r#"{"a": {"arbiter": true, "bucket_count": 5}}"#, "is for arbiters"),
            (r#"{"a": {"replication_factor": 0}}"#, "from 1 to 31"),
            (r#"{"a": {"bucket_count": 20000}, "b": {"bucket_count": 20000}}"#, "too many buckets"),
        ] {
            let mut tiers = before.clone();
            let error = define(&mut tiers, &parse(json)).unwrap_err();
            assert!(error.message.contains(problem), "{json}: {}", error.message);
            assert_eq!(tiers, before);
        }
        assert_eq!(define(&mut before.clone(), &parse(r#"{"hot": {}}"#)), Ok(false));
        for json in [r#"{"a": {"bucket_count": 0}}"#, r#"{"a": {"can_vote": false}}"#] {
            assert!(bootstrap("a", &parse(json)).unwrap_err().message.contains("first instance"));
        }
    }
}
