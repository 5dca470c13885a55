//! Parses the command line: the overview help, connection flags before the subcommand, and usage
//! errors.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Args as _, Command, CommandFactory as _, FromArgMatches as _};
use kvorum_config::{closest_name, setting_of_redis};

use crate::Cli;
use crate::output::JsonFlag;
use crate::prompt::is_redis_command;
use crate::servers::KeyFlags;

/// The output of `kvorum --help`. It fits a terminal of 80 by 24.
const OVERVIEW: &str = "\
{about}

Usage: kvorum [CONNECTION FLAGS] COMMAND [ARGUMENTS]
       kvorum [SERVER FLAGS]                  the same as `kvorum serve`

Commands:
  Server     serve, demo
  Keys       get, set, delete, incr, expire, ttl, list, keys, watch, lock
  Prompt     cli
  Cluster    ping, status, top, member, transfer, machine, shard
  Security   user, certificates
  Data       backup, restore, recover, snapshot, wal, repair
  Migration  import, export, verify, convert-config
  Tools      bench, completions, man

Common connection flags:
  -u, --servers LIST   HOST:PORT, /PATH or URL [default: 127.0.0.1:6379]
  -p, --port PORT      Server port

`kvorum help` describes each command in one line. `kvorum COMMAND -h` lists its
flags, and --help adds details and examples. --version prints the version.
";

/// The end of `kvorum help`.
pub(super) const CONVENTIONS: &str = "\
    Connection flags and --json can come before or after the command. --json changes neither \
    errors nor exit codes. In JSON, a key or value that is not UTF-8 is in key_base64 or \
    value_base64.\n\n\
    The exit code is 0 after success, 1 after a failure, and 2 if the command line, the \
    configuration or the request is invalid. Standard error gives the cause.\n\n\
    The commands from `get` to `lock` use the database of --database, and cover all groups of a \
    sharded store. \
    `member`, `transfer`, `snapshot` and `top` act on the one group that --servers names. Only \
    `status` accepts servers of unrelated clusters.";

/// Formats the end of a command's long help. Each line holds the arguments of one `kvorum` command.
pub(super) fn examples(lines: &[&str]) -> String {
    let heading = if lines.len() == 1 { "Example:" } else { "Examples:" };
    lines.iter().fold(heading.to_owned(), |text, line| text + "\n  kvorum " + line)
}

pub(super) fn parse(words: Vec<OsString>) -> Result<Cli, clap::Error> {
    let mut root = Cli::command();
    if words.get(1..).is_none_or(|arguments| arguments != ["help"]) {
        root = root.help_template(OVERVIEW);
    }
    let (words, command) = move_connection_flags(&root, words)?;
    refuse_host_flag(&words, command)?;
    let command = command.clone();
    let matches = root.try_get_matches_from_mut(words);
    let matches = matches.map_err(|error| improve_suggestion(error, &command))?;
    Cli::from_arg_matches(&matches)
}

/// Rejects redis-cli's `-h HOST`, which would print the help and exit with code 0.
fn refuse_host_flag(words: &[OsString], command: &Command) -> Result<(), clap::Error> {
    let connects = command.get_arguments().any(|flag| flag.get_id() == "servers");
    let options = words.split(|word| word == "--").next().unwrap_or_default();
    let is_host = |[flag, next]: &[OsString; 2]| {
        flag == "-h"
            && !next.as_encoded_bytes().starts_with(b"-")
            && command.find_subcommand(next).is_none()
    };
    if (connects || command.has_subcommands()) && options.array_windows().any(is_host) {
        let message = "-h prints the help, and takes no host; use --servers HOST:PORT";
        return Err(clap::Error::raw(ErrorKind::UnknownArgument, message));
    }
    Ok(())
}

/// Moves connection flags and `--json` from before a subcommand to after it. Also returns that
/// subcommand.
fn move_connection_flags(
    root: &Command,
    words: Vec<OsString>,
) -> Result<(Vec<OsString>, &Command), clap::Error> {
    let connection = KeyFlags::augment_args(JsonFlag::augment_args(Command::new("connection")));
    let (mut command, mut at) = (root, 1);
    let (mut path, mut moved, mut flags) = (Vec::new(), Vec::new(), Vec::new());
    while let Some(word) = words.get(at).filter(|_| command.has_subcommands()) {
        let start = at;
        at += 1;
        if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
            path.push(word.clone());
        } else if let Some((flag, has_value)) = find_flag(&connection, &word.to_string_lossy()) {
            let takes_value = flag.get_action().takes_values() && !flag.is_require_equals_set();
            at += usize::from(takes_value && !has_value && at < words.len());
            moved.extend_from_slice(&words[start..at]);
            flags.push(flag);
        } else {
            at = start;
            break;
        }
    }
    let accepts = |flag: &&Arg| command.get_arguments().any(|it| it.get_long() == flag.get_long());
    let connects = command.get_arguments().any(|flag| flag.get_id() == "servers");
    let rest = words.get(at..).unwrap_or_default();
    let is_name = |word: &OsString| !word.as_encoded_bytes().starts_with(b"-");
    let moved = match flags
        .iter()
        .find(|flag| !accepts(flag) || !connects && flag.get_long() != Some("json"))
    {
        None => moved,
        // The unknown subcommand is the actual mistake, so let clap report that.
        Some(flag) if command.has_subcommands() && !accepts(flag) => match rest.first() {
            Some(word) if is_name(word) => Vec::new(),
            _ => moved,
        },
        Some(_) if path.is_empty() => moved,
        Some(flag) => {
            let (command, flag) = (path.join(" ".as_ref()), flag.get_long().unwrap_or_default());
            let message = format!("--{flag} cannot precede `{}`", command.display());
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
        }
    };
    let program = words.first().cloned();
    Ok((
        program.into_iter().chain(path).chain(moved).chain(rest.iter().cloned()).collect(),
        command,
    ))
}

/// Returns the flag that `word` names, and whether the word includes its value.
fn find_flag<'c>(command: &'c Command, word: &str) -> Option<(&'c Arg, bool)> {
    let mut flags = command.get_arguments();
    if let Some(long) = word.strip_prefix("--") {
        let name = long.split('=').next();
        return Some((flags.find(|flag| flag.get_long() == name)?, long.contains('=')));
    }
    let mut letters = word.strip_prefix('-')?.chars();
    let letter = letters.next()?;
    Some((flags.find(|flag| flag.get_short() == Some(letter))?, letters.next().is_some()))
}

/// Replaces clap's suggestions, which include names that are only vaguely similar.
fn improve_suggestion(mut error: clap::Error, command: &Command) -> clap::Error {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let tip = match error.kind() {
        ErrorKind::UnknownArgument => {
            let takes_dashes = text(ContextKind::Suggested).contains("as a value");
            let tip = flag_tip(&text(ContextKind::InvalidArg), command);
            if tip.is_none() && takes_dashes {
                error.remove(ContextKind::SuggestedArg);
                return error;
            }
            tip
        }
        ErrorKind::InvalidSubcommand => command_tip(&text(ContextKind::InvalidSubcommand), command),
        _ => return error,
    };
    for kind in [ContextKind::SuggestedArg, ContextKind::SuggestedSubcommand] {
        error.remove(kind);
    }
    let tips = tip.into_iter().map(Into::into).collect();
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    error
}

fn flag_tip(flag: &str, command: &Command) -> Option<String> {
    let names: Vec<&str> = command.get_arguments().filter_map(Arg::get_long).collect();
    let (serves, connects) = (names.contains(&"listen"), names.contains(&"servers"));
    if command.get_name() == "set" && ["EX", "PX", "NX", "XX"].contains(&&*flag.to_uppercase()) {
        return Some("use --ttl and --if-absent, or `kvorum cli SET ...`".to_owned());
    }
    if names.contains(&"against") && flag.contains("://") {
        return Some("use --against URL".to_owned());
    }
    if serves && !flag.starts_with('-') {
        return file_tip(flag);
    }
    let name = flag.strip_prefix('-')?.trim_start_matches('-');
    let is_bench = command.get_name() == "bench";
    let tip = match name {
        "servers" | "u" if serves => {
            "it belongs to client commands such as `kvorum get`; a server takes --listen HOST:PORT"
        }
        "p" if serves => {
            "a server takes --listen HOST:PORT; for a prompt, run `kvorum cli -p PORT`"
        }
        "port" | "host" | "bind" if serves => "use --listen HOST:PORT",
        "n" if is_bench => "use --requests COUNT",
        "r" if is_bench => "use --key-space KEYS",
        "d" if is_bench => "use --value-bytes BYTES",
        "s" | "server" if is_bench => "use --servers HOST:PORT",
        "port" | "host" | "endpoints" if connects => "use --servers HOST:PORT",
        "s" | "socket" | "unix-socket" if connects => "use --servers /PATH",
        "a" | "pass" | "password" if serves || connects => "use --password-file FILE",
        "cacert" | "cert" | "key" if connects => {
            "use --tls-ca-cert-file, --tls-cert-file and --tls-key-file"
        }
        _ => {
            let of_redis = setting_of_redis(name).filter(|_| serves);
            let name = of_redis.or_else(|| closest_name(name, &names))?;
            return Some(format!("did you mean --{}?", name.replace('_', "-")));
        }
    };
    Some(tip.to_owned())
}

fn command_tip(name: &str, parent: &Command) -> Option<String> {
    let visible = parent.get_subcommands().filter(|command| !command.is_hide_set());
    let names: Vec<&str> = visible.map(Command::get_name).collect();
    let is_own = names.iter().any(|own| own.eq_ignore_ascii_case(name));
    if names.contains(&"cli") && !is_own && is_redis_command(name.as_bytes()) {
        return Some(format!("to run a Redis command, use `kvorum cli {name} ...`"));
    }
    if parent.get_name() == "snapshot" && ["save", "status", "restore"].contains(&name) {
        return Some("use `kvorum backup`, `kvorum snapshot verify` or `kvorum restore`".into());
    }
    let closest = closest_name(name, &names).map(|name| format!("did you mean '{name}'?"));
    closest.or_else(|| file_tip(name))
}

/// Returns the tip for a configuration file without a flag, as `redis-server` takes it.
fn file_tip(file: &str) -> Option<String> {
    match file.rsplit_once('.')?.1 {
        "conf" => {
            Some(format!("convert a Redis configuration with `kvorum convert-config {file}`"))
        }
        "toml" => Some(format!("use --config {file}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        format!("kvorum {line}").split(' ').map(OsString::from).collect()
    }

    fn usage_error(line: &str) -> String {
        let error = parse(words(line)).unwrap_err();
        assert!(error.use_stderr());
        crate::error::one_line(&error)
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_overview_names_every_command() {
        let listed: Vec<&str> = OVERVIEW.split([' ', ',', '\n']).collect();
        for command in Cli::command().get_subcommands().filter(|it| !it.is_hide_set()) {
            assert!(listed.contains(&command.get_name()), "{}", command.get_name());
        }
    }

    #[test]
    fn every_command_has_examples_that_parse() {
        for command in Cli::command().get_subcommands().filter(|it| !it.is_hide_set()) {
            let examples = command
                .get_after_long_help()
                .unwrap_or_else(|| panic!("{command} has no example"))
                .to_string();
            for line in examples.lines().skip(1) {
                assert!(line.len() <= 80, "a terminal would wrap {line}");
                let arguments = line.trim_start_matches("  kvorum ").split(" >").next().unwrap();
                let arguments = arguments.split(" | ").next().unwrap();
                // Every other part is quoted.
                let parts = arguments.split('\'').zip([false, true].into_iter().cycle());
                let words = parts
                    .flat_map(|(part, is_quoted)| part.split(move |it| it == ' ' && !is_quoted));
                let words = std::iter::once("kvorum").chain(words).filter(|it| !it.is_empty());
                parse(words.map(Into::into).collect()).expect(line);
            }
        }
    }

    #[test]
    fn the_word_serve_may_be_left_out() {
        let cli = parse(words("--tls required --password-file get --listen a:1")).unwrap();
        assert_eq!(cli.serve.listen.as_deref(), Some("a:1"));
        assert_eq!(cli.serve.password_file.as_deref(), Some("get"));
        assert_eq!(cli.serve.tls.as_deref(), Some("required"));
        assert!(cli.command.is_none());
        assert!(parse(words("--listen a:1 get k")).is_err());
    }

    #[test]
    fn connection_flags_may_precede_the_subcommand() {
        for (line, expected) in [
            ("-p 7000 --tls get k", "get -p 7000 --tls k"),
            ("-p7000 member --user=ada list", "member list -p7000 --user=ada"),
            ("-u get del get", "del -u get get"),
            ("--json -p 7000 get k", "get --json -p 7000 k"),
            ("--servers a snapshot", "snapshot --servers a"),
            ("-p 7000 bench -P 16", "bench -p 7000 -P 16"),
        ] {
            let root = Cli::command();
            assert_eq!(move_connection_flags(&root, words(line)).unwrap().0, words(expected));
            parse(words(line)).unwrap();
        }
    }

    #[test]
    fn a_usage_error_is_one_line() {
        for (line, expected) in [
            ("--lissen a:1", "unexpected argument '--lissen' found; tip: did you mean --listen?"),
            ("--port 7000", "tip: use --listen HOST:PORT"),
            ("serve --port=7000", "tip: use --listen HOST:PORT (see 'kvorum serve --help')"),
            ("--servers a:1", "tip: it belongs to client commands"),
            ("serve --maxmemory 1gb", "tip: did you mean --memory-max?"),
            ("get k --server a", "tip: did you mean --servers?"),
            ("get k -a secret", "tip: use --password-file FILE"),
            ("bench -s db1", "tip: use --servers HOST:PORT"),
            ("bench -n 1000", "tip: use --requests COUNT"),
            ("bench -h db1 -p 7000", "takes no host"),
            ("-h db1 set k v", "takes no host"),
            ("-n 1000 bench", "--database cannot precede `bench`"),
            ("-p 7000 demo", "--port cannot precede `demo`"),
            ("-p 7000 mget a b", "tip: to run a Redis command, use `kvorum cli mget ...`"),
            ("set k v EX 10", "tip: use --ttl"),
            ("member", "requires a subcommand"),
            ("get", "<KEY>"),
            ("serve --id", "--id <N>"),
            ("serve --id 1 --id 2", "cannot be used multiple times"),
            ("stauts", "unrecognized subcommand 'stauts'; tip: did you mean 'status'?"),
            ("GET k", "tip: did you mean 'get'?"),
        ] {
            let error = usage_error(line);
            assert!(!error.contains('\n') && error.contains(expected), "{error}");
        }
        for line in ["serve --save 60", "--peers a", "start", "member lend"] {
            let error = usage_error(line);
            assert!(!error.contains("tip"), "{error}");
        }
    }
}
