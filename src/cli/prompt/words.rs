//! Help, completion and hints for the prompt's commands.

use kvorum_commands::data_commands;
use kvorum_protocol::NodeId;

/// One verb of the text protocol.
struct Verb {
    name: &'static str,
    /// The argument syntax; empty if there are no arguments.
    arguments: &'static str,
    meaning: &'static str,
}

const fn verb(name: &'static str, arguments: &'static str, meaning: &'static str) -> Verb {
    Verb { name, arguments, meaning }
}

const VERBS: [Verb; 24] = [
    verb("GET", "key", "get the value of a key"),
    verb("SET", "key value [NX|XX] [EX seconds]", "set the value of a key"),
    verb("DELETE", "key", "delete a key"),
    verb("SETEX", "key seconds value", "set a value and its TTL"),
    verb("EXPIRE", "key seconds", "set the TTL of a key"),
    verb("PERSIST", "key", "remove the TTL of a key"),
    verb("TTL", "key", "get the TTL of a key in seconds"),
    verb("INCR", "key [by]", "increment an integer"),
    verb("VERSION", "key", "get the version of a key; 0 if absent"),
    verb("CAS", "key version value", "set a value if the version matches"),
    verb("LIST", "prefix [limit=N] [after=key]", "list the keys with a prefix, in order"),
    verb("SELECT", "database", "use another database, from 0 to 15"),
    verb("WHO_IS_LEADER", "", "get the address of the leader"),
    verb("QUORUM", "w=<n|majority|all> r=<n|majority>", "set the write or read quorum"),
    verb("TRANSFER", "[id]", "transfer leadership"),
    verb("MEMBER", "add id=client/peer|remove id|promote id|demote id", "change the members"),
    verb("STATUS", "", "get the Raft status of this node"),
    verb("INFO", "[section]", "get the statistics of this node"),
    verb("MEMBERS", "", "list the members and their addresses"),
    verb("SNAPSHOT", "", "take a snapshot on this node"),
    verb("AUTH", "user password", "authenticate"),
    verb("PING", "", "check the connection"),
    verb("HELP", "[command]", "list the commands, or describe one"),
    verb("QUIT", "", "exit; also EXIT or Ctrl-D"),
];

const QUORUMS: [&str; 4] = ["w=majority", "w=all", "r=majority", "r=1"];

impl Verb {
    fn help(&self) -> String {
        format!("  {:<40} {}\n", format!("{} {}", self.name, self.arguments), self.meaning)
    }
}

/// Returns the help text, one verb per line.
pub(super) fn help() -> String {
    let verbs: String = VERBS.iter().map(Verb::help).collect();
    verbs
        + "  Redis commands that read or write keys work too: DEL a b, KEYS *, MGET a b\n  \
             Quote an argument that contains spaces: SET greeting \"hello, world\"\n"
}

/// Returns the help line of one verb.
pub(super) fn help_for(name: &[u8]) -> Option<String> {
    VERBS.iter().find(|verb| name.eq_ignore_ascii_case(verb.name.as_bytes())).map(Verb::help)
}

/// Completes the last word of `line`. Returns its start offset and the candidates.
pub(super) fn complete(line: &str, voters: &[NodeId]) -> (usize, Vec<String>) {
    let start = line.rfind(' ').map_or(0, |space| space + 1);
    let word = &line[start..];
    let begins = |candidate: &str| {
        candidate.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
    };
    let Some((name, _)) = line.split_once(' ') else {
        let verbs = VERBS.iter().filter(|verb| begins(verb.name));
        let completed = |verb: &Verb| {
            let space = if verb.arguments.is_empty() { "" } else { " " };
            format!("{}{space}", verb.name)
        };
        let mut candidates: Vec<String> = verbs.map(completed).collect();
        // The verbs come first: GET is typed more often than GETRANGE.
        if candidates.is_empty() {
            let others = data_commands().filter(|(name, _)| begins(name));
            candidates.extend(others.map(|(name, _)| format!("{} ", name.to_ascii_uppercase())));
        }
        return (start, candidates);
    };
    let candidates: Vec<String> = match &name.to_ascii_uppercase()[..] {
        "QUORUM" => QUORUMS.map(str::to_owned).to_vec(),
        "TRANSFER" => voters.iter().map(NodeId::to_string).collect(),
        _ => Vec::new(),
    };
    (start, candidates.into_iter().filter(|candidate| begins(candidate)).collect())
}

/// Returns the remaining arguments for a line that ends in a space.
pub(super) fn hint(line: &str) -> Option<String> {
    let mut typed = line.strip_suffix(' ')?.split(' ');
    let name = typed.next()?;
    if line.contains(['"', '\'']) {
        return None;
    }
    let verb = VERBS.iter().find(|verb| verb.name.eq_ignore_ascii_case(name))?;
    let typed = typed.count();
    // Optional arguments may come in any order, so the hint ends with the first one.
    if verb.arguments.split(' ').take(typed).any(|argument| argument.starts_with('[')) {
        return None;
    }
    let rest = verb.arguments.split(' ').skip(typed).collect::<Vec<_>>().join(" ");
    (!rest.is_empty()).then_some(rest)
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::Limits;
    use kvorum_protocol::text::{self, Line};

    use super::*;

    #[test]
    fn every_verb_of_the_help_is_one_and_none_is_missing() {
        let limits = Limits::default();
        for Verb { name, .. } in
            VERBS.iter().filter(|verb| !["INFO", "SELECT"].contains(&verb.name))
        {
            let line = format!("{name}\n");
            let (parsed, _) = text::parse(line.as_bytes(), 0, &limits).unwrap().unwrap();
            let is_unknown = matches!(parsed, Err(text::LineError::UnknownVerb(_)));
            assert!(!is_unknown, "{name}");
            assert_eq!(*name == "QUIT", parsed == Ok(Line::Quit), "{name}");
        }
        let mut listed = Vec::new();
        text::encode_help(&mut listed);
        let listed = String::from_utf8(listed).unwrap();
        let listed = listed.trim_end().strip_prefix("HELP ").unwrap();
        // A watch has a command of its own.
        for usage in listed.split(" | ").filter(|usage| !usage.starts_with("WATCH ")) {
            let usage = usage.split(" (").next().expect("there is always one");
            assert!(help().contains(&format!("  {usage} ")), "{usage} is not in:\n{}", help());
        }
    }

    #[test]
    fn words_are_completed_where_they_belong() {
        let voters = [NodeId(1), NodeId(12), NodeId(3)];
        let complete = |line: &str| complete(line, &voters);
        assert_eq!(complete("g"), (0, vec!["GET ".to_owned()]));
        assert_eq!(complete("getd"), (0, vec!["GETDEL ".to_owned()]));
        assert_eq!(complete("Pi"), (0, vec!["PING".to_owned()]));
        assert_eq!(complete("").1.len(), VERBS.len());
        assert_eq!(complete("y"), (0, vec![]));
        assert_eq!(complete("\u{e4}"), (0, vec![]));
        assert_eq!(complete("transfer 1"), (9, vec!["1".to_owned(), "12".to_owned()]));
        assert_eq!(complete("QUORUM w=m"), (7, vec!["w=majority".to_owned()]));
        assert_eq!(complete("QUORUM w=all r=1"), (13, vec!["r=1".to_owned()]));
        assert_eq!(complete("GET G"), (4, vec![]));
    }

    #[test]
    fn a_hint_shows_the_arguments_that_are_missing() {
        for (line, expected) in [
            ("SET ", Some("key value [NX|XX] [EX seconds]")),
            ("set k ", Some("value [NX|XX] [EX seconds]")),
            ("SET k v NX ", None),
            ("SET k", None),
            ("SET \"my ", None),
            ("PING ", None),
            ("nonsense ", None),
            ("QUORUM w=all ", Some("r=<n|majority>")),
            ("", None),
        ] {
            assert_eq!(hint(line).as_deref(), expected, "{line:?}");
        }
    }
}
