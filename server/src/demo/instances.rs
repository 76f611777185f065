//! The running instances of a demo cluster, which its shell can stop and start.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, bail};
use basalt_net::BoundAddresses;

use super::topology::Member;
use crate::instance_options::InstanceOptions;
use crate::process::{Process, check_outcome, runtime};
use crate::shell::{Availability, InstanceAction};

/// The interval at which the instances are checked for failures.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// A shared handle to the instances. They communicate over TCP, so that each can restart alone.
#[derive(Clone, Default)]
pub struct Instances(Arc<Mutex<Vec<DemoInstance>>>);

struct DemoInstance {
    member: Member,
    options: InstanceOptions,
    /// `None` while the instance is stopped.
    process: Option<Process>,
}

impl DemoInstance {
    fn start(&mut self) -> Result<()> {
        if self.process.is_none() {
            self.process = Some(Process::start(vec![self.options.clone()], None, None)?);
        }
        Ok(())
    }

    fn is_named(&self, name: &str) -> bool {
        self.member.name == name || self.member.data_center == Some(name)
    }

    fn accepts_clients(&self) -> bool {
        self.process.is_some() && !self.member.is_arbiter
    }
}

impl Instances {
    /// Adds and starts `instances`, and returns once all listen. If one fails to start, it and the
    /// following ones stay stopped.
    pub fn add(&self, instances: Vec<(Member, InstanceOptions)>) -> Result<()> {
        let new = |(member, options)| DemoInstance { member, options, process: None };
        let all = &mut *self.lock();
        let existing = all.len();
        all.extend(instances.into_iter().map(new));
        all[existing..].iter_mut().try_for_each(DemoInstance::start)
    }

    /// Returns each running instance with the addresses that it listens on.
    pub fn running(&self) -> Vec<(Member, BoundAddresses)> {
        let describe =
            |one: &DemoInstance| Some((one.member.clone(), one.process.as_ref()?.bound[0].clone()));
        self.lock().iter().filter_map(describe).collect()
    }

    /// Waits until an instance fails, or until all have been expelled.
    pub async fn watch(&self) -> Result<()> {
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            // The shell holds the lock while it stops or starts instances.
            let Ok(mut all) = self.0.try_lock() else { continue };
            for one in all.iter_mut() {
                if let Some(outcome) = one.process.as_mut().and_then(Process::take_outcome) {
                    one.process = None;
                    check_outcome(outcome)?;
                }
            }
            if all.iter().all(|one| one.process.is_none()) {
                return Ok(());
            }
        }
    }

    /// Shuts down all instances.
    pub async fn stop(self) -> Result<()> {
        let running = self.lock().iter_mut().filter_map(|one| one.process.take()).collect();
        Process::stop_all(running).await
    }

    fn lock(&self) -> MutexGuard<'_, Vec<DemoInstance>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Implements [`ClusterControl::apply`](crate::shell::ClusterControl::apply).
    pub fn apply(&self, action: InstanceAction, name: &str) -> Result<Availability> {
        let all = &mut *self.lock();
        if !all.iter().any(|one| one.is_named(name)) {
            bail!("no instance or data center is named {name:?}; \\instances lists them");
        }
        let starts = action == InstanceAction::Start;
        if all.iter().filter(|one| one.is_named(name)).all(|one| one.process.is_some() == starts) {
            bail!("{name} is already {}", if starts { "running" } else { "stopped" });
        }
        if !starts && !all.iter().any(|one| one.accepts_clients() && !one.is_named(name)) {
            bail!("cannot stop {name}: the shell needs one running instance");
        }
        let mut named = all.iter_mut().filter(|one| one.is_named(name));
        match action {
            InstanceAction::Start => named.try_for_each(DemoInstance::start)?,
            InstanceAction::Stop | InstanceAction::Kill => {
                let running: Vec<_> = named.filter_map(|one| one.process.take()).collect();
                if action == InstanceAction::Kill {
                    running.iter().for_each(Process::kill);
                }
                runtime()?.block_on(Process::stop_all(running))?;
            }
        }
        let open = all.iter().filter(|one| one.accepts_clients());
        Ok(Availability {
            sockets: open.filter_map(|one| one.options.reactor.admin_socket.clone()).collect(),
            sets_without_majority: sets_without_majority(all),
        })
    }
}

/// Returns the names of the replica sets of which at most half of the members are running. In a
/// cluster with arbiters, a set of two replicas has a witness as its third member.
fn sets_without_majority(all: &[DemoInstance]) -> Vec<String> {
    // Each list says whether the members are running.
    let (mut sets, mut arbiters) = (BTreeMap::<&str, Vec<bool>>::new(), Vec::new());
    for DemoInstance { member, process, .. } in all {
        if member.is_arbiter {
            arbiters.push(process.is_some());
        } else {
            sets.entry(&member.replica_set).or_default().push(process.is_some());
        }
    }
    sets.retain(|_, members| {
        if members.len() == 2 && !arbiters.is_empty() {
            members.push(arbiters.contains(&true));
        }
        2 * members.iter().filter(|is_running| **is_running).count() <= members.len()
    });
    sets.into_keys().map(str::to_owned).collect()
}
