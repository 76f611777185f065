//! The choice of an instance for each statement, and the schedule of topology refreshes.
//!
//! Every instance can run every statement, so the router always has an answer, and a wrong one only
//! costs a hop. It takes an available instance from the first of these groups that has one:
//!
//! ```text
//!   the owner's leader, or its followers if a read prefers them
//!   the owner's other members
//!   the leaders, or the followers, of all replica sets
//!   all online instances
//!   the seed addresses
//! ```
//!
//! The topology is fetched again when there is evidence that it is stale: a notice with a newer
//! version, a failed connection, or a statement without a response. Otherwise it is polled rarely.
//!
//! All times are durations since an arbitrary origin, and must not decrease.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Address;
use crate::key::Key;
use crate::topology::{Members, Topology};

/// The time for which an instance is avoided after one failure. It doubles with each further one.
const OUTAGE_MIN: Duration = Duration::from_millis(250);
const OUTAGE_MAX: Duration = Duration::from_secs(8);
/// The minimum time between two refreshes. It doubles with each failed refresh.
const REFRESH_GAP_MIN: Duration = Duration::from_millis(50);
const REFRESH_GAP_MAX: Duration = Duration::from_millis(400);
/// The time limit of a refresh. It doubles with each failed refresh, so that a slow network works
/// but a hung instance is soon given up.
const REFRESH_TIMEOUT_MIN: Duration = Duration::from_millis(400);
const REFRESH_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// The members of a replica set that should run read-only work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadPreference {
    /// The leader.
    #[default]
    Leader,
    /// A follower, or the leader if there is none.
    Replica,
    /// Any member.
    Any,
}

impl ReadPreference {
    /// Returns the corresponding value of the server's `read_preference` setting.
    pub fn name(self) -> &'static str {
        match self {
            ReadPreference::Leader => "leader",
            ReadPreference::Replica => "replica",
            ReadPreference::Any => "any",
        }
    }

    fn select(self, members: &Members) -> &[Address] {
        match self {
            ReadPreference::Leader => &members.leaders,
            ReadPreference::Replica => &members.followers,
            ReadPreference::Any => &members.all,
        }
    }
}

/// The configuration of a [`Router`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether to route by key and role. If not, statements are spread over all online instances.
    pub routing: bool,
    /// The members that run read-only work.
    pub read_preference: ReadPreference,
    /// The interval between refreshes while nothing suggests that the topology has changed.
    pub refresh_interval: Duration,
}

impl Default for Options {
    fn default() -> Options {
        let refresh_interval = Duration::from_secs(30);
        Options { routing: true, read_preference: ReadPreference::Leader, refresh_interval }
    }
}

/// The properties of a statement or transaction that determine where it should run.
#[derive(Clone, Debug, Default)]
pub struct Target {
    /// The distribution key of its rows, if known.
    pub key: Option<Key>,
    /// Whether a follower can run it.
    pub is_read_only: bool,
}

/// The instance chosen for a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The address to connect to.
    pub address: Address,
    /// Whether the instance has failed before. The driver must then call
    /// [`Router::report_success`] once it has a connection.
    pub is_probe: bool,
}

/// An instruction to fetch the topology.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refresh {
    /// The instance on which to run [`Topology::QUERY`].
    pub address: Address,
    /// The time after which to give up, including the time to connect.
    pub timeout: Duration,
}

/// A period in which an instance is avoided.
#[derive(Debug)]
struct Outage {
    until: Duration,
    length: Duration,
    /// Whether the period has run out and the instance is being tried again.
    is_probed: bool,
}

#[derive(Debug, Default)]
struct RefreshState {
    /// The instance that was asked last.
    source: Option<Address>,
    /// The time at which the last refresh ended.
    finished: Option<Duration>,
    /// The number of refreshes that have failed in a row.
    failures: u32,
    /// Whether there has been evidence of a change since the last refresh began.
    is_requested: bool,
    /// The newest version that an instance has announced beyond ours, and that instance.
    announced: Option<(u64, Address)>,
    /// The announced version when the last refresh began, or 0.
    expected_version: u64,
}

/// The routing state of one driver.
#[derive(Debug)]
pub struct Router {
    seeds: Vec<Address>,
    options: Options,
    topology: Option<Topology>,
    outages: BTreeMap<Address, Outage>,
    refresh: RefreshState,
    /// The state of the generator that spreads statements over equally good instances. Taking
    /// turns instead could resonate with an application that alternates between keys.
    random: u64,
}

impl Router {
    /// Creates a router without a topology, which uses the first available address of `seeds`.
    ///
    /// # Panics
    /// Panics if `seeds` is empty.
    pub fn new(seeds: Vec<Address>, options: Options) -> Router {
        assert!(!seeds.is_empty(), "a router needs at least one address");
        let (outages, refresh) = Default::default();
        Router { seeds, options, topology: None, outages, refresh, random: 0 }
    }

    /// Returns the version of the topology, or `None` before the first successful refresh.
    pub fn topology_version(&self) -> Option<u64> {
        self.topology.as_ref().map(|topology| topology.version)
    }

    /// Returns whether the topology lists an online instance at `address`.
    pub fn is_online(&self, address: &str) -> bool {
        self.topology.as_ref().is_some_and(|topology| topology.status(address).is_some())
    }

    /// Chooses the instance for `target`.
    pub fn route(&mut self, target: &Target, now: Duration) -> Choice {
        let start = self.next_random();
        let is_available = |address: &Address| self.is_available(address, now);
        let address = (self.candidates(target).into_iter())
            .find_map(|group| find_from(group, start, is_available))
            .or_else(|| find_from(&self.seeds, 0, is_available))
            .unwrap_or_else(|| self.first_to_recover())
            .clone();
        let Some(outage) = self.outages.get_mut(&address) else {
            return Choice { address, is_probe: false };
        };
        // Only one statement at a time tries an instance whose outage has ended.
        outage.is_probed |= outage.until <= now;
        outage.until = now + outage.length;
        Choice { address, is_probe: true }
    }

    /// Returns the groups of instances for `target`, best first.
    fn candidates(&self, target: &Target) -> [&[Address]; 4] {
        let Some(topology) = &self.topology else { return [&[]; 4] };
        if !self.options.routing {
            return [&[], &[], &[], &topology.members.all];
        }
        let preference =
            if target.is_read_only { self.options.read_preference } else { ReadPreference::Leader };
        let owner = target.key.as_ref().and_then(|key| topology.owner(key));
        [
            owner.map_or(&[], |owner| preference.select(owner)),
            owner.map_or(&[], |owner| &owner.all),
            preference.select(&topology.members),
            &topology.members.all,
        ]
    }

    fn is_available(&self, address: &Address, now: Duration) -> bool {
        self.outages.get(address).is_none_or(|outage| outage.until <= now)
    }

    fn first_to_recover(&self) -> &Address {
        let first = self.outages.iter().min_by_key(|(_, outage)| outage.until);
        first.map_or(&self.seeds[0], |(address, _)| address)
    }

    fn next_random(&mut self) -> usize {
        // A linear congruential generator with Knuth's multiplier. Its high bits are the best.
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 40) as usize
    }

    /// Records that the instance at `address` has refused a connection or cannot serve statements.
    /// It is avoided for a while, and a refresh becomes due.
    pub fn report_failure(&mut self, address: &Address, now: Duration) {
        self.request_refresh();
        let length = match self.outages.get(address) {
            Some(outage) if outage.is_probed => (outage.length * 2).min(OUTAGE_MAX),
            // The statements that were in flight together count as one failure.
            Some(outage) => outage.length,
            None => OUTAGE_MIN,
        };
        self.outages
            .insert(address.clone(), Outage { until: now + length, length, is_probed: false });
    }

    /// Records that the instance at `address` has accepted a connection, which ends its outage.
    pub fn report_success(&mut self, address: &Address) {
        self.outages.remove(address);
    }

    /// Records a routing notice from the instance at `address`. Returns whether it announces a
    /// topology that is newer than any known one, which makes a refresh due.
    pub fn report_notice(&mut self, address: &Address, version: u64) -> bool {
        let announced = self.refresh.announced.as_ref().map(|(version, _)| *version);
        let is_news = Some(version) > announced.max(self.topology_version());
        if is_news {
            self.refresh.announced = Some((version, address.clone()));
        }
        is_news
    }

    /// Makes a refresh due, for example because a connection broke or a response is late.
    pub fn request_refresh(&mut self) {
        self.refresh.is_requested = true;
    }

    /// Returns the time at which the driver should call [`Router::begin_refresh`]. It must not have
    /// more than one refresh in flight.
    pub fn next_refresh(&self) -> Duration {
        let RefreshState { finished, failures, is_requested, announced, .. } = &self.refresh;
        let Some(finished) = *finished else { return Duration::ZERO };
        if *is_requested || *failures > 0 || announced.is_some() {
            return finished + doubled(REFRESH_GAP_MIN, *failures).min(REFRESH_GAP_MAX);
        }
        finished.saturating_add(self.options.refresh_interval.max(REFRESH_GAP_MIN))
    }

    /// Starts a refresh, which the driver must end with [`Router::finish_refresh`].
    pub fn begin_refresh(&mut self, now: Duration) -> Refresh {
        let address = self.refresh_source(now);
        let refresh = &mut self.refresh;
        refresh.source = Some(address.clone());
        refresh.is_requested = false;
        refresh.expected_version = refresh.announced.as_ref().map_or(0, |(version, _)| *version);
        let timeout = doubled(REFRESH_TIMEOUT_MIN, refresh.failures).min(REFRESH_TIMEOUT_MAX);
        Refresh { address, timeout }
    }

    /// Chooses the instance to ask. It stays the same as long as it works, which saves connecting.
    fn refresh_source(&mut self, now: Duration) -> Address {
        let start = self.next_random();
        let RefreshState { source, failures, announced, expected_version, .. } = &self.refresh;
        if let (Some(source), 0) = (source, failures) {
            // The source may be cut off from the cluster, unlike the instance with a newer version.
            let is_behind = Some(*expected_version) > self.topology_version();
            let newer = announced.as_ref().filter(|_| is_behind).map(|(_, address)| address);
            let source = newer.unwrap_or(source);
            if self.is_available(source, now) {
                return source.clone();
            }
        }
        let online = self.topology.iter().flat_map(|topology| &topology.members.all);
        let others: Vec<Address> =
            online.chain(&self.seeds).filter(|at| Some(*at) != source.as_ref()).cloned().collect();
        let start = if source.is_some() { start } else { 0 };
        find_from(&others, start, |address| self.is_available(address, now))
            .or_else(|| find_from(&others, start, |_| true))
            .unwrap_or(&self.seeds[0])
            .clone()
    }

    /// Ends a refresh with the fetched topology, or with `None` if it failed. A topology that is
    /// older than the current one is ignored.
    pub fn finish_refresh(&mut self, fetched: Option<Topology>, now: Duration) {
        self.refresh.finished = Some(now);
        let Some(new) = fetched else {
            self.refresh.failures = self.refresh.failures.saturating_add(1);
            return;
        };
        self.refresh.failures = 0;
        let old = self.topology.as_ref().filter(|old| old.cluster == new.cluster);
        if old.is_some_and(|old| old.version > new.version) {
            // Ask another instance next time.
            self.refresh.failures = 1;
            return;
        }
        // An instance that has restarted or been elected deserves another try at once.
        self.outages.retain(|address, _| match new.status(address) {
            Some(status) => old.is_none_or(|old| old.status(address) == Some(status)),
            None => self.seeds.contains(address),
        });
        // An announcement also expires once its own sender has been asked.
        let RefreshState { source, announced, expected_version, .. } = &mut self.refresh;
        announced.take_if(|(version, sender)| {
            *version <= new.version
                || version == expected_version && Some(sender) == source.as_mut()
        });
        self.topology = Some(new);
    }
}

/// Returns the first address that `is_wanted` accepts, searching cyclically from index `start`.
fn find_from(
    addresses: &[Address],
    start: usize,
    is_wanted: impl Fn(&Address) -> bool,
) -> Option<&Address> {
    let (before, after) = addresses.split_at(start.checked_rem(addresses.len())?);
    after.iter().chain(before).find(|address| is_wanted(address))
}

fn doubled(duration: Duration, times: u32) -> Duration {
    duration * (1 << times.min(8))
}
