//! The record of which kinds of request have met which deviations.

use std::collections::{BTreeMap, BTreeSet};

use super::Deviation;
use crate::faults::points::{REPLY, request_kind};

include!(concat!(env!("OUT_DIR"), "/requests.rs"));

/// The points that the explored scenarios have reached, each with the deviations that it has met.
#[derive(Debug, Default)]
pub struct Coverage {
    met: BTreeMap<String, BTreeSet<Deviation>>,
}

impl Coverage {
    pub(super) fn reach(&mut self, point: &str) {
        if !self.met.contains_key(point) {
            self.met.insert(point.to_owned(), BTreeSet::new());
        }
    }

    /// Records that `point` meets `deviation`, and returns whether that is the first time.
    pub(super) fn meet(&mut self, point: &str, deviation: Deviation) -> bool {
        self.met.entry(point.to_owned()).or_default().insert(deviation.class())
    }

    /// Returns the deviations that requests of `kind` have met, or `None` if none was sent.
    fn of_request(&self, kind: &str) -> Option<BTreeSet<Deviation>> {
        let is_request = |name: &str| request_kind(name) == kind && !name.ends_with(REPLY);
        let points = self.met.iter().filter(|(name, _)| is_request(name));
        points.map(|(_, met)| met.clone()).reduce(|all, met| &all | &met)
    }

    /// Returns a line for each kind of request that was never sent or, if `needs_deviations` is
    /// set, has not met a required deviation. `exemptions` has lines of the form `KIND: REASON`.
    pub fn gaps(&self, exemptions: &str, needs_deviations: bool) -> Vec<String> {
        let (mut exempt, mut gaps) = (BTreeSet::new(), Vec::new());
        for line in exemptions.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match line.split_once(": ") {
                Some((kind, _)) if REQUEST_KINDS.contains(&kind) => drop(exempt.insert(kind)),
                _ => gaps.push(format!("expected a kind of request and a reason: {line}")),
            }
        }
        for kind in REQUEST_KINDS.iter().filter(|kind| !exempt.contains(**kind)) {
            let Some(met) = self.of_request(kind) else {
                gaps.push(format!("no scenario sends {kind}"));
                continue;
            };
            let missed =
                Deviation::REQUIRED.iter().filter(|at| needs_deviations && !met.contains(at));
            gaps.extend(missed.map(|deviation| format!("{kind} never meets {deviation:?}")));
        }
        gaps
    }

    pub fn summary(&self) -> String {
        let sent: Vec<_> = REQUEST_KINDS.iter().filter_map(|kind| self.of_request(kind)).collect();
        let is_complete =
            |met: &&BTreeSet<Deviation>| Deviation::REQUIRED.iter().all(|at| met.contains(at));
        format!(
            "kinds of request: {} of {} sent, {} with every deviation; kinds of point: {}",
            sent.len(),
            REQUEST_KINDS.len(),
            sent.iter().filter(is_complete).count(),
            self.met.len()
        )
    }
}
