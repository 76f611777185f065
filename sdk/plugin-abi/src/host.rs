//! The server's side of the boundary.

#![allow(unsafe_code, reason = "this is a C interface")]

use std::any::Any;
use std::ffi::c_void;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::protocol::{Callback, Failure, HostCall, Output, Reply, encode, encode_into, sqlstate};
use crate::tables::{HostTable, MAJOR_VERSION, MINOR_VERSION, Message, PluginTable, Receiver};

/// The entry point of a loaded plugin whose interface has been checked.
#[derive(Clone, Copy)]
pub struct Entry(&'static PluginTable);

/// The server's state during one invocation.
struct Invocation<'a> {
    host: &'a mut dyn FnMut(HostCall) -> Reply,
    buffer: Vec<u8>,
    /// The payload with which `host` unwound, because it panicked or its fiber was dropped.
    unwinding: Option<Box<dyn Any + Send>>,
}

impl Entry {
    /// Checks the table that a plugin's entry function has returned.
    ///
    /// # Errors
    /// Returns the reason why this server cannot run the plugin.
    ///
    /// # Safety
    /// `table` must be the result of a plugin's entry function, and its library must stay loaded.
    pub unsafe fn new(table: *const PluginTable) -> Result<Entry, String> {
        // SAFETY: These fields exist in every version of the table. The rest is not touched.
        let (size, major, minor) =
            unsafe { ((*table).size, (*table).major_version, (*table).minor_version) };
        let is_newer = minor.saturating_sub(MINOR_VERSION) > 0;
        if major != MAJOR_VERSION || is_newer || (size as usize) < size_of::<PluginTable>() {
            return Err(format!(
                "it was built for plugin ABI {major}.{minor}, but the server has ABI \
                 {MAJOR_VERSION}.{MINOR_VERSION}"
            ));
        }
        // SAFETY: The table has this version's layout, and is a static of the loaded library.
        let table = unsafe { &*table };
        match table.unwinds {
            0 => Err("it was built with panic = \"abort\"".to_owned()),
            _ => Ok(Entry(table)),
        }
    }

    /// Runs `callback` in the plugin, which calls `host` for each of its requests. `host` may
    /// suspend the current fiber.
    ///
    /// If `host` unwinds, the plugin is told to unwind its own frames first, and the unwinding
    /// then continues from this function.
    ///
    /// # Errors
    /// Returns the plugin's error or panic.
    pub fn invoke(
        self,
        callback: &Callback,
        host: &mut dyn FnMut(HostCall) -> Reply,
    ) -> Result<Output, Failure> {
        let mut invocation = Invocation { host, buffer: Vec::with_capacity(256), unwinding: None };
        let context = (&raw mut invocation).cast();
        let table = HostTable { size: size_of::<HostTable>() as u32, context, call };
        let message = encode(callback);
        let result = Receiver::collect(|receiver| {
            // SAFETY: `new` checked the table. The host table, its context and the message outlive
            // the call, and the plugin catches its own panics.
            unsafe { (self.0.invoke)(&raw const table, Message::new(&message), receiver) }
        });
        if let Some(payload) = invocation.unwinding {
            resume_unwind(payload);
        }
        result.unwrap_or_else(|| Err(Failure::new(sqlstate::EXTERNAL, "malformed plugin response")))
    }
}

unsafe extern "C" fn call(context: *mut c_void, request: Message, receiver: Receiver) {
    // SAFETY: The context is the `Invocation` of a running `Entry::invoke`, which does not touch it
    // until the plugin returns. The plugin makes one call at a time per invocation.
    let invocation = unsafe { &mut *context.cast::<Invocation<'_>>() };
    if invocation.unwinding.is_some() {
        return;
    }
    // SAFETY: The plugin keeps the message alive until this function returns.
    let run = || match unsafe { request.decode() } {
        Some(request) => (invocation.host)(request),
        None => Reply::Failed(Failure::new(sqlstate::UNSUPPORTED, "unknown host call")),
    };
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(reply) => {
            encode_into(&reply, &mut invocation.buffer);
            // SAFETY: The receiver was passed to this call.
            unsafe { receiver.send(&invocation.buffer) };
        }
        Err(payload) => invocation.unwinding = Some(payload),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::guest;

    static WAS_UNWOUND: AtomicBool = AtomicBool::new(false);

    struct Guard;

    impl Drop for Guard {
        fn drop(&mut self) {
            let refused = guest::call(&HostCall::Yield).is_err();
            WAS_UNWOUND.store(std::thread::panicking() && refused, Ordering::SeqCst);
        }
    }

    fn handle(callback: Callback) -> Result<Output, Failure> {
        match callback {
            Callback::Describe => {
                guest::call(&HostCall::Now).map(|reply| Output::Text(format!("{reply:?}")))
            }
            Callback::HealthCheck { .. } => panic!("out of order"),
            _ => {
                let _guard = Guard;
                guest::call(&HostCall::Yield).map(|_| Output::None)
            }
        }
    }

    fn check(table: PluginTable) -> Result<Entry, String> {
        // SAFETY: The table is leaked, and its function is the guest's.
        unsafe { Entry::new(Box::leak(Box::new(table))) }
    }

    #[test]
    fn results_panics_and_unwinding_cross_the_boundary_as_values() {
        let entry = check(PluginTable { ..*guest::table(handle) }).unwrap();
        let done = entry.invoke(&Callback::Describe, &mut |_| Reply::Flag(true));
        assert_eq!(done, Ok(Output::Text("Flag(true)".into())));
        assert!(guest::call(&HostCall::Now).is_err(), "the host table outlived its invocation");

        let panic = entry.invoke(&Callback::HealthCheck { service: 1 }, &mut |_| Reply::Done);
        let panic = panic.unwrap_err();
        assert_eq!(
            (&*panic.code, &*panic.message, panic.is_panic),
            ("38000", "out of order", true)
        );

        let stop = Callback::Stop { service: 1 };
        let canceled = entry.invoke(&stop, &mut |_| Reply::Cancelled).unwrap_err();
        assert_eq!((&*canceled.code, WAS_UNWOUND.swap(false, Ordering::SeqCst)), ("57014", true));

        let unwound = catch_unwind(|| entry.invoke(&stop, &mut |_| resume_unwind(Box::new(7_u8))));
        assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&7_u8));
        assert!(WAS_UNWOUND.load(Ordering::SeqCst));
    }

    #[test]
    fn incompatible_plugins_are_refused() {
        let valid = guest::table(handle);
        let reason = |table| check(table).err().unwrap();
        assert!(reason(PluginTable { major_version: 2, ..*valid }).contains("ABI 2.0"));
        assert!(reason(PluginTable { minor_version: 99, ..*valid }).contains("ABI 1.99"));
        assert!(reason(PluginTable { unwinds: 0, ..*valid }).contains("abort"));
    }
}
