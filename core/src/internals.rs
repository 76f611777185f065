//! The private modules that the tests in `core/tests` use, behind the feature `testing`.
//!
//! Those tests are a separate target, because unit tests would compile the whole crate once more.

use crate::Instance;
pub use crate::message::advisory::AdvisoryRequest;
pub use crate::message::verify::VerifyRequest;
pub use crate::security::logins::salt_secret;
use crate::state::InstanceHandle;

impl Instance {
    /// Returns the state that the instance's tasks share.
    pub fn state(&self) -> &InstanceHandle {
        &self.state
    }
}

macro_rules! expose {
    ($($module:ident)*) => {
        $(pub mod $module {
            pub use crate::$module::*;
        })*
    };
}

expose! {
    cold disk_space dispatch engine identity membership phase readiness rebalance replicas
    replication rpc state transport txn verify wait
}
