//! Finds the optional programs that `tests/run` installs from conda-forge.

use std::io::Write as _;
use std::path::Path;

/// Returns the path of the executable `name` in the environment `prefix`, such as
/// `program("redis8", "redis-server")`. If it is missing, reports the test as skipped.
pub fn program(prefix: &str, name: &str) -> Option<String> {
    let directory = std::env::var_os("TEST_PROGRAMS");
    let path = directory.map(|it| Path::new(&it).join(prefix).join("bin").join(name));
    let found = path.filter(|path| path.exists()).map(|path| path.display().to_string());
    if found.is_none() {
        // `tests/run` counts this line, so the test harness must not capture it.
        let thread = std::thread::current();
        let test = thread.name().unwrap_or("a test");
        let line =
            format!("SKIPPED {test}: needs {prefix}, which tests/run installs with micromamba\n");
        std::io::stderr().write_all(line.as_bytes()).expect("standard error is writable");
    }
    found
}
