//! The registration of routes with the instance.

use std::cell::RefCell;

use basalt_plugin::Error;
use basalt_plugin::http::{RouteHandle, Router};

use crate::message::{Context, Request};
use crate::route::Route;

/// A route with any error type. The name is that of the `shors` crate; no Lua is involved.
pub trait LuaHttpHandler {
    /// Adds the route to `router`.
    fn add_to(self: Box<Self>, router: &Router) -> Result<RouteHandle, Error>;
}

impl<E: std::fmt::Display + 'static> LuaHttpHandler for Route<E> {
    fn add_to(self: Box<Self>, router: &Router) -> Result<RouteHandle, Error> {
        let Route { method, path, handler } = *self;
        router.route(method, &path.clone(), move |request| {
            let mut context = Context::new();
            context.endpoint_path.clone_from(&path);
            match handler(&mut context, Request::received(request.clone())) {
                Ok(response) => Ok(response.into_sent()),
                // The server logs the message and responds with the status 500.
                Err(error) => Err(Error::with_sqlstate("38000", error.to_string()).into()),
            }
        })
    }
}

/// A set of routes on the instance's HTTP port. Each lasts until the service that has registered it
/// stops.
#[derive(Default)]
pub struct Server {
    routes: RefCell<Vec<RouteHandle>>,
}

impl Server {
    /// Creates an empty set.
    pub fn new() -> Server {
        Server::default()
    }

    /// Adds `route` to the service whose code is running.
    ///
    /// # Panics
    /// Panics if the server or another plugin has the route's path.
    pub fn register(&self, route: Box<dyn LuaHttpHandler>) {
        match Router::current().and_then(|router| route.add_to(&router)) {
            Ok(handle) => self.routes.borrow_mut().push(handle),
            Err(error) => panic!("cannot register an HTTP route: {error}"),
        }
    }

    /// Removes the routes that the running service has added.
    pub fn unregister_all(&self) {
        self.routes.take().into_iter().for_each(RouteHandle::remove);
    }
}
