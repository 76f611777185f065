//! The SDK for plugins of the Basalt database.
//!
//! A plugin is a `cdylib` that every instance loads into its own process. It consists of
//! [services](Service), which register procedures, routes and jobs when they start:
//!
//! ```no_run
//! use basalt_plugin::prelude::*;
//!
//! #[derive(Row)]
//! struct Account {
//!     id: i64,
//!     balance: i64,
//! }
//!
//! struct Bank;
//!
//! impl Service for Bank {
//!     type Config = ();
//!
//!     fn on_start(&mut self, context: &PicoContext, _: ()) -> CallbackResult<()> {
//!         let accounts = context.table::<i64, Account>("account")?;
//!         // A migration declares deposit(id bigint, amount bigint, OUT balance bigint).
//!         context.procedure("deposit", move |t, (id, amount): (i64, i64)| {
//!             let mut account = accounts.get(t, id)?.ok_or("no such account")?;
//!             account.balance += amount;
//!             accounts.update(t, &account)?;
//!             Ok(account.balance)
//!         })?;
//!         Ok(())
//!     }
//! }
//!
//! #[service_registrar]
//! fn register(registry: &mut ServiceRegistry) {
//!     registry.add("bank", env!("CARGO_PKG_VERSION"), || Bank);
//! }
//! ```
//!
//! # Execution model
//!
//! All of a plugin's code on one instance runs on that instance's thread. Each callback, request
//! and job has a *fiber*, which pauses only inside this crate's functions, for example while a row
//! is fetched from another instance. Code therefore looks blocking, and shares state through `Rc`
//! and `RefCell`.
//!
//! - Anything that blocks the thread stops the whole instance. Use [`fiber`] and [`time`] instead
//!   of the standard library's locks, sleeps and clocks, and [`worker`] for blocking calls.
//! - Other fibers run during any call of the database, so do not hold a `RefCell` borrow across
//!   one.
//! - A panic fails its caller with SQLSTATE 38000. A canceled call unwinds in the same way.
//! - There is no sandbox: `unsafe` code, a stack overflow or an abort ends the server process.
//!
//! # Picodata
//!
//! The modules [`plugin`], [`system`], [`transport`], [`sql`], [`background`], [`internal`],
//! [`authentication`] and [`error_code`] have the paths and signatures of `picodata-plugin`.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod background;
mod context;
mod decimal;
mod deserialize;
mod error;
pub mod fiber;
pub mod http;
pub mod internal;
mod listener;
pub mod log;
mod rpc;
#[doc(hidden)]
pub mod runtime;
mod serde_uuid;
mod service;
pub mod sql;
mod table;
pub mod time;
mod value;
pub mod worker;

#[doc(hidden)]
pub use basalt_plugin_abi as abi;
pub use basalt_plugin_abi::protocol::{Value, ValueKind};
/// Implements [`Row`](trait@Row) for a struct whose fields have the names of columns and implement
/// [`Column`].
pub use basalt_plugin_macros::Row;
/// Marks a `fn(&mut MigrationValidator)` that installs checks of the migration parameters.
pub use basalt_plugin_macros::migration_validator;
/// Marks the `fn(&mut ServiceRegistry)` that lists a plugin's services. A plugin has exactly one.
pub use basalt_plugin_macros::service_registrar;
pub use context::PicoContext;
pub use decimal::Decimal;
pub use error::{CallbackResult, Error, ErrorBox, error_code};
pub use service::{MigrationValidator, Service, ServiceId, ServiceRegistry};
pub use sql::Transaction;
pub use table::{Access, Row, Table};
pub use time::Timestamp;
pub use value::{Column, Columns};

/// The names that most plugins need.
pub mod prelude {
    pub use crate::plugin::prelude::*;
    pub use crate::{Error, Row, Table, Timestamp, Transaction, sql};
}

/// Services, under Picodata's paths.
pub mod plugin {
    /// The types of services.
    pub mod interface {
        pub use crate::{
            CallbackResult, ErrorBox, MigrationValidator, PicoContext, Service, ServiceId,
            ServiceRegistry,
        };
    }

    /// The names that Picodata's prelude has.
    pub mod prelude {
        pub use crate::system::tarantool;
        pub use crate::{
            CallbackResult, MigrationValidator, PicoContext, Service, ServiceRegistry,
            migration_validator, service_registrar,
        };
    }
}

/// Requests between services, and connections from clients.
pub mod transport {
    /// A service's own TCP port. See [`PicoListener`](listener::PicoListener).
    pub mod listener {
        pub use crate::listener::{PicoListener, PicoListenerError};
    }

    /// The connections to a service's own TCP port.
    pub mod stream {
        pub use crate::listener::{PicoStream, PicoStreamError};
    }

    /// Remote procedure calls. See [`RouteBuilder`](rpc::RouteBuilder) and
    /// [`RequestBuilder`](rpc::RequestBuilder).
    pub mod rpc {
        pub use crate::rpc::{Request, RequestBuilder, RequestTarget, Response, RouteBuilder};
    }

    /// The description of a request that a handler receives.
    pub mod context {
        pub use crate::rpc::Context;
    }
}

/// Checks of passwords.
pub mod authentication {
    use basalt_plugin_abi::protocol::{HostCall, Reply};

    use crate::Error;

    /// Checks that the role `username` may log in with `password`. This costs milliseconds of CPU
    /// time, so a busy route should issue tokens of its own.
    ///
    /// # Errors
    /// `28P01` if it may not.
    pub fn authenticate(username: &str, password: impl AsRef<[u8]>) -> Result<(), Error> {
        let denied = || Error::with_sqlstate("28P01", "password authentication failed");
        let password = str::from_utf8(password.as_ref()).map_err(|_| denied())?.to_owned();
        match crate::runtime::call(&HostCall::Authenticate { user: username.to_owned(), password })?
        {
            Reply::Flag(true) => Ok(()),
            _ => Err(denied()),
        }
    }
}

/// The parts of the `tarantool` crate that Picodata's plugins commonly use, under its paths.
pub mod system {
    /// Clocks, errors, fibers, logging and value types. There are no spaces, tuples or Lua.
    pub mod tarantool {
        pub use crate::{fiber, log, say_debug, say_error, say_info, say_verbose, say_warn, time};

        /// Errors.
        pub mod error {
            pub use crate::error::TarantoolErrorCode;

            /// The error of this SDK.
            pub type BoxError = crate::Error;
            /// The error of this SDK.
            pub type Error = crate::Error;
        }

        /// Clocks as plain numbers.
        pub mod clock {
            pub use crate::time::{INFINITY, monotonic, monotonic64, time, time64};
        }

        /// The `uuid` type.
        pub mod uuid {
            pub use crate::serde_uuid::Uuid;
        }

        /// The `numeric` type.
        pub mod decimal {
            pub use crate::Decimal;
        }

        /// The `timestamptz` type.
        pub mod datetime {
            pub use crate::Timestamp as Datetime;
        }
    }
}
