//! The command line: `kvorum serve` (also plain `kvorum`) and the other subcommands.
//!
//! Exit codes:
//!
//! - 0: success.
//! - 1: failure, with the reason in one line on standard error.
//! - 2: an invalid command line or configuration, or a request that is invalid for the cluster.

mod access;
mod address;
mod backup;
mod certificates;
mod client;
mod confirmation;
mod demo;
mod downloads;
mod error;
mod escaping;
mod list;
mod lock;
mod machine;
mod manual;
mod member;
mod migrate;
mod output;
mod prompt;
mod repair;
mod restore;
mod serve;
mod server_error;
mod servers;
mod shard;
mod snapshot;
mod snapshot_file;
mod status;
mod supervisor;
mod top;
mod transfer;
mod usage;
mod user;
mod wal;
mod watch;

use std::process::ExitCode;
use std::sync::LazyLock;

use clap::builder::ArgPredicate::IsPresent;
use clap::{CommandFactory as _, Parser, Subcommand};
use kvorum_protocol::cluster_version;

use access::AccessFlags;
use error::Error;
use kvorum_bench as bench;
use kvorum_config::{ServeFlags, redacted};
use kvorum_server::{self as server, Tone};
use servers::ClientError;
use usage::examples;
use wal::WalCommand;

/// The output of `--version`, after the program's name.
static LONG_VERSION: LazyLock<String> = LazyLock::new(|| {
    format!("{} (cluster version {})", env!("CARGO_PKG_VERSION"), cluster_version::NEWEST)
});

/// A Redis-compatible key-value server that replicates with Raft
#[derive(Debug, Parser)]
#[command(name = "kvorum", version, long_version = LONG_VERSION.as_str())]
#[command(args_conflicts_with_subcommands = true, max_term_width = 100)]
#[command(after_long_help = usage::CONVENTIONS)]
// `kvorum serve --help` lists the server flags.
#[command(mut_args = |flag| flag.hide(true))]
struct Cli {
    #[command(flatten)]
    serve: ServeFlags,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a server node
    ///
    /// Every flag can also be set in the environment (KVORUM_LISTEN for --listen; lists are
    /// comma-separated) or in the TOML file given by --config (listen = "..."; lists are arrays).
    /// Flags override the environment, which overrides the file. A SIZE is a number of bytes or has
    /// a unit: k, m and g are powers of 1000; kb, mb, gb, KiB, MiB and GiB are powers of 1024. A
    /// TIME is 0 or has the unit ms, s, m, h or d. A true|false flag takes its value after an
    /// equals sign.
    ///
    /// Once the node is ready, it prints a line such as `kvorum ready id=1 listen=127.0.0.1:6379`
    /// on standard output. Logs go to standard error. The certificates, the password file and the
    /// secrets are reloaded within ten seconds of a change. SIGHUP reloads them at once, and
    /// reopens the audit log.
    #[command(after_long_help = examples(&[
        "serve --data /var/lib/kvorum --memory-max 4GiB",
        "serve --config kvorum.toml",
    ]))]
    Serve(Box<ServeFlags>),
    /// Print the value of a key
    ///
    /// Prints the value unchanged, followed by a newline. If the key does not exist, prints
    /// NOT_FOUND on standard error and exits with code 1. For other types than strings, use `kvorum
    /// cli`.
    ///
    /// --json prints `{"key":"k","value":"v","version":7}`.
    #[command(after_long_help = examples(&["get greeting"]))]
    Get(client::GetFlags),
    /// Set the value of a key (alias: put)
    ///
    /// If a condition fails, stores nothing, prints CONFLICT and the key's version on standard
    /// error, and exits with code 1.
    #[command(alias = "put")]
    #[command(after_long_help = examples(&["set --ttl 10m session:17 Ada"]))]
    Set(client::SetFlags),
    /// Delete keys (alias: del)
    ///
    /// Deletes the given keys atomically, so in a sharded store they must be in one slot. If none
    /// of them exists, prints NOT_FOUND on standard error and exits with code 1.
    ///
    /// --json prints `{"deleted":2}`.
    #[command(alias = "del")]
    #[command(after_long_help = examples(&["delete --prefix session:"]))]
    Delete(client::DeleteFlags),
    /// Increment an integer and print the result
    ///
    /// A key that does not exist counts as 0. --json prints `{"key":"k","value":8}`.
    #[command(after_long_help = examples(&["incr visits"]))]
    Incr(client::IncrFlags),
    /// Set or remove the TTL of a key
    ///
    /// If the key does not exist, prints NOT_FOUND on standard error and exits with code 1.
    #[command(after_long_help = examples(&["expire session:17 10m"]))]
    Expire(client::ExpireFlags),
    /// Print the TTL of a key in seconds, or none
    ///
    /// If the key does not exist, prints NOT_FOUND on standard error and exits with code 1.
    ///
    /// --json prints `{"key":"k","ttl_ms":59000}`, with null for a key that does not expire.
    #[command(after_long_help = examples(&["ttl session:17"]))]
    Ttl(client::TtlFlags),
    /// List the keys that start with a prefix, in order
    ///
    /// Prints one key per line. Newlines and other control characters are escaped as in the text
    /// protocol. --json prints one `{"key":"k"}` per line.
    #[command(after_long_help = examples(&["list --values --limit 10 session:"]))]
    List(list::ListFlags),
    /// List the keys that match a glob-style pattern, in order
    ///
    /// Prints the keys as `kvorum list` does. It reads them in pages, so it does not block the
    /// server.
    #[command(after_long_help = examples(&["keys 'user:*:name'"]))]
    Keys(list::KeysFlags),
    /// Stream changes to the keys that start with a prefix
    ///
    /// Prints one line per change, as in the text protocol: SET version key value, DELETE version
    /// key, or EXPIRED version key. The watch resumes after a failover. RESET means that the
    /// history no longer has every change: all existing keys follow, and any other key has been
    /// deleted.
    ///
    /// A COMMAND receives the change in WATCH_KIND (set, deleted, expired, evicted or reset),
    /// WATCH_KEY, WATCH_VERSION and WATCH_VALUE, and the value on standard input too. A value with
    /// more than 100000 bytes or a NUL byte is passed only on standard input. The command runs as
    /// under `kvorum lock`, but the next change does not wait for its background children. When the
    /// watch ends, they get the signal that ended it (SIGTERM after an error), and SIGKILL after
    /// --grace.
    ///
    /// So that the command can run kvorum, it also gets the servers, TLS settings and credentials
    /// in KVORUM_* variables, including KVORUM_PASSWORD.
    #[command(after_long_help = examples(&["watch config/ -- ./reload.sh"]))]
    Watch(watch::WatchFlags),
    /// Run a command while holding a distributed lock
    ///
    /// Waits for the lock, runs the command in its own process group, and holds the lock until the
    /// command and all its children have exited. A daemon that calls setsid is neither awaited nor
    /// signalled. The command receives KVORUM_LOCK_NAME, KVORUM_LOCK_DATABASE, and the fencing
    /// token in KVORUM_LOCK_TOKEN. It can use the terminal, but a job suspended with Ctrl-Z does
    /// not renew its lock.
    ///
    /// The exit code is the command's, or 128 plus the signal that killed it, but never 0 after a
    /// lost lock. It is 1, with LOCKED and the holder on standard error, if the lock was not free
    /// within --wait.
    ///
    /// SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1 and SIGUSR2 are passed on to all the command's
    /// processes. If a signal kills the command, the remaining processes get SIGTERM. If `kvorum
    /// lock` is killed, they get SIGKILL immediately. If the lock is deleted or its lease is
    /// revoked, they get SIGTERM, and SIGKILL 0.5 s later; the next holder may already be running.
    ///
    /// A second process, `kvorum supervise`, sends these signals. It cannot do so if it is killed
    /// too, if the machine is paused, or if the command runs as another user. To be safe in those
    /// cases, check the fencing token wherever the command writes.
    #[command(after_long_help = examples(&[
        "lock --wait 0 --hold-at-least 5m nightly -- ./report.sh",
    ]))]
    Lock(lock::LockFlags),
    #[command(hide = true)]
    Supervise(supervisor::SuperviseFlags),
    /// Check that a server is reachable, and print PONG
    ///
    /// Succeeds even if the cluster has no leader.
    #[command(after_long_help = examples(&["ping -u 127.0.0.1:6379"]))]
    Ping(client::PingFlags),
    /// Show the status of all members
    ///
    /// Queries the given servers first, then the other members, in all groups of a sharded store. A
    /// server that does not report its status has the role `silent`, and the exit code is 1 if it
    /// is one of --servers. An address that no longer belongs to a member has the role `removed`,
    /// which is not a failure. A missing leader is reported on standard error, and does not change
    /// the exit code.
    ///
    /// The column `conditions` shows lasting problems, and standard error has their remedies.
    /// While there is a leader, the exit code is also 1 if one of --servers is unfit, as with a
    /// full disk.
    ///
    /// A running server is also `silent` if authentication or the TLS handshake fails. Standard
    /// error has the cause.
    ///
    /// The column `version` shows the release and the cluster version, such as 0.1.6/12.
    #[command(after_long_help = examples(&[
        "status -u db1,db2,db3 --tls-ca-cert-file ca.crt --user admin",
    ]))]
    Status(status::StatusFlags),
    /// Show live load, lag, and the busiest commands and keys
    ///
    /// Refreshes every second; press q or Ctrl-C to exit. Hot keys are estimated by sampling
    /// requests. Without a terminal, prints one frame, as with --once.
    #[command(after_long_help = examples(&["top --once"]))]
    Top(top::TopFlags),
    /// List, add and remove cluster members
    #[command(subcommand, arg_required_else_help = false)]
    #[command(after_long_help = examples(&["member add 4=db4:6379/db4:7379"]))]
    Member(member::MemberCommand),
    /// Add, remove, replace and drain the machines of a store that runs with --groups
    ///
    /// A change prints its plan, asks for confirmation on a terminal, and waits for the result. The
    /// store continues if the command is interrupted; run it again to follow the work.
    ///
    /// With --json, a change prints its plan as an object with `changes` and `machines`.
    #[command(subcommand, arg_required_else_help = false)]
    #[command(after_long_help = examples(&["machine add 4=db4:6379/db4:7379", "machine list"]))]
    Machine(machine::MachineCommand),
    /// Add and remove groups, and move slots between them
    ///
    /// A sharded store divides the 16384 hash slots of Redis Cluster among several Raft groups.
    /// --servers may name any of them.
    ///
    /// `balance`, `move` and `remove` print their plan, ask for confirmation on a terminal, and
    /// wait for the moves. A move has at most 1 GiB, unless one slot is larger. Slots that a lease
    /// pins are skipped with a warning. The moves continue if the command is interrupted: run it
    /// again to follow them, and to finish a `remove`. Another plan is refused meanwhile, unless a
    /// group of these moves is down. The exit code is 2 after a refusal, which changes nothing, and
    /// 1 if a move fails.
    ///
    /// With --json, these three print the plan as an object with `moves`, `groups` and `pinned`,
    /// and then one object for each move that ends.
    #[command(subcommand, arg_required_else_help = false)]
    #[command(after_long_help = examples(&["shard add db4:6379", "shard balance"]))]
    Shard(shard::ShardCommand),
    /// List, add, change and remove users
    #[command(subcommand, arg_required_else_help = false)]
    #[command(after_long_help = examples(&[
        "user add app --write 'app:*' --new-password-file app.password",
    ]))]
    User(user::UserCommand),
    /// Transfer leadership to another voter
    ///
    /// Waits for the new leader. Exits with code 1 if the transfer does not complete within
    /// --timeout-ms.
    #[command(after_long_help = examples(&["transfer --to 2"]))]
    Transfer(transfer::TransferFlags),
    /// Run commands at a prompt, from a pipe or from the arguments
    ///
    /// On a terminal, lines are parsed as in redis-cli, with history and completion; HELP lists the
    /// commands. Piped lines use the text protocol, in which a value is the rest of the line,
    /// unless --redis is given. Each line that is not blank gets one reply line, and the exit code
    /// is 1 if a request fails. A last line without a newline runs if the input is a file, but not
    /// from a pipe, whose writer may have crashed.
    ///
    /// The prompt follows the leader for writes, and fails over to another server. A write whose
    /// connection was lost is not retried, and the reply reports its outcome as unknown. In a
    /// sharded store, it follows MOVED, and commands on all keys, such as SCAN, fail.
    ///
    /// It accepts the Redis commands on keys, INFO, PUBLISH, ACL, and the commands of the text
    /// protocol, whose reply format it uses. Use redis-cli for MULTI, SUBSCRIBE and CONFIG.
    /// Ctrl-C interrupts a blocking command.
    #[command(after_long_help = examples(&["cli HSET user:1 name Ada"]))]
    Cli(prompt::PromptFlags),
    /// Run a temporary three-node cluster on this machine
    ///
    /// Prints example commands, then elections, crashes and restarts as they happen. The data is
    /// deleted on exit. With --shards, runs several groups, and first shows a rebalance and a
    /// failover under load.
    #[command(after_long_help = examples(&["demo --shards 3"]))]
    Demo(demo::DemoFlags),
    #[command(hide = true)]
    DemoNode(Box<demo::NodeFlags>),
    #[command(after_long_help = examples(&[
        "bench --preload --key-space 1000 --seconds 5",
        "bench --follow --spread-reads --svg failover.svg",
        "bench --preload --beside 127.0.0.1:6380 --beside-protocol resp",
        "bench --pipeline 16 --command 'HSET bench:__rand_int__ name __data__'",
        "bench --command MULTI --command 'INCR bench:jobs' --command EXEC",
    ]))]
    Bench(Box<BenchFlags>),
    /// Search, dump or verify a write-ahead log or an archive
    ///
    /// Modifies nothing. Works on the directories of a running node, or on a copy.
    #[command(subcommand, arg_required_else_help = false)]
    #[command(after_long_help = examples(&["wal find /mnt/archive --command FLUSHALL"]))]
    Wal(WalCommand),
    /// Truncate a member's damaged log, to recover it from the cluster
    ///
    /// The member must be stopped. An intact log is not changed. The member's vote and the index of
    /// its last acknowledged entry are preserved. If they cannot be determined, nothing is changed,
    /// the exit code is 1, and the member must be replaced.
    #[command(after_long_help = examples(&["repair --data /var/lib/kvorum"]))]
    Repair(repair::RepairFlags),
    /// Create a CA and TLS certificates
    #[command(subcommand, arg_required_else_help = false)]
    #[command(after_long_help = examples(&["certificates new --host db1"]))]
    Certificates(certificates::CertificatesCommand),
    /// Take a snapshot now, or verify a snapshot file
    ///
    /// Each of the given servers takes a snapshot, whose index is printed once it is durable. Nodes
    /// also take snapshots automatically as their logs grow.
    #[command(after_long_help = examples(&["snapshot verify monday.backup"]))]
    Snapshot(snapshot::SnapshotFlags),
    /// Back up a running cluster to a file, a bucket or a pipe
    ///
    /// Downloads a point-in-time snapshot, which includes every write acknowledged so far, from the
    /// first server that responds. FILE appears only after it is complete and verified. The backup
    /// of a sharded store has one snapshot of each group.
    ///
    /// With -, the summary goes to standard error, and only the exit code 0 shows that the output
    /// is complete.
    #[command(after_long_help = examples(&[
        "backup monday.backup",
        "backup s3://backups/monday.kv",
        "backup - | age -r RECIPIENT >monday.backup.age",
    ]))]
    Backup(backup::BackupFlags),
    #[command(after_long_help = examples(&[
        "restore monday.backup --data restored",
        "restore s3://backups/kvorum --config kvorum.toml",
        "restore s3://backups/kvorum --dry-run",
    ]))]
    Restore(restore::RestoreFlags),
    #[command(after_long_help = examples(&["recover monday.backup --key 'user:*' --dry-run"]))]
    Recover(migrate::RecoverFlags),
    #[command(after_long_help = examples(&["export --format rdb dump.rdb"]))]
    Export(migrate::ExportFlags),
    #[command(after_long_help = examples(&[
        "import dump.rdb",
        "import --from redis://old:6379 --follow",
    ]))]
    Import(migrate::ImportFlags),
    #[command(after_long_help = examples(&["verify --against redis://old:6379"]))]
    Verify(migrate::live::verify::VerifyFlags),
    #[command(after_long_help = examples(&["convert-config redis.conf >kvorum.toml"]))]
    ConvertConfig(migrate::config::ConvertFlags),
    /// Print a shell completion script
    ///
    /// bash: add `source <(kvorum completions bash)` to ~/.bashrc. zsh: save the script as _kvorum
    /// in a directory of $fpath. fish: save it as ~/.config/fish/completions/kvorum.fish.
    #[command(after_long_help = examples(&["completions zsh >_kvorum"]))]
    Completions(manual::CompletionsFlags),
    /// Print the man page, or write all man pages to a directory
    ///
    /// To read the page, run `kvorum man | man -l -`. After `kvorum man /usr/local/share/man/man1`,
    /// `man kvorum` and `man kvorum-serve` work.
    #[command(after_long_help = examples(&["man >kvorum.1"]))]
    Man(manual::ManFlags),
}

#[derive(Debug, clap::Args)]
#[command(mut_arg("servers", |flag| flag.short('u')))]
#[command(mut_arg("protocol", |flag| flag.default_value_if("command", IsPresent, "resp")))]
struct BenchFlags {
    #[command(flatten, next_help_heading = "Connection")]
    port: servers::PortFlag,
    #[command(flatten, next_help_heading = None)]
    args: bench::Args,
    /// Send this Redis command instead of GET and SET; implies --protocol resp. If repeated, each
    /// request consists of all the commands, in order
    ///
    /// Quote the whole command for the shell, and its arguments as in redis-cli. Each
    /// `__rand_int__` becomes a new 12-digit number below --key-space, as in redis-benchmark.
    /// `__key__` becomes a key that is the same throughout the request, and `__data__` a value of
    /// --value-bytes. A request fails if any of its replies contains an error. If the first request
    /// to be answered fails, the run stops, but the server may still execute all requests in
    /// flight.
    #[arg(long, value_name = "TEMPLATE")]
    #[arg(conflicts_with_all = ["get", "set", "delete", "ttl", "queue", "check", "wait"])]
    #[arg(conflicts_with_all = ["follow", "read_quorum"])]
    command: Vec<bench::CommandTemplate>,
    #[command(flatten, next_help_heading = "Connection")]
    access: AccessFlags,
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let result = match usage::parse(std::env::args_os().collect()) {
        Ok(cli) => run(cli),
        // clap returns --help and --version as errors.
        Err(text) if !text.use_stderr() => text.print().map_err(Error::of_listing),
        Err(error) => Err(Error::Usage(error)),
    };
    let code = match result {
        Ok(()) | Err(Error::ListingClosed) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&error);
            error.exit_code()
        }
    };
    server::finish_log();
    code
}

fn run(cli: Cli) -> Result<(), Error> {
    match cli.command {
        None => serve::run(&cli.serve),
        Some(Command::Serve(flags)) => serve::run(&flags),
        Some(Command::Get(flags)) => client::get(&flags),
        Some(Command::Set(flags)) => client::set(&flags),
        Some(Command::Delete(flags)) => client::delete(&flags),
        Some(Command::Incr(flags)) => client::incr(&flags),
        Some(Command::Expire(flags)) => client::expire(&flags),
        Some(Command::Ttl(flags)) => client::ttl(&flags),
        Some(Command::List(flags)) => list::run(&flags),
        Some(Command::Keys(flags)) => list::keys(&flags),
        Some(Command::Ping(flags)) => client::ping(&flags),
        Some(Command::Watch(flags)) => watch::run(&flags),
        Some(Command::Lock(flags)) => lock::run(&flags),
        Some(Command::Supervise(flags)) => supervisor::run(&flags),
        Some(Command::Status(flags)) => status::run(&flags),
        Some(Command::Top(flags)) => top::run(&flags),
        Some(Command::Member(command)) => member::run(&command),
        Some(Command::Machine(command)) => machine::run(&command),
        Some(Command::Shard(command)) => shard::run(&command),
        Some(Command::User(command)) => user::run(&command),
        Some(Command::Transfer(flags)) => transfer::run(&flags),
        Some(Command::Cli(flags)) => prompt::run(&flags),
        Some(Command::Demo(flags)) => demo::run(&flags),
        Some(Command::DemoNode(flags)) => demo::run_node(&flags),
        Some(Command::Bench(flags)) => run_bench(*flags),
        Some(Command::Wal(command)) => wal::run(&command),
        Some(Command::Repair(flags)) => repair::run(&flags),
        Some(Command::Certificates(command)) => certificates::run(&command),
        Some(Command::Snapshot(flags)) => snapshot::run(&flags),
        Some(Command::Backup(flags)) => backup::run(&flags),
        Some(Command::Restore(flags)) => restore::run(&flags),
        Some(Command::Recover(flags)) => migrate::recover(&flags),
        Some(Command::Export(flags)) => migrate::export(&flags),
        Some(Command::Import(flags)) => migrate::import(&flags),
        Some(Command::Verify(flags)) => migrate::live::verify::run(&flags),
        Some(Command::ConvertConfig(flags)) => migrate::config::run(&flags),
        Some(Command::Completions(flags)) => manual::completions(&flags, &Cli::command()),
        Some(Command::Man(flags)) => manual::man(&flags, Cli::command()),
    }
}

fn run_bench(BenchFlags { mut args, command, port, mut access }: BenchFlags) -> Result<(), Error> {
    (args.servers, access.url) = port.resolve(&args.servers).map_err(Error::Usage)?;
    servers::refuse_database(&access.url).map_err(Error::Usage)?;
    if args.servers.iter().any(|server| server.contains('/')) {
        let reason = "the benchmark connects only over TCP; use HOST:PORT, or redis-benchmark -s";
        return Err(Error::Usage(servers::invalid("--servers", reason)));
    }
    if !args.beside.is_empty() {
        let invalid = |reason| Error::Usage(servers::invalid("--beside", reason));
        let (beside, url) =
            address::parse_servers(&args.beside.join(","), None).map_err(invalid)?;
        if url != access.url && url != address::UrlSettings::default() {
            return Err(invalid("both sides must use the same TLS settings and credentials"));
        }
        args.beside = beside;
    }
    args.access = access.options().map_err(ClientError::from)?;
    if command.is_empty() {
        return Ok(bench::run(&args)?);
    }
    let invalid = |reason: &str| Error::Usage(servers::invalid("--command", reason));
    if args.protocol != bench::Protocol::Resp {
        return Err(invalid("it needs the protocol resp; remove --protocol"));
    }
    if args.beside_protocol.is_some_and(|it| it != bench::Protocol::Resp) {
        return Err(invalid("it needs the protocol resp; remove --beside-protocol"));
    }
    if bench::CommandTemplate::has_open_transaction(&command) {
        return Err(invalid("MULTI has no EXEC; add --command EXEC"));
    }
    Ok(bench::run_commands(&args, &command)?)
}

fn print_error(error: &Error) {
    match error {
        Error::Exited(_) => {}
        Error::NotFound | Error::Conflict(_) | Error::Locked(_) => {
            server::say(format!("{error}\n").as_bytes());
        }
        error => server::say_event(Tone::Error, &without_passwords(error.to_string())),
    }
}

/// Hides each argument that may contain a password. A misplaced URL can reach any error message,
/// for example as a file name.
fn without_passwords(mut message: String) -> String {
    for argument in std::env::args_os() {
        let argument = argument.to_string_lossy();
        let value = match argument.strip_prefix('-') {
            Some(long) if long.starts_with('-') => long.split_once('=').unwrap_or_default().1,
            Some(short) => short.get(1..).unwrap_or_default().trim_start_matches('='),
            None => &argument,
        };
        // clap reports only the first element of an invalid list.
        for value in [value, value.split(',').next().unwrap_or_default()] {
            if let Some(redacted) = redacted(value) {
                message = message.replace(value, &redacted);
            }
        }
    }
    message
}
