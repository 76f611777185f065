//! Replacements for the C library's clock and randomness, which the executable exports to the
//! plugin libraries that it loads. See [`ambient`].
//!
//! A plugin has its own copy of the standard library, which seeds every `HashMap` with `getrandom`
//! and reads the time with `clock_gettime`. A plugin or any of its dependencies may use either, and
//! its failures could then not be replayed. The dynamic linker is the only place to intercept those
//! calls, which takes `unsafe` functions with the C signatures. They are in the executable alone,
//! so the server and the users of the simulator's library never contain them.

#![allow(unsafe_code, reason = "functions of libc are replaced")]

use basalt_sim::plugin::ambient;
use libc::{c_int, c_uint, c_void, clockid_t, timespec};

/// # Safety
/// `time` must be writable, as for the C function.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let Some(inputs) = ambient::current() else {
        // SAFETY: The system call has the contract of the function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    };
    let is_wall = matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE);
    let ns = if is_wall { inputs.wall_ns } else { inputs.monotonic_ns } as i64;
    // SAFETY: The caller provides the pointer.
    unsafe { time.write(timespec { tv_sec: ns / 1_000_000_000, tv_nsec: ns % 1_000_000_000 }) };
    0
}

/// # Safety
/// `buffer` must have `len` writable bytes, as for the C function.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: c_uint) -> isize {
    if ambient::current().is_none() {
        // SAFETY: The system call has the contract of the function.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) } as isize;
    }
    for offset in 0..len {
        // SAFETY: The offset is within the caller's buffer.
        unsafe {
            buffer.cast::<u8>().add(offset).write(ambient::random_byte().unwrap_or_default())
        };
    }
    len as isize
}
