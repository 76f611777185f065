//! The session whose budget pays for a request on another instance.

use basalt_base::{UserId, wire_struct};
use basalt_session::SessionContext;

/// The session to which another instance charges the memory of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChargedSession {
    pub pid: u32,
    pub user: UserId,
    /// The name of the role whose limit applies.
    pub session_user: String,
}

wire_struct!(ChargedSession { pid, user, session_user });

impl ChargedSession {
    pub fn of(SessionContext { user, values, .. }: &SessionContext) -> ChargedSession {
        let session_user = values.session_user.to_string();
        ChargedSession { pid: values.backend_pid.cast_unsigned(), user: *user, session_user }
    }
}
