//! The explorer, which repeats a [scenario](crate::plan::scenario) with every deviation at every
//! [point](crate::faults::points).
//!
//! A run is deterministic, so it reaches the same points as the run from which it is derived, up to
//! its last deviation. The search is breadth-first, so the first failure is a simplest one:
//!
//! 1. The sessions run one after another.
//! 2. They are preempted between two statements, first once and then more often. Few preemptions
//!    expose most bugs (Musuvathi and Qadeer, "Iterative Context Bounding", 2007).
//! 3. Each point of the first run gets each [`Deviation`].
//! 4. A second deviation is added at the kinds of point that only the first one has created, such
//!    as those of an election.

pub mod command;
mod coverage;
mod deviation;
mod fork;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use serde::{Deserialize, Serialize};

use crate::check::Check;
use crate::faults::points::{Point, STATEMENT, is_periodic};
use crate::plan::{Fault, Plan};
use crate::run::{Verdict, catch_panic, check_world, prepare_thread};
use crate::world::World;
pub use coverage::{Coverage, REQUEST_KINDS};
pub use deviation::Deviation;

/// The extent of an exploration.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// The maximum number of preemptions between statements in one run.
    pub switches: u32,
    /// The maximum number of other deviations in one run, up to 2.
    pub deviations: u32,
    pub points: Selection,
    /// If not empty, only the points whose names start with one of these get deviations.
    pub prefixes: Vec<String>,
    pub jobs: usize,
}

/// The occurrences of a point that get deviations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Selection {
    /// Every occurrence, except that heartbeats count once per link.
    Every,
    /// The first occurrence in each scenario.
    First,
    /// The first occurrence in all scenarios together.
    New,
}

/// The part of a verdict that the explorer needs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Run {
    /// The exit status and the description of the check that has failed, if any.
    pub failure: Option<(u8, String)>,
    pub transcript: Vec<String>,
    pub points: Vec<Point>,
    pub marks: BTreeSet<String>,
    /// The number of deviations that have fired.
    fired: u32,
}

impl From<Verdict> for Run {
    fn from(verdict: Verdict) -> Run {
        Run {
            failure: verdict
                .failure
                .map(|failure| (failure.check.exit_status(), failure.to_string())),
            transcript: verdict.transcript,
            points: verdict.points,
            marks: verdict.marks.into_keys().map(str::to_owned).collect(),
            fired: verdict.deviations,
        }
    }
}

/// The callback that receives each run with its plan, and decides whether the search continues.
pub type OnRun<'a> = &'a mut dyn FnMut(&Plan, &Run) -> ControlFlow<()>;

/// The deviations that a run adds to those of its scenario.
type Deviations = Vec<Fault>;

/// Explores the scenario of `plan`, and adds the points that it reaches to `coverage`. The process
/// must have no other running thread, because it is forked for each run.
///
/// # Errors
/// Fails if the setup does, or the process cannot be forked.
pub fn explore(
    plan: Plan,
    bounds: &Bounds,
    coverage: &mut Coverage,
    on_run: OnRun<'_>,
) -> Result<(), String> {
    // Each child replaces the plan of the world, so all plans must outlive it.
    let plan: &'static Plan = Box::leak(Box::new(plan));
    prepare_thread(plan);
    let world = catch_panic(String::new(), || World::set_up(plan))??;
    let mut runner = Runner { plan, world: Some(world), jobs: bounds.jobs, on_run, is_over: false };
    let mut search =
        Search { plan, bounds, coverage, tried: BTreeSet::new(), usual: BTreeSet::new() };
    let mut first = Run::default();
    runner.run_all(vec![Deviations::new()], |_, run| first = run)?;
    search.usual = first.points.iter().map(|point| point.name.clone()).collect();
    search.record(&first);
    if plan.scenario.as_ref().is_some_and(|scenario| scenario.runs_once) {
        return Ok(());
    }
    let (mut switches, mut seconds) = (search.switches(&[], &first), Vec::new());
    for depth in 1..=bounds.switches {
        runner.run_all(std::mem::take(&mut switches), |deviations, run| {
            search.record(&run);
            switches.extend(search.switches(&deviations, &run));
            if depth == 1 && bounds.deviations >= 2 {
                seconds.extend(search.deviations(&deviations, &run));
            }
        })?;
    }
    if bounds.deviations >= 1 {
        runner.run_all(search.deviations(&[], &first), |deviations, run| {
            search.record(&run);
            if bounds.deviations >= 2 {
                seconds.extend(search.deviations(&deviations, &run));
            }
        })?;
    }
    runner.run_all(seconds, |_, run| search.record(&run))
}

/// The cluster after the setup, from which all runs start.
struct Runner<'a> {
    plan: &'static Plan,
    /// The cluster, which only a child takes.
    world: Option<World<'static>>,
    jobs: usize,
    on_run: OnRun<'a>,
    is_over: bool,
}

impl Runner<'_> {
    /// Runs the scenario with each item of `batch`, and passes the runs that succeed to `on_success`.
    fn run_all(
        &mut self,
        batch: Vec<Deviations>,
        mut on_success: impl FnMut(Deviations, Run),
    ) -> Result<(), String> {
        let Runner { plan: base, world, jobs, on_run, is_over } = self;
        if *is_over {
            return Ok(());
        }
        let plan_with = |added: &Deviations| Plan {
            faults: [&base.faults[..], added].concat(),
            ..Plan::clone(base)
        };
        let work = |added: &Deviations| {
            let plan: &'static Plan = Box::leak(Box::new(plan_with(added)));
            let world = world.take().expect("a child runs once").with_plan(plan);
            Run::from(check_world(plan, world))
        };
        let on_result = |added: Deviations, run: Option<Run>| {
            let (plan, mut run) = (plan_with(&added), run.unwrap_or_else(died));
            let unmet =
                || Some((Check::Determinism.exit_status(), unmet_goal(&plan, &run, &added)?));
            run.failure = run.failure.clone().or_else(unmet);
            let flow = on_run(&plan, &run);
            *is_over |= flow.is_break();
            if run.failure.is_none() {
                on_success(added, run);
            }
            flow
        };
        fork::for_each(batch, *jobs, work, on_result)
            .map_err(|error| format!("could not start a run: {error}"))
    }
}

fn died() -> Run {
    let message = "check crash failed: the run was aborted, or did not end".to_owned();
    Run { failure: Some((Check::Crash.exit_status(), message)), ..Run::default() }
}

/// Describes a deviation of `plan` that `run` has not fired, or a mark that it should have reached.
fn unmet_goal(plan: &Plan, run: &Run, added: &[Fault]) -> Option<String> {
    let has_fired = |count: usize| run.fired as usize >= count;
    if !added.is_empty() {
        // An added deviation can divert the run from the points of the given ones.
        return (!has_fired(added.len())).then(|| "a deviation has missed its point".to_owned());
    }
    if !has_fired(plan.faults.iter().filter(|fault| fault.trigger.is_some()).count()) {
        return Some("the scenario does not reach the point of a given deviation".to_owned());
    }
    let mut marks = plan.scenario.iter().flat_map(|scenario| &scenario.reaches);
    let missed = marks.find(|mark| !run.marks.contains(*mark))?;
    Some(format!("the scenario does not reach the mark \"{missed}\""))
}

/// The choice of the runs that follow from earlier ones.
struct Search<'a> {
    plan: &'a Plan,
    bounds: &'a Bounds,
    coverage: &'a mut Coverage,
    /// The points that need each deviation only once, with the role of their instances.
    tried: BTreeSet<(String, Role, Deviation)>,
    /// The names of the points of the first run.
    usual: BTreeSet<String>,
}

/// The distinction between the occurrences of a point that are each worth a deviation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Any,
    Link {
        sender: u16,
        recipient: u16,
    },
    /// The relation of the point to the target of the first deviation.
    Recovery {
        is_from_target: bool,
        is_to_target: bool,
    },
}

impl Search<'_> {
    fn record(&mut self, run: &Run) {
        for point in &run.points {
            self.coverage.reach(&point.name);
        }
    }

    /// Returns the runs that add one preemption between two statements to `run`.
    fn switches(&self, earlier: &[Fault], run: &Run) -> Vec<Deviations> {
        let statements = later_points(earlier, run).filter(|(point, _)| point.name == STATEMENT);
        let switch = |(point, skip): (&Point, u32)| {
            let holds =
                point.idle_sessions.iter().map(|to| Deviation::Hold(*to).fault(point, skip));
            holds.map(|hold| [earlier, &[hold]].concat()).collect::<Vec<_>>()
        };
        statements.flat_map(switch).collect()
    }

    /// Returns the runs that add one deviation to `run`, which has the `earlier` ones.
    fn deviations(&mut self, earlier: &[Fault], run: &Run) -> Vec<Deviations> {
        let (mut batch, mut frames) = (Vec::new(), BTreeSet::new());
        for (point, skip) in later_points(earlier, run) {
            let (name, prefixes) = (&point.name, &self.bounds.prefixes);
            if name == STATEMENT
                || !earlier.is_empty() && self.usual.contains(name)
                || !prefixes.is_empty() && !prefixes.iter().any(|prefix| name.starts_with(prefix))
            {
                continue;
            }
            for deviation in Deviation::all_at(point, &self.plan.topology) {
                // The items of one frame share the fate of the first.
                if self.selects(earlier, point, deviation)
                    && frames.insert((point.frame, deviation))
                {
                    batch.push([earlier, &[deviation.fault(point, skip)]].concat());
                }
            }
        }
        batch
    }

    fn selects(&mut self, earlier: &[Fault], point: &Point, deviation: Deviation) -> bool {
        let is_new = self.coverage.meet(&point.name, deviation);
        let Point { sender, recipient, .. } = *point;
        let role = match (self.bounds.points, earlier.first()) {
            (Selection::New, _) => return is_new,
            (Selection::First, _) => Role::Any,
            (Selection::Every, Some(first)) => Role::Recovery {
                is_from_target: first.nodes.contains(&sender),
                is_to_target: first.nodes.contains(&recipient),
            },
            (Selection::Every, None) if is_periodic(&point.name) => {
                Role::Link { sender, recipient }
            }
            (Selection::Every, None) => return true,
        };
        self.tried.insert((point.name.clone(), role, deviation))
    }
}

/// Returns the points of `run` that follow the last of its `earlier` deviations, each with the
/// number of preceding points that have the same name.
fn later_points<'a>(earlier: &[Fault], run: &'a Run) -> impl Iterator<Item = (&'a Point, u32)> {
    let (mut counts, mut occurrences) = (BTreeMap::new(), Vec::new());
    for point in &run.points {
        let count: &mut u32 = counts.entry(&point.name).or_default();
        occurrences.push((point, *count));
        *count += 1;
    }
    let is_last = |(point, skip): &(&Point, u32)| {
        let trigger = earlier.last().and_then(|fault| fault.trigger.as_ref());
        trigger.is_some_and(|trigger| trigger.point == point.name && trigger.skip == *skip)
    };
    let last_frame = occurrences.iter().find(|at| is_last(at)).map(|(point, _)| point.frame);
    occurrences.retain(|(point, _)| Some(point.frame) > last_frame);
    occurrences.into_iter()
}
