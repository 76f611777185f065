//! The plugin's side of the boundary.
//!
//! Many invocations of a plugin can be in progress on one thread, each on its own fiber. They
//! switch only inside host calls, so a thread-local variable can hold the running invocation's
//! host table, provided that every host call restores it.

#![allow(unsafe_code, reason = "this is a C interface")]

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::OnceLock;

use crate::protocol::{Callback, Failure, HostCall, Output, Reply, encode_into, sqlstate};
use crate::tables::{HostTable, MAJOR_VERSION, MINOR_VERSION, Message, PluginTable, Receiver};

/// The function that executes a plugin's callbacks.
pub type Handler = fn(Callback) -> Result<Output, Failure>;

static HANDLER: OnceLock<Handler> = OnceLock::new();

static TABLE: PluginTable = PluginTable {
    size: size_of::<PluginTable>() as u32,
    major_version: MAJOR_VERSION,
    minor_version: MINOR_VERSION,
    unwinds: cfg!(panic = "unwind") as u32,
    invoke,
};

thread_local! {
    /// The host table of the invocation whose code is running, or null if there is none.
    static HOST: Cell<*const HostTable> = const { Cell::new(std::ptr::null()) };
    /// A buffer for encoding messages. It is taken while it is in use.
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    /// The source location of the latest panic.
    static PANIC_LOCATION: Cell<Option<String>> = const { Cell::new(None) };
}

/// The payload with which a canceled invocation unwinds.
struct Cancelled;

/// Returns the table of a plugin whose callbacks `handler` executes. Also replaces the panic hook
/// of the plugin's standard library, because the server reports the panics of invocations.
pub fn table(handler: Handler) -> &'static PluginTable {
    HANDLER.get_or_init(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            // The server never learns of a panic on a thread that the plugin has started.
            if HOST.get().is_null() {
                return print(panic);
            }
            let location = panic.location().map(ToString::to_string);
            let _ = PANIC_LOCATION.try_with(|slot| slot.set(location));
        }));
        handler
    });
    &TABLE
}

unsafe extern "C" fn invoke(host: *const HostTable, callback: Message, receiver: Receiver) {
    let outer = HOST.replace(host);
    let run = || {
        // SAFETY: The host keeps the message alive until this function returns.
        match (HANDLER.get(), unsafe { callback.decode() }) {
            (Some(handler), Some(callback)) => handler(callback),
            _ => Err(Failure::new(sqlstate::UNSUPPORTED, "the plugin does not know this callback")),
        }
    };
    let result = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| Err(describe(&*panic)));
    HOST.set(outer);
    let mut buffer = BUFFER.take();
    encode_into(&result, &mut buffer);
    // SAFETY: The receiver was passed to this call.
    unsafe { receiver.send(&buffer) };
    BUFFER.set(buffer);
}

fn describe(panic: &(dyn Any + Send)) -> Failure {
    if panic.is::<Cancelled>() {
        return Failure::new(sqlstate::CANCELED, "the plugin's call was canceled");
    }
    let owned = panic.downcast_ref::<String>().map(String::as_str);
    let text = owned.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
    let detail = PANIC_LOCATION.take().map(|location| format!("The panic occurred at {location}."));
    Failure { detail, is_panic: true, ..Failure::new(sqlstate::EXTERNAL, text) }
}

/// Executes `request` in the server. Other invocations of the plugin may run in the meantime.
///
/// If the running invocation has been canceled, unwinds it instead of returning.
///
/// # Errors
/// Returns the server's error. Also fails outside of an invocation, for example on another thread,
/// and if a destructor makes a call that could wait while its invocation is unwinding.
pub fn call(request: &HostCall) -> Result<Reply, Failure> {
    let is_unwinding = std::thread::panicking();
    if HOST.get().is_null() || is_unwinding && request.may_wait() {
        let message =
            "the database can be used only from the plugin's callbacks, handlers and jobs";
        return Err(Failure::new(sqlstate::NOT_AVAILABLE, message));
    }
    let mut buffer = BUFFER.take();
    encode_into(request, &mut buffer);
    let host = HOST.replace(std::ptr::null());
    let reply = Receiver::collect(|receiver| {
        // SAFETY: `invoke` installed the table and is still on this stack, because every host call
        // removes the pointer before another invocation can run and restores it afterward.
        unsafe { ((*host).call)((*host).context, Message::new(&buffer), receiver) }
    });
    HOST.set(host);
    BUFFER.set(buffer);
    match reply {
        Some(Reply::Failed(failure)) => Err(failure),
        Some(Reply::Cancelled) | None if is_unwinding => Err(describe(&Cancelled)),
        Some(Reply::Cancelled) | None => resume_unwind(Box::new(Cancelled)),
        Some(reply) => Ok(reply),
    }
}
