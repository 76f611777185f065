//! HTTP routes with middleware for Basalt plugins, under the names of the `shors` crate.
//!
//! ```no_run
//! use basalt_shors::transport::Context;
//! use basalt_shors::transport::http::route::Builder;
//! use basalt_shors::transport::http::server::Server;
//! use basalt_shors::transport::http::Request;
//!
//! let route = Builder::new().with_method("GET").with_path("/sum/:a").build(
//!     |_: &mut Context, request: Request| -> Result<i64, std::num::ParseIntError> {
//!         Ok(request.stash["a"].parse::<i64>()? + 1)
//!     },
//! );
//! Server::new().register(Box::new(route));
//! ```

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod message;
mod route;
mod server;

/// The transports. Only HTTP is provided.
pub mod transport {
    pub use crate::message::Context;

    /// Requests and responses.
    pub mod http {
        pub use crate::message::{Peer, Request, Response};

        /// The definition of routes.
        pub mod route {
            pub use crate::route::{Builder, Group, Handler, Middleware, Route};
        }

        /// The registration of routes.
        pub mod server {
            pub use crate::server::{LuaHttpHandler, Server};
        }
    }
}
