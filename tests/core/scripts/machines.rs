//! Scripts compute the same results on every machine. `machines.txt` has what `machines.lua`
//! returned in the last release of cluster version 3, on x86-64 with glibc. It never changes.

use std::path::Path;
use std::process::Command;

use kvorum_protocol::cluster_version::{COMMANDS, NEWEST};

use super::node::Node;

const EXPECTED: &str = include_str!("machines.txt");

fn compare(results: &str) {
    results.lines().zip(EXPECTED.lines()).for_each(|(found, line)| assert_eq!(found, line));
    assert_eq!(results, EXPECTED);
}

/// Compiles the patched source with the flags of `build.rs`, and runs the script.
fn build_and_run(compiler: &str, runner: &str) -> String {
    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/core/scripts");
    let source = Path::new(kvorum_scripting::LUA_SOURCE_DIR);
    let files = source.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("lua");
    let mut build = Command::new(compiler);
    build
        .args(kvorum_scripting::LUA_C_FLAGS.split(' '))
        .args(["-O2", "-static", "-w", "-I"])
        .arg(source);
    build.arg("-include").arg(source.join("replaced.h")).arg(here.join("machines.c"));
    build.args(files.filter(|file| file.extension().is_some_and(|extension| extension == "c")));
    output_of(build.args(["-lm", "-o"]).arg(&program));
    output_of(Command::new(runner).arg(&program).arg(here.join("machines.lua")))
}

fn output_of(command: &mut Command) -> String {
    let program = command.get_program().display().to_string();
    let output = command.output().unwrap_or_else(|error| {
        panic!("cannot run {program}: {error}; tests/install --all installs it");
    });
    assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

mod programs {
    use super::*;

    #[test]
    fn this_machine_computes_the_released_results() {
        for version in COMMANDS..=NEWEST {
            let command = [&b"EVAL"[..], include_bytes!("machines.lua"), b"0"];
            let reply = String::from_utf8(Node::of_version(version, 1).ask(&command)).unwrap();
            compare(reply.split("\r\n").nth(2).unwrap_or(&reply));
        }
    }

    /// The two builds differ in both the processor and the C library.
    #[test]
    fn the_c_part_agrees_on_aarch64_and_with_musl() {
        let [aarch64, musl] = std::thread::scope(|scope| {
            [("aarch64-linux-gnu-gcc", "qemu-aarch64"), ("musl-gcc", "env")]
                .map(|(compiler, runner)| scope.spawn(move || build_and_run(compiler, runner)))
                .map(|build| build.join().unwrap())
        });
        let [aarch64, musl] = [&aarch64, &musl].map(|output| output.split_once("--\n").unwrap());
        compare(aarch64.0);
        compare(musl.0);
        assert_eq!(aarch64.1, musl.1, "table order, steps and allocations");
    }
}
