//! Checks a session setting against a simple model across commits, rollbacks and savepoints.
//!
//! ```text
//!   SET a  BEGIN  SET LOCAL b  SHOW → b  SAVEPOINT  SET c  ROLLBACK TO  SHOW → b  COMMIT  SHOW → a
//! ```

use basalt_core::pgwire::client::Reply;
use basalt_core::runtime::Rng;
use serde::{Deserialize, Serialize};

use super::multi_statement::{
    AMBIGUOUS_SQLSTATES, MultiStatementOp, Statement, TRANSIENT_SQLSTATES,
};
use super::protocol::{Response, TightLimit};

/// The maximum number of steps in one operation, not counting its initial `RESET` and final
/// `ROLLBACK`.
pub const SETTING_STEPS_MAX: usize = 10;

/// One statement of a settings operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SettingStep {
    Begin,
    Commit,
    RollBack,
    Savepoint,
    RollBackTo,
    Release,
    /// Runs `SET` with the value at this index in [`VALUES`].
    Set(u8),
    SetLocal(u8),
    Show,
}

/// The test values, each with its `SET` and `SET LOCAL` statements.
const VALUES: [(&str, &str, &str); 3] = [
    ("a", "SET application_name = 'a'", "SET LOCAL application_name = 'a'"),
    ("b", "SET application_name = 'b'", "SET LOCAL application_name = 'b'"),
    ("c", "SET application_name = 'c'", "SET LOCAL application_name = 'c'"),
];

pub type SettingSteps = [Option<SettingStep>; SETTING_STEPS_MAX];

/// Generates a valid sequence of steps, with frequent `SHOW` steps to observe the value.
pub fn generate_settings(rng: &mut Rng) -> SettingSteps {
    let mut steps = [None; SETTING_STEPS_MAX];
    let mut model = Model::default();
    for step in &mut steps {
        let generated = match rng.below(12) {
            0 | 1 if model.block.is_none() => SettingStep::Begin,
            0 => SettingStep::Commit,
            1 => SettingStep::RollBack,
            2 if model.block.is_some() => SettingStep::Savepoint,
            3 if model.has_savepoint() => SettingStep::RollBackTo,
            4 if model.has_savepoint() => SettingStep::Release,
            2..6 => SettingStep::Set(rng.below(VALUES.len() as u64) as u8),
            6 | 7 if model.block.is_some() => {
                SettingStep::SetLocal(rng.below(VALUES.len() as u64) as u8)
            }
            _ => SettingStep::Show,
        };
        model.apply(generated);
        *step = Some(generated);
    }
    steps
}

/// The session value and the `SET LOCAL` override, as indexes into `VALUES`.
type SettingValues = (Option<u8>, Option<u8>);

#[derive(Clone, Debug, Default)]
struct Model {
    values: SettingValues,
    /// The values saved at `BEGIN` and at each savepoint, or `None` outside a transaction block.
    block: Option<(SettingValues, Vec<SettingValues>)>,
}

impl Model {
    fn has_savepoint(&self) -> bool {
        self.block.as_ref().is_some_and(|(_, savepoints)| !savepoints.is_empty())
    }

    fn apply(&mut self, step: SettingStep) {
        let savepoints = self.block.as_mut().map(|(_, savepoints)| savepoints);
        match (step, savepoints) {
            (SettingStep::Begin, _) => self.block = Some((self.values, Vec::new())),
            (SettingStep::Commit, _) => {
                self.block = None;
                self.values.1 = None;
            }
            (SettingStep::RollBack, _) => {
                if let Some((before, _)) = self.block.take() {
                    self.values = before;
                }
            }
            (SettingStep::Savepoint, Some(savepoints)) => savepoints.push(self.values),
            (SettingStep::RollBackTo, Some(savepoints)) => {
                self.values = savepoints.last().copied().unwrap_or(self.values);
            }
            (SettingStep::Release, Some(savepoints)) => drop(savepoints.pop()),
            (SettingStep::Set(value), _) => self.values = (Some(value), None),
            (SettingStep::SetLocal(value), _) => self.values.1 = Some(value),
            _ => {}
        }
    }

    fn effective_value(&self) -> &'static str {
        let value = self.values.1.or(self.values.0);
        value.map_or("", |value| VALUES[usize::from(value)].0)
    }
}

/// The state of a settings operation in progress on a connection.
#[derive(Debug)]
pub struct SettingsOp {
    steps: SettingSteps,
    /// The index of the current step, or `None` for the initial `RESET`.
    at: Option<usize>,
    model: Model,
    failure: Option<Response>,
}

impl SettingsOp {
    pub fn new(steps: SettingSteps) -> SettingsOp {
        SettingsOp { steps, at: None, model: Model::default(), failure: None }
    }

    fn step(&self) -> Option<SettingStep> {
        self.at.and_then(|at| self.steps.get(at).copied().flatten())
    }
}

impl MultiStatementOp for SettingsOp {
    fn statement(&mut self) -> Statement {
        let sql = match (self.at, self.step()) {
            (None, _) => "RESET application_name",
            (_, None | Some(SettingStep::RollBack)) => "ROLLBACK",
            (_, Some(SettingStep::Begin)) => "BEGIN",
            (_, Some(SettingStep::Commit)) => "COMMIT",
            (_, Some(SettingStep::Savepoint)) => "SAVEPOINT here",
            (_, Some(SettingStep::RollBackTo)) => "ROLLBACK TO SAVEPOINT here",
            (_, Some(SettingStep::Release)) => "RELEASE SAVEPOINT here",
            (_, Some(SettingStep::Set(value))) => VALUES[usize::from(value)].1,
            (_, Some(SettingStep::SetLocal(value))) => VALUES[usize::from(value)].2,
            (_, Some(SettingStep::Show)) => "SHOW application_name",
        };
        Statement::plain(sql)
    }

    fn on_reply(
        &mut self,
        reply: &Reply,
        _: Option<TightLimit>,
    ) -> Result<Option<Response>, String> {
        let is_last = self.at.is_some() && self.step().is_none();
        if let Some(error) = &reply.error {
            let (code, message) = (error.code().to_owned(), error.message().to_owned());
            if !TRANSIENT_SQLSTATES.contains(&code.as_str())
                && !AMBIGUOUS_SQLSTATES.contains(&code.as_str())
            {
                return Err(format!("{:?} of {:?} failed: {error}", self.at, self.steps));
            }
            self.failure = Some(Response::Failed { code, message, retry: false });
            // Skip to the final `ROLLBACK`.
            self.at = Some(SETTING_STEPS_MAX);
            return Ok(if is_last { self.failure.take() } else { None });
        }
        if is_last {
            return Ok(Some(self.failure.take().unwrap_or(Response::Rows(Vec::new()))));
        }
        if let Some(step) = self.step() {
            self.model.apply(step);
            let expected = self.model.effective_value();
            if step == SettingStep::Show && reply.single_value() != Some(expected) {
                let shown = reply.single_value();
                let position = self.at;
                return Err(format!(
                    "step {position:?} of {:?} shows {shown:?}, not {expected:?}",
                    self.steps
                ));
            }
        }
        self.at = Some(self.at.map_or(0, |at| at + 1));
        Ok(None)
    }

    /// Returns `true`, because this operation writes no rows.
    fn aborts_on_disconnect(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_lasts_as_long_as_its_scope() {
        use SettingStep::*;
        let shown = |steps: &[SettingStep]| {
            let mut model = Model::default();
            steps.iter().for_each(|step| model.apply(*step));
            model.effective_value()
        };
        assert_eq!(shown(&[Set(0), Begin, SetLocal(1)]), "b");
        assert_eq!(shown(&[Set(0), Begin, SetLocal(1), Commit]), "a");
        assert_eq!(shown(&[Set(0), Begin, Set(1), Commit]), "b");
        assert_eq!(shown(&[Set(0), Begin, Set(1), RollBack]), "a");
        assert_eq!(shown(&[Begin, SetLocal(1), Savepoint, Set(2), RollBackTo]), "b");
        assert_eq!(shown(&[Begin, Set(0), Savepoint, Set(2), Release, Commit]), "c");
    }

    #[test]
    fn generated_steps_include_blocks_and_savepoints() {
        let mut rng = Rng::from_u64(1);
        let generated: Vec<SettingStep> =
            (0..200).flat_map(|_| generate_settings(&mut rng)).flatten().collect();
        for step in [SettingStep::RollBackTo, SettingStep::Release, SettingStep::SetLocal(1)] {
            assert!(generated.contains(&step), "{step:?}");
        }
    }
}
