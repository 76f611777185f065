//! Routes, handlers and middleware.

use std::ops::Deref;
use std::rc::Rc;

use crate::message::{Context, Request, Response};

type HandlerFn<E> = dyn Fn(&mut Context, Request) -> Result<Response, E>;
type MiddlewareFn<E> = dyn Fn(Handler<E>) -> Handler<E>;

/// A function that serves requests.
pub struct Handler<E>(pub Box<HandlerFn<E>>);

/// A function that wraps a handler in another.
pub struct Middleware<E>(pub Box<MiddlewareFn<E>>);

/// A route that is being defined.
pub struct Builder<E> {
    method: &'static str,
    path: String,
    middleware: Vec<Rc<Middleware<E>>>,
}

/// A path prefix and middleware that several routes share.
pub struct Group<E>(Builder<E>);

/// A route that can be registered.
pub struct Route<E> {
    pub(crate) method: &'static str,
    pub(crate) path: String,
    pub(crate) handler: Handler<E>,
}

impl<R: Into<Response>, E, F: Fn(&mut Context, Request) -> Result<R, E> + 'static> From<F>
    for Handler<E>
{
    fn from(function: F) -> Handler<E> {
        Handler(Box::new(move |context, request| function(context, request).map(R::into)))
    }
}

impl<E> Deref for Handler<E> {
    type Target = HandlerFn<E>;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl<E, F: Fn(Handler<E>) -> Handler<E> + 'static> From<F> for Middleware<E> {
    fn from(function: F) -> Middleware<E> {
        Middleware(Box::new(function))
    }
}

impl<E> Deref for Middleware<E> {
    type Target = MiddlewareFn<E>;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl<E> Default for Builder<E> {
    fn default() -> Builder<E> {
        Builder { method: "ANY", path: String::new(), middleware: Vec::new() }
    }
}

impl<E> Builder<E> {
    /// Starts a route for any method.
    pub fn new() -> Builder<E> {
        Builder::default()
    }

    /// Restricts the route to `method`.
    #[must_use]
    pub fn with_method(self, method: &'static str) -> Builder<E> {
        Builder { method, ..self }
    }

    /// Appends `path` to the route's path. A segment `:name` matches any segment, and a final
    /// `*name` the rest.
    #[must_use]
    pub fn with_path(self, path: &'static str) -> Builder<E> {
        Builder { path: self.path + path, ..self }
    }

    /// Adds `middleware`, which sees a request after the middleware that was added before it.
    #[must_use]
    pub fn with_middleware(mut self, middleware: impl Into<Middleware<E>>) -> Builder<E> {
        self.middleware.push(Rc::new(middleware.into()));
        self
    }

    /// Makes the definition so far the start of several routes.
    pub fn group(self) -> Group<E> {
        Group(self)
    }

    /// Completes the route with its `handler`.
    pub fn build(self, handler: impl Into<Handler<E>>) -> Route<E> {
        let handler = self.middleware.iter().rfold(handler.into(), |inner, wrap| (wrap.0)(inner));
        Route { method: self.method, path: self.path, handler }
    }
}

impl<E> Group<E> {
    /// Starts a route of the group.
    pub fn builder(&self) -> Builder<E> {
        Builder {
            method: self.0.method,
            path: self.0.path.clone(),
            middleware: self.0.middleware.clone(),
        }
    }
}
