//! Passes the optimization level to the program, which warns about an unoptimized build.

fn main() {
    let level = std::env::var("OPT_LEVEL").expect("Cargo sets OPT_LEVEL for build scripts");
    println!("cargo::rustc-env=CHINWAG_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
}
