//! The one-time copy: its effect on the source, its refusals, and `--keep-existing`.

use super::{Source, assert_equal, cli, load_library, run};
use crate::support::server::Server;

/// Fills a source with strings and lists of 190 kB that do not compress, and leaves 4 MB free.
fn nearly_full(options: &str) -> Source {
    let source = Source::start(&format!("--rdbcompression no {options}"));
    let element = "x".repeat(190_000);
    for number in 0..40 {
        source.run(&format!("SET page:{number} {element}; RPUSH list:{number} {element}"));
    }
    leave_free(&source, 4_000_000);
    source
}

fn leave_free(source: &Source, bytes: u64) {
    let info = source.run("INFO memory");
    let used = info.split("used_memory:").nth(1).unwrap().split(|it: char| !it.is_ascii_digit());
    let max = used.take(1).collect::<String>().parse::<u64>().unwrap() + bytes;
    source.run(&format!("CONFIG SET maxmemory {max} maxmemory-policy allkeys-lru"));
}

#[test]
fn refusals_name_the_flag_or_the_permission() {
    let (server, source) = (Server::start(&[]), Source::start("--databases 20"));
    let target = server.address();
    source.run("SET a 1; SELECT 17; SET b 2");
    run(target, "ACL SETUSER default -flushall -function|flush");
    for method in ["", " --scan"] {
        let import = format!("import --from {}{method}", source.url);
        cli(target, &format!("{import} --dry-run --replace"))
            .expect(1, "cannot import: ")
            .expect(1, "--skip-unsupported");
        cli(target, &format!("{import} --dry-run --skip-unsupported")).expect(0, "would import 1");
        assert_eq!(run(target, "DBSIZE"), ":0");
        cli(target, &import).expect(1, "--skip-unsupported");
        run(target, "DEL a");
        let replace = format!("{import} --replace --skip-unsupported");
        cli(target, &replace).expect(0, "imported 1 key");
        cli(target, &replace).expect(1, "kvorum user set USER '+flushall'");
        run(target, "DEL a");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_scan_does_not_make_the_source_evict() {
        for options in ["", "--rename-command MEMORY HIDDEN"] {
            let (server, source) = (Server::start(&[]), nearly_full(options));
            source.run("ACL SETUSER mover on >p ~* +@read +select +info +function|list");
            let import = format!("import --scan --from redis://mover:p@{}", source.address);
            cli(server.address(), &import).expect(0, "imported 80 keys");

            source.run("SETRANGE huge 2500000 x");
            cli(server.address(), &import).expect(1, "key \"huge\" takes").expect(1, "maxmemory");
            cli(server.address(), &format!("{import} --skip-unsupported")).expect(0, "imported 80");
            assert_eq!(source.run("DBSIZE"), ":81");
        }
    }

    #[test]
    fn evictions_in_the_source_fail_the_copy() {
        let server = Server::start(&[]);
        let source = Source::start("--rdbcompression no --rename-command MEMORY HIDDEN");
        // Without `MEMORY USAGE`, the size of this list is unknown. It exceeds the socket's
        // buffers.
        let element = "x".repeat(1 << 20);
        (0..24).for_each(|_| _ = source.run(&format!("RPUSH list {element}")));
        leave_free(&source, 1_000_000);
        let import = format!("import --scan --from {}", source.url);
        cli(server.address(), &import).expect(1, "the source evicted 1 keys");
    }

    #[test]
    fn existing_keys_are_kept_on_request() {
        let (server, source) = (Server::start(&[]), Source::start("--rdbcompression no"));
        let (target, directory) = (server.address(), tempfile::tempdir().unwrap());
        let element = "x".repeat(200_000);
        for name in ["kept", "lost"] {
            source.run(&format!(
                "SET {name}:string old EX 9999; HSET {name}:hash a b; XADD {name}:stream 1 a b; \
                 RPUSH {name}:list {element} {element} {element}; EXPIRE {name}:list 9999"
            ));
        }
        load_library(&source.address, "library");
        let from = format!("--from {}", source.url);
        cli(target, &format!("import {from}")).expect(0, "imported 8 keys\n");
        cli(target, &format!("import {from} --dry-run"))
            .expect(0, "--follow needs an empty cluster");
        let [json, rdb, aof] =
            ["json", "rdb", "aof"].map(|name| directory.path().join(name).display().to_string());
        cli(target, &format!("export {json}")).expect(0, "");
        cli(target, &format!("export --format rdb {rdb}")).expect(0, "");
        let newer = "MSET kept:string new kept:hash new kept:stream new kept:list new";
        source.run(newer);
        run(target, newer);
        for input in [&json, &rdb, &from, &format!("{from} --scan")] {
            run(target, "DEL lost:string lost:hash lost:stream lost:list");
            let ran = cli(target, &format!("import --keep-existing {input}"));
            ran.expect(0, "imported 4 ").expect(0, "; kept 4 existing keys");
            assert_equal(target, &source);
        }
        std::fs::write(&aof, "*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n").unwrap();
        cli(target, &format!("import --keep-existing {aof}")).expect(1, "does not apply to an AOF");
        let etcd = format!("--from etcd://{target}");
        for flags in [format!("{from} --follow"), format!("{from} --replace"), etcd] {
            cli(target, &format!("import --keep-existing {flags}")).expect(2, "--keep-existing");
        }
    }
}
