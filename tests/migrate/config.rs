//! `kvorum convert-config`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use kvorum::config::{Config, RawConfig, ServeFlags};

use crate::support::certificates::Certificates;
use crate::support::process::Run as _;
use crate::support::program;
use crate::support::redis::Redis;
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};

/// A directory with a `redis.conf`.
struct Files(tempfile::TempDir);

/// The output of a conversion.
#[derive(Debug)]
struct Converted {
    toml: String,
    /// Standard error, without line breaks.
    report: String,
}

impl Files {
    fn new(configuration: impl AsRef<[u8]>) -> Files {
        let files = Files(tempfile::tempdir().unwrap());
        files.write("redis.conf", configuration);
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> String {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, contents).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// Runs `kvorum` in the directory. Returns its exit code, standard output and standard error.
    fn run(&self, arguments: &[&str]) -> (i32, String, String) {
        let output = kvorum().args(arguments).current_dir(self.0.path()).run();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        (output.status.code().unwrap(), stdout, stderr)
    }

    /// Converts the file to `kvorum.toml`, and checks that the result is a valid configuration.
    fn convert(&self) -> Converted {
        let (code, toml, report) = self.run(&["convert-config", "redis.conf"]);
        assert_eq!(code, 0, "{report}");
        let config = Some(self.write("kvorum.toml", &toml).into());
        let raw = RawConfig::gather(&ServeFlags { config, ..ServeFlags::default() }, []).unwrap();
        Config::new(&raw).unwrap_or_else(|error| panic!("{error}\n{toml}"));
        Converted { toml, report: report.split_whitespace().collect::<Vec<_>>().join(" ") }
    }

    /// Starts a server with the converted file, on a free port and in this directory.
    fn serve(&self, arguments: &[&str]) -> Server {
        let config = format!("--config={}", self.path("kvorum.toml").display());
        Server::start_in(&self.path("data"), &[&[&*config], arguments].concat())
    }

    /// Pipes the ACL commands into `redis-cli`, and returns its output.
    fn create_users(&self, server: &Server, password: &str) -> String {
        let commands =
            self.write("commands", self.run(&["convert-config", "--acl", "redis.conf"]).1);
        let mut cli = Command::new("redis-cli");
        cli.args(["-u", &format!("redis://{}", server.address())]).env("REDISCLI_AUTH", password);
        let output = cli.stdin(fs::File::open(commands).unwrap()).run();
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn assert_refused(&self, expected: &str) {
        let (code, toml, error) = self.run(&["convert-config", "redis.conf"]);
        assert_eq!((code, &*toml, error.lines().count()), (1, "", 1), "{error}");
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}

/// Checks the settings other than the default `listen`, and a part of the report. `;` ends a line.
#[track_caller]
fn check(configuration: &str, settings: &str, note: &str) {
    let Converted { toml, report } = Files::new(configuration.replace("; ", "\n")).convert();
    let lines = toml.lines().filter(|line| *line != r#"listen = "127.0.0.1:6379""#);
    assert_eq!(lines.collect::<Vec<_>>().join("; ").replace('"', "'"), settings, "{configuration}");
    assert!(report.contains(note), "{configuration}: {report}");
    assert!(!(toml + &report).contains("hunter2"), "{configuration}: {report}");
}

fn ask(client: &mut Resp, command: &str) -> String {
    client.send(&command.split(' ').collect::<Vec<_>>());
    client.next()
}

#[test]
fn settings_get_their_equivalents() {
    check("loadmodule /lib/redisearch.so", "", "are built in");
    check("loadmodule /lib/rejson.so", "", "are built in");
    check("loadmodule /lib/redistimeseries.so", "", "loads no modules");
    check("appendonly no", "", "kvorum syncs every write");
    check("appendonly yes", "fsync = '1000'", "a power cut can lose");
    check("appendonly yes; appendfsync no", "fsync = 'never'", "a power cut can lose");
    check("appendfsync no", "", "no effect without `appendonly yes`");
    check("dir /var/lib/redis", "data = '/var/lib/kvorum'", "kvorum import");
    check("dir /data; unixsocket s", "unix_socket = '/data/s'; data = '/data/kvorum-data'", "");
    check("unixsocket /s; unixsocketperm 0770", "unix_socket = '/s'; unix_socket_mode = '770'", "");
    check("maxclients 2000000", "connections_max = 1000000", "lowered");
    check("proto-max-bulk-len 512mb", "value_bytes_max = '64mb'", "lowered");
    check("maxmemory 1g; maxmemory-clients 0", "memory_max = '1000000000'", "maxmemory-clients");
    check(
        "maxmemory 100mb; maxmemory-clients 5%",
        "memory_max = '100mb'; client_output_max = '5mb'",
        "",
    );
    check("notify-keyspace-events Exo", "notify_keyspace_events = 'Ex'", "the classes o");
    check("loglevel warning; log-format json", "log_level = 'warn'; log_format = 'json'", "");
    check("cluster-enabled yes", "cluster_listen = '127.0.0.1:6379'", "one shard");
}

#[test]
fn eviction_never_takes_a_key_that_redis_protects() {
    for (policy, evict) in [
        ("noeviction", "none"),
        ("allkeys-lru", "lru"),
        ("allkeys-lfu", "lfu"),
        ("allkeys-random", "random"),
        ("volatile-ttl", "ttl"),
        ("volatile-lru", "volatile-lru"),
        ("volatile-lfu", "volatile-lfu"),
        ("volatile-random", "volatile-random"),
    ] {
        let settings = format!("memory_max = '2gb'; evict = '{evict}'");
        check(&format!("maxmemory 2GB; maxmemory-policy {policy}"), &settings, "");
    }
    check("maxmemory-policy allkeys-lru", "", "nothing is evicted without maxmemory");
}

#[test]
fn no_address_is_more_open_than_in_redis() {
    let password = "password_file = '/etc/kvorum/default.password'";
    check("bind 0.0.0.0", "", "protected-mode: without a password");
    check("requirepass hunter2", &format!("{password}; listen = '0.0.0.0:6379'"), "IPv6");
    check("requirepass hunter2; requirepass ''", "", "protected-mode: without a password");
    check("port 0; unixsocket /s", &format!("{password}; unix_socket = '/s'"), "no TCP port");
    for (bind, settings, note) in [
        ("127.0.0.1 -::1", "listen = 'localhost:7'", ""),
        ("'* ::*'", "listen = '[::]:7'", ""),
        ("::*", "listen = '[::1]:7'", "also accepts IPv4"),
        ("127.0.0.1 db", "listen = 'db:7'; resp_listen = '127.0.0.1:7'", "only Redis clients"),
        ("-10.0.0.1 10.0.0.2", "listen = '10.0.0.2:7'", "10.0.0.1:7 is omitted"),
        ("a b c", "listen = 'a:7'; resp_listen = 'b:7'", "c:7 is omitted"),
    ] {
        let settings = format!("protected_mode = false; {settings}");
        check(&format!("protected-mode no; port 7; bind {bind}"), &settings, note);
    }
    let closed = "protected-mode no; bind a; requirepass hunter2";
    check(closed, &format!("{password}; listen = 'a:6379'"), "");
    let restricted = "protected-mode no; bind a; user default on nopass ~* +@read";
    check(restricted, "listen = 'a:6379'", "set protected_mode = false after them");
}

#[test]
fn tls_is_required_and_keeps_its_client_certificates() {
    let tls = "tls-port 6379; tls-cert-file c; tls-key-file k";
    let settings = "tls = 'required'; tls_cert_file = 'c'; tls_key_file = 'k'";
    let with_ca = format!("{settings}; tls_ca_cert_file = 'a'");
    check(&format!("{tls}; tls-auth-clients no; tls-ca-cert-file a"), settings, "plaintext port");
    let optional = format!("{tls}; tls-auth-clients optional; tls-ca-cert-file a");
    check(&optional, &format!("{with_ca}; tls_cert_login = false"), "");
    check(&format!("{optional}; tls-auth-clients-user CN"), &with_ca, "");
    let mutual = format!(
        "{settings}; tls_ca_cert_file = '/etc/kvorum/ca.crt'; tls_require_client_cert = true; \
         tls_cert_login = false"
    );
    check(&format!("{tls}; tls-ca-cert-dir d; tls-key-file-pass hunter2"), &mutual, "decrypt");
    check("tls-cert-file c; tls-protocols TLSv1.3", "", "TLS is off");
    let with_protocols = |list| format!("{tls}; tls-auth-clients no; tls-protocols {list}");
    let newest = format!("{settings}; tls_min_version = '1.3'");
    check(&with_protocols("'TLSv1.2 tlsv1.3'"), settings, "");
    check(&with_protocols("TLSv1.2"), settings, "always accepts TLS 1.3");
    check(&with_protocols("'TLSv1.1 TLSv1.3'"), &newest, "never TLS 1.0 or 1.1");
    Files::new(with_protocols("TLS1.3").replace("; ", "\n")).assert_refused("expected some of");

    let certificates = Certificates::new();
    let files = Files::new(format!(
        "dir {}\nport 0\ntls-port 6379\ntls-cert-file node.crt\ntls-key-file node.key\n\
         tls-ca-cert-file ca.crt",
        certificates.word("")
    ));
    files.convert();
    let server = files.serve(&[]);
    let ping = |flags: &[String]| {
        let mut ping = kvorum();
        ping.args(["ping", "--timeout-ms=20000", "--servers", server.address()]).args(flags);
        ping.run().status.success()
    };
    let flags = certificates.flags("ada");
    assert_eq!([ping(&flags), ping(&flags[4..]), ping(&[])], [true, false, false]);
    let succeeds = |words: &str| {
        let mut command = kvorum();
        command.args(["user", "set", "--servers", server.address()]).args(&flags);
        command.args(words.split(' ')).run().status.success()
    };
    assert!(succeeds("ada on >secret ~* +@all") && succeeds("default nocommands"));
    assert!(!succeeds("default on"), "a certificate only opens the connection");
}

#[test]
fn a_version_of_tls_that_redis_refuses_stays_refused() {
    let certificates = Certificates::new();
    let files = Files::new(format!(
        "dir {}\nport 0\ntls-port 6379\ntls-cert-file node.crt\ntls-key-file node.key\n\
         tls-auth-clients no\ntls-protocols TLSv1.3",
        certificates.word("")
    ));
    files.convert();
    let server = files.serve(&[]);
    let is_served = |version| {
        let mut client = Command::new("openssl");
        client.args(["s_client", "-quiet", version, "-connect", server.address()]);
        client.run_with_input("PING\nQUIT\n").stdout.starts_with(b"PONG")
    };
    assert_eq!(["-tls1_2", "-tls1_3"].map(is_served), [false, true]);
}

#[test]
fn other_directives_are_listed_without_their_values() {
    check("masterauth hunter2", "", "Not needed: - nodes authenticate");
    check("timeout 0; replicaof NO ONE", "", "default values: timeout, replicaof");
    check("timeout 0; timeout 300", "", "Not supported: - redis.conf:2: timeout: kvorum does not");
    check("replicaof db 6379", "", "kvorum member add");
    check("databases 64", "", "kvorum has 16 databases");
    check("requirepas hunter2", "", "redis.conf:1: requirepas: unknown directive");
    check("include missing/*.conf", "", "no file matches");
    check("rename-command CONFIG hunter2; rename-command hunter2 x", "", "deny CONFIG to every");
    check("rename-command KEYS ''", "", "deny kvorum's own commands");
    check("rename-command ACL ''", "", "kvorum user add admin --admin");
}

#[test]
fn the_syntax_is_that_of_redis() {
    let expected = "listen = \"127.0.0.1:7\"\nunix_socket = \"/a bA\"\nmemory_max = \"3kb\"\n";
    let text = "# it's a comment\n port 1\nPORT\t'7'\n\nunixsocket \"/a b\\x41\"\nMaxMemory 3KB ";
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for text in [text, &windows, &text.replace('\n', "\r")] {
        assert_eq!(Files::new(text).convert().toml, expected);
    }
    for (text, error) in [
        (&b"\n\nrequirepass \"hunter2"[..], "redis.conf:3: unbalanced quotes"),
        (b"requirepass hunter2 two", "requirepass: expected one argument"),
        (b"requirepass\xc2\xa0hunter2", "expected the name of a directive"),
        (b"port 7 # seven", "a comment must be on a line of its own"),
        (b"# port 7\n", "redis.conf has no directives"),
        (b"port 65536", "expected a port"),
        (b"maxmemory 1.5gb", "expected a size"),
        (b"maxmemory-policy lru", "expected one of noeviction"),
        (b"bind 127.0.0.1:6379", "without ports"),
        (b"tls-port 7", "set tls-cert-file too"),
        (b"user a\nuser a >hunter2", "declared twice"),
        (b"user a (+get", "lacks its `)`"),
        (b"user a\naclfile users.acl", "together with `user`"),
        (b"aclfile users.acl", "redis.conf:1: aclfile: cannot read users.acl"),
        (b"\xff\xfep\0o\0r\0t\0", "save the configuration as UTF-8"),
    ] {
        Files::new(text).assert_refused(error);
    }
}

#[test]
fn includes_are_read_in_place_and_in_order() {
    let files = Files::new("port 1\nmaxclients 1\ninclude conf.d/*.conf\nmaxclients 5");
    files.write("conf.d/20.conf", "port 20\nmaxclients 20");
    files.write("conf.d/10.conf", "port 10\ninclude beside.inc");
    files.write("conf.d/beside.inc", "loglevel debug");
    files.write("conf.d/.hidden.conf", "maxmemory 1mb");
    let expected = "listen = \"127.0.0.1:20\"\nconnections_max = 5\nlog_level = \"trace\"\n";
    assert_eq!(files.convert().toml, expected);
    files.write("conf.d/beside.inc", "include conf.d/../redis.conf");
    files.assert_refused("beside.inc:1: include: conf.d/../redis.conf includes itself");
    files.write("conf.d/beside.inc", "include gone.conf");
    files.assert_refused("cannot read gone.conf");

    let files = Files::new("include 0");
    for level in 0..20 {
        files.write(&level.to_string(), format!("include {0}\ninclude {0}", level + 1));
    }
    files.write("20", "");
    files.assert_refused("limited to 10000 files");
}

#[test]
fn users_have_the_permissions_that_they_have_in_redis() {
    let files = Files::new(
        "acl-pubsub-default allchannels\nrename-command FLUSHALL ''\n\
         user default on >hunter2 ~* +@read\nuser admin on >old >hunter2 <old ~* +@all\n\
         user app on >hunter2 \"~it's\" %R~read:* +@string +publish (~other:* +@all +flushdb)\n\
         user gone off >hunter2 ~* +@all\n",
    );
    let converted = files.convert();
    assert!(!format!("{converted:?}").contains("hunter2"), "{converted:?}");
    let server = files.serve(&["--password-file", &files.write("password", "hunter2")]);
    assert_eq!(files.create_users(&server, "hunter2"), "OK\n".repeat(4));

    let redis = Redis::start(&["--include", files.path("redis.conf").to_str().unwrap()]);
    for user in ["default hunter2", "admin hunter2", "admin old", "app hunter2", "gone hunter2"] {
        let [ours, theirs] = [server.address(), &redis.address().to_string()].map(|address| {
            let mut client = Resp::connect(address);
            let auth = format!("AUTH {user}");
            let commands = ["GET a", &auth, "GET a", "SET it's 1", "GET read:1", "SET read:1 1"];
            let more = ["DEL other:1", "DEL it's", "PUBLISH news 1", "FLUSHALL", "FLUSHDB"];
            let commands = commands.into_iter().chain(more);
            commands.map(|it| !ask(&mut client, it).starts_with('-')).collect::<Vec<_>>()
        });
        assert_eq!(ours, theirs, "{user}");
    }
}

#[test]
fn own_commands_do_not_replace_those_that_redis_denies() {
    let files = Files::new(
        "rename-command FLUSHALL ''\nuser app on nopass ~* +@all -scan -set\n\
         user other on nopass (~* +@read -get)",
    );
    files.convert();
    let server = files.serve(&[]);
    assert_eq!(files.create_users(&server, ""), "OK\n".repeat(3));
    let mut client = Resp::connect(server.address());
    for (user, denied, permitted) in [
        ("default", "MCFLUSH", "LIST k"),
        ("app", "LIST k", "VERSION k"),
        ("app", "CAS k 0 v", "MCDEL k"),
        ("other", "LIST k", "SCAN 0"),
    ] {
        assert_eq!(ask(&mut client, &format!("AUTH {user} any")), "+OK ");
        assert!(ask(&mut client, denied).starts_with("-NOPERM"), "{user}: {denied}");
        assert!(!ask(&mut client, permitted).starts_with("-NOPERM"), "{user}: {permitted}");
    }
}

#[test]
fn a_user_whose_rules_cannot_be_enforced_is_disabled() {
    let files = Files::new("aclfile users.acl\nrequirepass hunter2");
    files.write(
        "users.acl",
        "user default off\r\nuser admin on >a ~* +@all +ts.get\nuser tenant on >t db=16 ~* +@all",
    );
    let Converted { toml, report } = files.convert();
    assert!(toml.contains("password_file"), "{toml}");
    assert!(report.contains("+ts.get of admin is omitted"), "{report}");
    assert!(
        report.contains("users.acl:3: user: tenant is disabled because of its rule 3"),
        "{report}"
    );
    let server = files.serve(&["--password-file", &files.write("password", "first")]);
    assert_eq!(files.create_users(&server, "first"), "OK\n".repeat(3));
    for (login, reply) in [("admin a", "+OK"), ("tenant t", "-WRONG"), ("default first", "-WRONG")]
    {
        assert!(
            ask(&mut Resp::connect(server.address()), &format!("AUTH {login}")).starts_with(reply)
        );
    }
}

#[test]
fn the_acl_commands_come_with_the_notes_about_users() {
    let files = Files::new("save 60 1\nuser app on >hunter2 ~* +@all -@dangeros");
    let (code, commands, notes) = files.run(&["convert-config", "--acl", "redis.conf"]);
    assert!(code == 0 && commands.lines().all(|it| it.starts_with("ACL SETUSER ")), "{commands}");
    assert!(
        notes.contains("-@dangeros of app is omitted") && notes.contains("spelling"),
        "{notes}"
    );
    assert!(!notes.contains("save") && !notes.contains("hunter2"), "{notes}");
}

#[test]
fn the_acl_commands_do_not_replace_an_existing_user() {
    let files = Files::new("user admin on >redis ~app:* +get\nuser shop on >s ~* +@all");
    let server = Server::start(&["--password-file", &files.write("password", "first")]);
    let mut redis = Resp::connect(server.address());
    ask(&mut redis, "AUTH first");
    ask(&mut redis, "ACL SETUSER admin on >own ~* +@all");
    for _ in 0..2 {
        let replies = files.create_users(&server, "first");
        assert!(
            replies.starts_with("ERR user 'admin' exists") && replies.ends_with("OK\n"),
            "{replies}"
        );
    }
    assert!(ask(&mut redis, "AUTH admin own").starts_with("+OK"));
}

#[test]
fn the_configuration_of_debian_starts_a_server() {
    let files = match fs::read("/etc/redis/redis.conf") {
        Ok(debian) => Files::new(debian),
        Err(error) => return crate::support::skipped("Debian's redis.conf", &error.to_string()),
    };
    let report = files.convert().report;
    assert!(!report.contains("unknown directive"), "{report}");
    assert_eq!(files.serve(&[]).text().ask("SET a 1"), "OK");
}

#[test]
fn serve_names_the_converter() {
    let files = Files::new("# Redis\nbind 127.0.0.1\n");
    for arguments in
        [&["serve", "--config", "redis.conf"][..], &["serve", "redis.conf"], &["redis.conf"]]
    {
        let (code, _, error) = files.run(arguments);
        assert!(code == 2 && error.contains("`kvorum convert-config redis.conf`"), "{error}");
    }
}

mod programs {
    use super::*;

    #[test]
    fn every_directive_of_the_real_servers_is_known() {
        let others = [program("redis8", "redis-server"), program("valkey", "valkey-server")];
        for server in others.into_iter().flatten().chain(["redis-server".to_owned()]) {
            let redis = Redis::start_program(&server, &[]);
            let mut cli = Command::new("redis-cli");
            cli.args(["-u", &format!("redis://{}", redis.address()), "CONFIG", "GET", "*"]);
            let all = String::from_utf8(cli.run().stdout).unwrap();
            let all: Vec<&str> = all.lines().collect();
            assert!(all.len() > 300, "{server}: {all:?}");
            let unknown =
                all.iter().step_by(2).filter(|it| !kvorum_config::redis_conf::is_directive(it));
            assert_eq!(unknown.collect::<Vec<_>>(), [""; 0].each_ref(), "{server}");
            let lines: String =
                all.chunks(2).map(|it| format!("{} \"{}\"\n", it[0], it[1])).collect();
            let report = Files::new(lines).convert().report;
            assert!(!report.contains("unknown directive"), "{server}: {report}");
        }
    }
}
