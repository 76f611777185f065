//! Compresses the debug sections of the Linux release binary. This more than halves its line
//! tables, and backtraces still show line numbers. Also tells the program whether it is optimized.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is = |name: &str, value: &str| std::env::var(name).is_ok_and(|found| found == value);
    // `debug_assertions` cannot tell, because the development profile disables them too.
    println!("cargo::rustc-env=BASALT_IS_OPTIMIZED={}", is("PROFILE", "release"));
    if is("PROFILE", "release") && is("CARGO_CFG_TARGET_OS", "linux") {
        println!("cargo::rustc-link-arg-bins=-Wl,--compress-debug-sections=zlib");
    }
}
