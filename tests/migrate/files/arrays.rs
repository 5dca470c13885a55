//! The arrays of Redis 8.8.

use super::data::noise;
use super::*;
use crate::support::program;

fn contents(client: &mut Connection) -> [(Vec<(u64, String)>, u64); 2] {
    ["ring", "large"].map(|key| {
        let values = ask(client, &format!("ARSCAN {key} 0 18446744073709551614"));
        (values, ask(client, &format!("ARNEXT {key}")))
    })
}

mod slow {
    use super::*;

    #[test]
    fn arrays_are_imported_verified_and_exported() {
        let Some(redis) = program("redis8", "redis-server") else { return };
        let (source, server) = (Source::start(&redis, &[]), Server::start(&[]));
        let (theirs, ours) = (&mut source.client(), &mut connect(server.address()));
        let values: String =
            (0..3000).map(|at| format!(" {} {}", at * at, noise(at, 240))).collect();
        run(theirs, &format!("ARMSET large 18446744073709551614 last{values}; ARSEEK large 77"));
        run(theirs, "ARRING ring 3 a 1 2.5 d; SET other 1");
        let expected = contents(theirs);
        assert_eq!(import(&server, &[], &source.save()).line(), "imported 3 keys");
        assert!(contents(ours) == expected);

        let copy = Server::start(&[]);
        let directory = tempfile::tempdir().unwrap();
        let lines = directory.path().join("lines");
        Ran::of(spawn(server.address(), &["export", text(&lines)])).line();
        assert_eq!(import(&copy, &[], &lines).line(), "imported 3 pairs");
        assert!(contents(&mut connect(copy.address())) == expected);

        let loaded = Source::loading(&redis, &export(&server, &["--redis-version", "8.8"]).stdout);
        assert!(contents(&mut loaded.client()) == expected);
        let refused = directory.path().join("refused");
        Ran::of(spawn(server.address(), &["export", "--format=rdb", text(&refused)])).fails(&[
            "is an array",
            "--redis-version 8.8",
            "--skip-unsupported",
        ]);
        assert!(!refused.exists());
        let older = export(&server, &["--skip-unsupported"]);
        older.warns("arrays are left out, because they need Redis 8.8");
        let older = Source::loading("redis-server", &older.stdout);
        assert_eq!(ask::<u8>(&mut older.client(), "DBSIZE"), 1);
        let url = format!("redis://{}", older.redis.address());
        let push = ["export", "--to", &url, "--overwrite", "--skip-unsupported"];
        Ran::of(spawn(server.address(), &push[..4])).fails(&["is an array", push[4]]);
        let pushed = Ran::of(spawn(server.address(), &push));
        assert!(pushed.stderr.contains("arrays are left out"), "{}", pushed.stderr);
        assert_eq!(pushed.line(), "exported 1 key");

        let url = format!("redis://{}", source.redis.address());
        let verify = || Ran::of(spawn(server.address(), &["verify", "--against", &url]));
        verify().line();
        run(ours, "ARSEEK ring 2; ARSET large 18446744073709551614 other");
        let expected = r#"db0 "large": the value differs at index 18446744073709551614
db0 "ring": the cursor differs
compared 3 keys: 2 differences
"#;
        assert_eq!(String::from_utf8_lossy(&verify().stdout), expected);
    }
}
