//! Converts the output of `--help` to Markdown.

use std::process::Stdio;

use crate::support::process::Run as _;
use crate::support::server::kvorum;

/// The indentation of a flag's description in clap's long help.
const DESCRIPTION: &str = "          ";

/// A flag or a positional argument.
#[derive(Clone, PartialEq)]
pub struct Flag {
    pub heading: String,
    pub syntax: String,
    pub meaning: String,
}

/// The long help of one command.
#[derive(Default)]
pub struct Help {
    pub usage: String,
    /// The text before and after the flags, as Markdown.
    pub about: String,
    pub flags: Vec<Flag>,
    pub subcommands: Vec<String>,
}

impl Help {
    /// Runs `kvorum help` for a command such as `shard move`.
    pub fn of(command: &str) -> Help {
        let mut program = kvorum();
        program.arg("help").args(command.split_whitespace());
        let output = program.env("COLUMNS", "100").stdin(Stdio::null()).run();
        assert!(output.status.success(), "kvorum help {command}");
        let text = String::from_utf8(output.stdout).expect("UTF-8");
        let mut help = Help::default();
        let mut about = Vec::new();
        let lines: Vec<_> = text.lines().map(str::trim_end).collect();
        for section in lines.chunk_by(|_, next| next.is_empty() || next.starts_with(' ')) {
            let (heading, body) = (section[0].trim_end_matches(':'), &section[1..]);
            let has_flags = body.first().is_some_and(|line| starts_flag(line));
            if heading.starts_with("Usage: ") {
                let forms = section.iter().filter_map(|line| line.get("Usage: ".len()..));
                help.usage = forms.collect::<Vec<_>>().join("\n");
            } else if heading == "Commands" {
                let names = body.iter().filter_map(|line| line.get(2..)?.split(' ').next());
                let names = names.filter(|name| !["", "help"].contains(name));
                help.subcommands = names.map(str::to_owned).collect();
            } else if has_flags && !help.usage.is_empty() {
                let flags = body.chunk_by(|_, next| !starts_flag(next));
                help.flags.extend(flags.map(|lines| Flag::parse(heading, lines)));
            } else {
                about.extend(section);
            }
        }
        help.flags.retain(|flag| !flag.syntax.ends_with("--help"));
        help.about = paragraphs(&about);
        help
    }
}

fn starts_flag(line: &str) -> bool {
    !line.starts_with(DESCRIPTION) && line.trim_start().starts_with(['-', '<', '['])
}

impl Flag {
    fn parse(heading: &str, lines: &[&str]) -> Flag {
        // A command without long help has each description on the line of its flag.
        let first = lines[0].trim();
        let (syntax, start) = first.split_once("  ").unwrap_or((first, ""));
        let lines: Vec<_> = [start].iter().chain(&lines[1..]).map(|line| line.trim()).collect();
        let text = escape(lines.join("\n").trim());
        let meaning = text.replace("\n\n", "<br>").replace("\n- ", "<br>- ").replace('\n', " ");
        Flag { heading: heading.to_owned(), syntax: syntax.replace(['<', '>'], ""), meaning }
    }
}

/// Formats lines as paragraphs, and indented lines as code.
fn paragraphs(lines: &[&str]) -> String {
    let kind = |line: &str| line.chars().next().map(|first| first == ' ');
    let blocks = lines.chunk_by(|a, b| kind(a) == kind(b)).filter(|block| !block[0].is_empty());
    let format = |block: &[&str]| {
        let lines = block.iter().map(|line| line.strip_prefix("  ").unwrap_or(line));
        let text = lines.collect::<Vec<_>>().join("\n");
        if block[0].starts_with(' ') {
            return format!("```text\n{text}\n```\n\n");
        }
        // clap removes the period of a summary.
        let period = if text.ends_with(['.', ':']) { "" } else { "." };
        format!("{}{period}\n\n", escape(&text))
    };
    blocks.map(format).collect()
}

/// Escapes Markdown's markup, except within backticks.
pub fn escape(text: &str) -> String {
    let (mut escaped, mut is_code) = (String::new(), false);
    for c in text.chars() {
        is_code ^= c == '`';
        if !is_code && r"\<*~$".contains(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}
