//! Builds the script interpreter: Lua 5.1.5 from the `lua-src` crate, with the patches in
//! `patches.rs`, the macros in `replaced.h` and the functions in `runtime.c`.

#[path = "lua/patches.rs"]
mod patches;

use std::path::{Path, PathBuf};
use std::{env, fs};

/// The directory of kvorum's own C files.
const OWN: &str = "lua";

/// Libraries that reach outside the interpreter. They are not compiled at all.
const LEFT_OUT: [&str; 5] = ["ldblib.c", "linit.c", "liolib.c", "loadlib.c", "loslib.c"];

/// Flags that make every compiler and processor compute the same results.
const FLAGS: [&str; 7] = [
    // From C23 on, glibc's `strtoul` accepts the prefix `0b`.
    "-std=gnu11",
    // Lua detects overflow by letting signed integers wrap around.
    "-fwrapv",
    "-fno-strict-overflow",
    "-fno-strict-aliasing",
    // A fused multiply-add rounds once instead of twice, which changes the result of `%`.
    "-ffp-contract=off",
    "-fsigned-char",
    "-DLUA_USE_POSIX",
];

/// Flags of the feature `sanitize`.
const SANITIZE: [&str; 4] = [
    "-fsanitize=address,undefined,float-cast-overflow",
    "-fno-sanitize-recover=all",
    "-fno-omit-frame-pointer",
    "-Dlua_assert=assert",
];

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    let source = out.join("source");
    copy_source(&find_source(&out.join("probe")), &source);
    for patch in patches::PATCHES {
        let file = source.join(patch.file);
        let text = fs::read_to_string(&file).expect("a patch names a file of Lua");
        assert!(text.contains(patch.old), "the patch \"{}\" does not apply", patch.name);
        fs::write(&file, text.replace(patch.old, patch.new)).expect("OUT_DIR is writable");
    }

    let mut build = cc::Build::new();
    build.warnings(false).flags(FLAGS).flag("-include").flag(source.join("replaced.h"));
    if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        build.define("LUA_USE_APICHECK", None);
    }
    let sanitizes = env::var_os("CARGO_FEATURE_SANITIZE").is_some();
    if sanitizes {
        build.flags(SANITIZE).debug(true);
    }
    let is_c = |file: &PathBuf| file.extension().is_some_and(|extension| extension == "c");
    build.files(files_in(&source).into_iter().filter(is_c)).compile("lua");
    if sanitizes {
        println!("cargo:rustc-link-lib=asan\ncargo:rustc-link-lib=ubsan");
    }

    // For the test that compiles the same source for other machines.
    println!("cargo:rustc-env=LUA_SOURCE_DIR={}", source.display());
    println!("cargo:rustc-env=LUA_C_FLAGS={}", FLAGS.join(" "));
}

/// Returns the directory of Lua's source. `lua-src` does not export it, so its build is run with
/// the preprocessor only: each output file begins with `# 0 "path of the input"`.
fn find_source(probe: &Path) -> PathBuf {
    let name = format!("CFLAGS_{}", env::var("TARGET").expect("cargo sets TARGET"));
    let flags = env::var(&name).unwrap_or_default();
    #[allow(clippy::disallowed_methods, reason = "`lua-src` takes flags from nowhere else")]
    // SAFETY: the build script has no other thread.
    let set_flags = |flags: &str| unsafe { env::set_var(&name, flags) };
    set_flags(&format!("{flags} -E"));
    let artifacts = lua_src::Build::new().out_dir(probe).build(lua_src::Lua51);
    set_flags(&flags);
    let mut outputs = files_in(artifacts.lib_dir()).into_iter();
    let output = outputs.find(|file| file.to_string_lossy().ends_with("lzio.o"));
    let text = fs::read_to_string(output.expect("lua-src builds lzio.c")).expect("it is text");
    let input = Path::new(text.split('"').nth(1).expect("it begins with a line marker"));
    input.parent().expect("a file has a directory").to_owned()
}

/// Fills the directory `to` with Lua's source and kvorum's own C files.
fn copy_source(lua: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir_all(to).expect("OUT_DIR is writable");
    let own = ["replaced.h", "runtime.c"].map(|name| Path::new(OWN).join(name));
    own.iter().for_each(|file| println!("cargo:rerun-if-changed={}", file.display()));
    for file in files_in(lua).into_iter().chain(own) {
        let name = file.file_name().expect("a file has a name");
        if !LEFT_OUT.iter().any(|left_out| name == *left_out) {
            // `fs::copy` would keep the permissions of a read-only registry.
            let text = fs::read(&file).expect("the source is readable");
            fs::write(to.join(name), text).expect("OUT_DIR is writable");
        }
    }
}

/// Returns the files of a directory, sorted so that builds are reproducible.
fn files_in(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("the directory exists");
    let mut files: Vec<_> = entries.map(|entry| entry.expect("it is readable").path()).collect();
    files.sort();
    files
}
