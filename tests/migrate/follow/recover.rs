//! `kvorum recover`.

use kvorum::client::{Client, Options};
use kvorum_migrate::target::{Staging, Upload};

use super::{cli, load_library, run};
use crate::support::server::Server;
use crate::support::store::Store;

#[test]
fn a_value_that_is_too_large_to_compare_is_not_listed_as_different() {
    let (server, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let (target, backup) = (server.address(), directory.path().join("backup"));
    run(target, "RPUSH list small; SET same 1");
    cli(target, &format!("backup {}", backup.display())).expect(0, "");
    let (client, element) =
        (Client::connect([target], Options::default()).unwrap(), "x".repeat(7 << 20));
    for _ in 0..20 {
        client.command(&["RPUSH", "list", &element]).unwrap();
    }
    let compared = cli(target, &format!("recover {} --dry-run --compare", backup.display()));
    compared.expect(0, "db0 \"list\": not compared: ").expect(0, "kept 2 existing keys");
    assert!(!compared.stdout.contains("differs"), "{}", compared.stdout);
}

#[test]
fn a_key_that_is_created_during_its_upload_is_kept() {
    let server = Server::start(&[]);
    let client = Client::connect([server.address()], Options::default()).unwrap();
    let mut upload =
        Upload::new(&client, 0, b"list".into(), Staging::Reused, false).keeping_existing(true);
    upload.write(true, &mut |key, add| add(&[b"RPUSH", key, b"old"])).unwrap();
    run(server.address(), "SET list 7");
    assert!(!upload.commit(|key, add| add(&[b"EXPIRE", key, b"9999"])).unwrap());
    let replies = ["INCR list", "TTL list", "DBSIZE"].map(|it| run(server.address(), it));
    assert_eq!(replies, [":8", ":-1", ":1"]);
}

mod slow {
    use super::*;

    #[test]
    fn chosen_keys_return_from_an_archive_and_from_a_backup() {
        let directory = tempfile::tempdir().unwrap();
        let [archive, backup] =
            ["archive", "backup"].map(|name| directory.path().join(name).display().to_string());
        let server = Server::start(&["--archive-dir", &archive]);
        let (target, element) = (server.address(), "x".repeat(200_000));
        run(target, &format!("RPUSH list {element} {element} {element}; SET balance 41"));
        run(target, "SET gone 1 PX 1; SET session 1 PXAT 4102444800000; SELECT 3; SET session 3");
        load_library(target, "library");
        cli(target, &format!("backup {backup}")).expect(0, "");
        let version = server.status_number("commit");
        server.wait_for_status("archived", |archived| archived >= version);
        cli(target, &format!("recover {archive}")).expect(1, "--to-version");
        cli(target, &format!("recover {archive} --to-version 1"))
            .expect(1, "choose an earlier point");
        for source in [format!("{archive} --to-version {version}"), backup] {
            let recover = |flags: &str| cli(target, &format!("recover {source}{flags}"));
            run(target, "FLUSHALL; FUNCTION FLUSH; SET balance 100");
            recover(" --dry-run")
                .expect(0, "not recovered: db0 \"balance\";")
                .expect(0, "db3 \"session\": add\n")
                .expect(0, "library \"library\": add\n")
                .expect(0, "would recover 3 keys, 1 function library; kept 1 existing key\n");
            recover(" --dry-run --overwrite").expect(0, "db0 \"balance\": overwrite\n");
            recover(" --dry-run --compare").expect(0, "db0 \"balance\": differs\n");
            recover(" --key s* --database 0")
                .expect(0, "recovered 1 key\n")
                .expect(0, "--functions");
            assert_eq!(run(target, "PEXPIRETIME session"), ":4102444800000");
            recover("").expect(0, "recovered 2 keys, 1 function library; kept 2 existing keys\n");
            assert_eq!([run(target, "INCR balance"), run(target, "LLEN list")], [":101", ":3"]);
            recover(" --functions").expect(0, "recovered 0 keys; kept 1 existing function library");
            recover(" --key balance --overwrite").expect(0, "recovered 1 key\n");
            let compared = recover(" --dry-run --compare");
            assert_eq!(compared.stdout.lines().filter(|it| it.starts_with("db")).count(), 0);
            assert_eq!([run(target, "INCR balance"), run(target, "DBSIZE")], [":42", ":3"]);
        }
    }

    #[test]
    fn a_backup_of_a_sharded_store_is_recovered_into_it() {
        let (store, directory) = (Store::start(&[1, 1]), tempfile::tempdir().unwrap());
        store.move_key("b", 2);
        let (ports, backup) = (store.root().servers(), directory.path().join("backup"));
        let kvorum = |arguments: &str| cli(&ports, arguments);
        for command in ["set a old", "set b old", &format!("backup {}", backup.display())] {
            kvorum(command).expect(0, "");
        }
        kvorum("set a new").expect(0, "");
        kvorum("delete b").expect(0, "");
        kvorum(&format!("recover {}", backup.display())).expect(0, "recovered 1 key; kept 1");
        kvorum("get a").expect(0, "new");
        kvorum("get b").expect(0, "old");
    }
}
