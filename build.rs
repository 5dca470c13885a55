//! Builds the interpreter of scripts: Lua 5.1, whose source `lua-src` brings.
//!
//! Some functions of C are replaced in it, because their results differ between C libraries, or
//! because one call of them may take long and has to count: `src/core/state/scripts/lua/libc.rs`.

use std::env;
use std::path::Path;

const REPLACED: &str = "src/core/state/scripts/lua/replaced.h";

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed={REPLACED}");
    let header = Path::new(env!("CARGO_MANIFEST_DIR")).join(REPLACED);
    let name = format!("CFLAGS_{}", env::var("TARGET").expect("cargo sets it"));
    let flags = env::var(&name).or_else(|_| env::var("CFLAGS")).unwrap_or_default();
    // SAFETY: nothing else runs here. `lua-src` takes flags from nowhere else.
    #[allow(clippy::disallowed_methods)]
    unsafe {
        env::set_var(name, format!("{flags} -fwrapv -include {}", header.display()));
    }
    lua_src::Build::new().build(lua_src::Lua51).print_cargo_metadata();
}
