//! The handle through which the tasks of this crate reach their instance.

use std::cell::Ref;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_catalog::plugins::{PluginDef, Plugins};
use basalt_routine::{RoutineEngine, wait};

use crate::engine::PluginEngine;
use crate::state::PluginState;

/// The delay before a request is repeated.
const REQUEST_RETRY_DELAY: Duration = Duration::from_millis(20);

/// A handle to an instance's plugin state and engine.
#[derive(Clone)]
pub struct PluginManager {
    pub(crate) engine: Rc<dyn PluginEngine>,
    pub(crate) state: Rc<PluginState>,
}

impl PluginManager {
    pub fn new(engine: Rc<dyn PluginEngine>, state: Rc<PluginState>) -> PluginManager {
        PluginManager { engine, state }
    }

    pub(crate) fn routine_engine(&self) -> &dyn RoutineEngine {
        &*self.engine
    }

    /// Returns the committed definitions of all plugins, or `None` if there is no catalog yet. The
    /// result is a borrow like that of [`RoutineEngine::ring`].
    pub(crate) fn defs(&self) -> Option<Ref<'_, Plugins>> {
        Some(Ref::map(self.engine.ring().ok()?, |ring| &ring.catalog.plugins))
    }

    /// Returns the committed definition of `plugin`.
    pub(crate) fn def(&self, plugin: &str) -> Option<Arc<PluginDef>> {
        self.defs()?.get(plugin).cloned()
    }

    pub(crate) async fn pause_for(&self, time: Duration) {
        wait::pause_for(self.routine_engine(), time).await;
    }

    /// Sleeps for [`REQUEST_RETRY_DELAY`].
    pub(crate) async fn pause(&self) {
        self.pause_for(REQUEST_RETRY_DELAY).await;
    }
}
