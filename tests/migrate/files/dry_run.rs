//! A dry run of each kind of source accepts exactly what the real run finishes.

use super::data::noise;
use super::*;

/// A Redis, an RDB file and a backup that have equal data.
struct Sources {
    _redis: Source,
    /// The commands that copy each of them, and replace existing keys.
    commands: [String; 4],
}

impl Sources {
    fn of(fill: impl FnOnce(&mut Connection)) -> Sources {
        let redis = Source::start("redis-server", &["--repl-diskless-sync-delay", "0"]);
        fill(&mut redis.client());
        let (server, rdb, backup) = (Server::start(&[]), redis.save(), redis.path("backup"));
        import(&server, &[], &rdb).line();
        cli(server.address(), &format!("backup {}", text(&backup))).line();
        let commands = [
            format!("import {}", text(&rdb)),
            format!("import --from redis://{}", redis.redis.address()),
            format!("import --scan --from redis://{}", redis.redis.address()),
            format!("recover {} --overwrite", text(&backup)),
        ];
        Sources { _redis: redis, commands }
    }
}

fn cli(servers: &str, line: &str) -> Ran {
    Ran::of(spawn(servers, &line.split(' ').collect::<Vec<_>>()))
}

fn load_library(client: &mut Connection, name: &str) {
    let code = format!("#!lua name={name}\nredis.register_function('f', function() end)");
    redis::cmd("FUNCTION").arg("LOAD").arg(code).exec(client).unwrap();
}

/// Returns the same command with existing keys kept.
fn keeping(command: &str) -> String {
    command.strip_suffix(" --overwrite").map_or(format!("{command} --keep-existing"), String::from)
}

#[test]
fn a_function_name_that_is_in_use_does_not_stop_a_copy_that_keeps_existing_keys() {
    let sources = Sources::of(|client| {
        run(client, "SET a 1");
        load_library(client, "theirs");
    });
    let server = Server::start(&[]);
    let client = &mut connect(server.address());
    load_library(client, "ours");
    for command in sources.commands.each_ref().map(|command| keeping(command)) {
        cli(server.address(), &format!("{command} --dry-run")).line();
        let ran = cli(server.address(), &command);
        assert!(ran.line().ends_with("1 key; kept 1 existing function library"), "{ran:?}");
        assert_eq!(ask::<u8>(client, "DEL a"), 1);
    }
}

#[test]
fn a_selection_that_matches_nothing_is_an_error() {
    let sources = Sources::of(|client| run(client, "SET a 1"));
    let server = Server::start(&[]);
    for flags in ["--key typo", "--database 1 --dry-run", "--functions"] {
        cli(server.address(), &format!("{} {flags}", sources.commands[3])).fails(&["nothing in"]);
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_missing_permission_is_found() {
        let sources = Sources::of(|client| {
            run(client, &format!("SET a 1; RPUSH large {} x", noise(1, 400_000)));
        });
        let server = Server::start(&[]);
        let (client, user) =
            (&mut connect(server.address()), format!("redis://u:p@{}", server.address()));
        for command in &sources.commands {
            for (denied, command) in [("set", command.clone()), ("renamenx", keeping(command))] {
                run(client, &format!("ACL SETUSER u on >p ~* +@all -{denied}"));
                cli(&user, &format!("{command} --dry-run")).fails(&[denied, "ACL SETUSER"]);
            }
        }
        assert_eq!(ask::<u8>(client, "DBSIZE"), 0);
        run(client, "SET b 1; ACL SETUSER u +@all -flushall");
        cli(&user, &format!("{} --replace --dry-run", sources.commands[1])).fails(&["flushall"]);
    }

    #[test]
    fn rejected_data_is_found_and_can_be_skipped() {
        let sources = Sources::of(|client| {
            run(client, "SET a 1");
            load_library(client, "theirs");
        });
        let server = Server::start(&[]);
        let client = &mut connect(server.address());
        load_library(client, "ours");
        for command in &sources.commands {
            let ran = cli(server.address(), &format!("{command} --dry-run"));
            ran.fails(&["--skip-unsupported"]);
            assert!(!ran.stderr.contains("skipp"), "{}", ran.stderr);
            for flags in ["--skip-unsupported --dry-run", "--skip-unsupported"] {
                let ran = cli(server.address(), &format!("{command} {flags}"));
                ran.line();
                ran.warns("Function f already exists");
            }
            assert_eq!(ask::<u8>(client, "DEL a"), 1);
        }
    }
}
