//! `HELP command`: formats the reply of `COMMAND DOCS`.

use kvorum_client::Value;

/// Returns the syntax and summary of each command in `docs`, or of its subcommands.
pub(super) fn of_docs(docs: &Value) -> String {
    let Value::Map(commands) = docs else { return String::new() };
    let describe = |(name, command): &(Value, Value)| {
        if let Some(subcommands) = field(command, "subcommands") {
            return of_docs(subcommands);
        }
        let name = text(Some(name)).to_uppercase().replace('|', " ");
        let usage = format!("{name} {}", arguments(command, " "));
        format!("  {}\n      {}\n", usage.trim_end(), text(field(command, "summary")))
    };
    commands.iter().map(describe).collect()
}

fn arguments(parent: &Value, separator: &str) -> String {
    elements(field(parent, "arguments")).iter().map(syntax).collect::<Vec<_>>().join(separator)
}

/// Formats an argument as the Redis command reference does.
fn syntax(argument: &Value) -> String {
    let flags = elements(field(argument, "flags"));
    let has = |flag: &str| flags.iter().any(|other| other.as_bytes() == Some(flag.as_bytes()));
    let value = match text(field(argument, "type")).as_str() {
        "pure-token" => String::new(),
        "block" => arguments(argument, " "),
        "oneof" => arguments(argument, "|"),
        _ => text(field(argument, "name")),
    };
    let mut syntax = format!("{} {value}", text(field(argument, "token"))).trim().to_owned();
    if has("multiple") {
        syntax = format!("{syntax} [{syntax} ...]");
    }
    if has("optional") { format!("[{syntax}]") } else { syntax }
}

fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Map(fields) = map else { return None };
    fields.iter().find(|(key, _)| key.as_bytes() == Some(name.as_bytes())).map(|(_, value)| value)
}

fn elements(list: Option<&Value>) -> &[Value] {
    match list {
        Some(Value::Array(elements) | Value::Set(elements)) => elements,
        _ => &[],
    }
}

fn text(value: Option<&Value>) -> String {
    String::from_utf8_lossy(value.and_then(Value::as_bytes).unwrap_or_default()).into_owned()
}
