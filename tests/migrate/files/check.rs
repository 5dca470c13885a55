//! The checks of the first pass, and files that a crash has truncated.

use std::fs;

use super::data::{aof, list_key, noise, rdb, string, string_key};
use super::{Ran, ask, connect, gzip, import, import_file, import_pipe, run, spawn, text};
use crate::support::server::Server;

fn keys(server: &Server) -> String {
    let mut keys: Vec<String> = ask(&mut connect(server.address()), "KEYS *");
    keys.sort();
    keys.join(" ")
}

#[test]
fn the_commands_of_a_slot_migration_are_replayed() {
    let server = Server::start(&[]);
    let file =
        aof("RESTORE a 0 \0\x01v\x0e\0\0\0\0\0\0\0\0\0; MSET b 1 c 1; CLUSTER SYNCSLOTS X; \
                    SELECT 1; TRIMSLOTS RANGES 1 0 4000; CLUSTER FLUSHSLOT 7365 ASYNC");
    import_file(&server, &[], &file).line();
    assert_eq!(keys(&server), "a");
}

mod slow {
    use super::*;

    #[test]
    fn a_dry_run_finds_data_that_the_target_would_reject() {
        let server = Server::start(&[]);
        let library = [vec![245], string("#!lua name=l\nerror('no')")].concat();
        let large = rdb(9, &[&list_key("a", &vec![noise(1, 1000); 300])]);
        let mut files = vec![rdb(10, &[&string_key("a", "1"), &library])];
        for command in ["SET b", "SET b 1 NEW", "XGROUP NEW b", "RESTORE b 0 junk", "SETBIT b 1 2"]
        {
            files.push(aof(&format!("SET a 1; {command}")));
            files.push([&large[..], &aof(&format!("RENAME a c; RENAME c a; {command}"))].concat());
        }
        for file in files {
            import_file(&server, &["--dry-run"], &file)
                .fails(&["would fail; use --skip-unsupported"]);
            import_file(&server, &["--skip-unsupported"], &file).line();
            assert_eq!(keys(&server), "a");
            run(&mut connect(server.address()), "FLUSHALL");
        }
    }

    #[test]
    fn the_listed_permissions_suffice_and_a_missing_one_is_found_without_writing() {
        let (server, file) = (Server::start(&[]), tempfile::NamedTempFile::new().unwrap());
        let import = |rules: &str, flags: &[&str], bytes: &[u8]| {
            run(&mut connect(server.address()), &format!("ACL SETUSER u reset on >p ~a* {rules}"));
            fs::write(&file, bytes).unwrap();
            let servers = format!("redis://u:p@{}", server.address());
            Ran::of(spawn(&servers, &[&["import", text(file.path())], flags].concat()))
        };
        let (rules, denied) =
            ("+dbsize +import +acl|setuser +set", ["ACL SETUSER", "nothing was imported"]);
        import(rules, &[], &aof("SET a 1; INCR a")).fails(&denied);
        import(rules, &[], &aof("SET a 1; SET b 1")).fails(&denied);
        import("+dbsize +set", &["--dry-run"], &aof("SET a 1")).fails(&denied);
        assert_eq!(keys(&server), "");
        import(rules, &["--replace"], &aof("SET a 1")).line();
        import(rules, &["--replace"], &aof("SET a 1")).fails(&["flushall", "nothing was imported"]);
        let large = rdb(10, &[&list_key("a", &vec![noise(1, 1000); 1200])]);
        let rules = "+set +del +rpush +rename +persist +pexpire";
        import(rules, &["--dry-run"], &large).fails(&["watch"]);
        import(&format!("{rules} +watch"), &[], &large).line();
    }

    #[test]
    fn a_file_is_imported_as_far_as_it_is_whole_unless_data_follows() {
        let (server, flag) = (Server::start(&[]), ["--allow-truncated"]);
        let saved = rdb(10, &[&string_key("a", "1"), &string_key("b", &noise(1, 2000))]);
        let (cut, log, zeros) = (&saved[..1000], aof("SET a 1"), &[0; 4096][..]);
        let zipped = gzip(&saved);
        for file in [
            cut.to_vec(),
            [cut, zeros].concat(),
            [cut, &[0xff; 20]].concat(),
            zipped[..zipped.len() / 2].to_vec(),
            [&log, zeros].concat(),
            [&log[..], &aof("MULTI; SET b 1"), b"junk\n"].concat(),
        ] {
            import_file(&server, &[], &file).fails(&[flag[0], "nothing was imported"]);
            for import in [import_file, import_pipe] {
                import(&server, &flag, &file).warns("are dropped");
                assert_eq!(keys(&server), "a");
                run(&mut connect(server.address()), "FLUSHALL");
            }
        }
        for file in [
            [&log, zeros, &log].concat(),
            [&log[..], b"*2\r\n$3\r\nDEL\r\n$999\r\nb\r\n", &log].concat(),
            [cut, &saved[1100..]].concat(),
        ] {
            let remedy = "head -c and use --allow-truncated; nothing was";
            import_file(&server, &flag, &file).fails(&["valid data seems to follow", remedy]);
        }

        let directory = tempfile::tempdir().unwrap();
        let write =
            |name: &str, bytes: &[u8]| fs::write(directory.path().join(name), bytes).unwrap();
        write("a.manifest", b"file base type b\nfile last type i\n");
        write("base", cut);
        import(&server, &[], directory.path()).fails(&["is missing", flag[0]]);
        import(&server, &["--dry-run", flag[0]], directory.path()).line();
        write("last", &log);
        import(&server, &flag, directory.path()).fails(&["valid data seems to follow"]);
        write("last", b"");
        import(&server, &flag, directory.path()).line();
        assert_eq!(keys(&server), "a");
    }
}
