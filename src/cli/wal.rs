//! `kvorum wal`.

use std::io::{self, BufWriter, Write};
use std::path::PathBuf;

use serde_json::{Value, json};

use super::Error;
use super::json::{JsonFlag, number_or_string};
use crate::wal::{dump, outline, verify};

#[derive(Debug, clap::Subcommand)]
pub(super) enum WalCommand {
    /// Print every record, the entries of each batch, and a summary
    ///
    /// If the log is damaged, prints the records before the damage and exits with code 1.
    Dump {
        /// Omit the entries of batches
        #[arg(long)]
        brief: bool,
        #[command(flatten)]
        json: JsonFlag,
        /// The data directory of a node
        directory: PathBuf,
    },
    /// Verify the checksums and print a summary
    ///
    /// If the log is damaged, reports the file, offset and index, and exits with code 1. A torn
    /// record at the end was never acknowledged, and does not count as damage.
    Verify {
        #[command(flatten)]
        json: JsonFlag,
        /// The data directory of a node
        directory: PathBuf,
    },
}

pub(super) fn run(command: &WalCommand) -> Result<(), Error> {
    let (WalCommand::Dump { json, .. } | WalCommand::Verify { json, .. }) = command;
    let mut out: Box<dyn Write> = Box::new(BufWriter::new(io::stdout().lock()));
    if json.is_set {
        out = Box::new(JsonLines { out, line: Vec::new() });
    }
    let result = match command {
        WalCommand::Dump { brief: false, directory, .. } => dump(directory, &mut out),
        WalCommand::Dump { brief: true, directory, .. } => outline(directory, &mut out),
        WalCommand::Verify { directory, .. } => verify(directory, &mut out),
    };
    // Print the records before the damage ahead of the error.
    out.flush()?;
    result?;
    Ok(())
}

/// Converts each line of a dump to JSON.
struct JsonLines {
    out: Box<dyn Write>,
    /// The incomplete line.
    line: Vec<u8>,
}

impl Write for JsonLines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if let Some(line) = self.line.strip_suffix(b"\n") {
                writeln!(self.out, "{}", to_json(&String::from_utf8_lossy(line)))?;
                self.line.clear();
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn to_json(line: &str) -> Value {
    if let Some((index, entry)) = line.strip_prefix("  ").and_then(|rest| rest.split_once(' ')) {
        return json!({ "type": "entry", "index": number_or_string(index), "entry": entry });
    }
    // Only the summary has `end`, whose path may contain spaces.
    let (line, mut object) = match line.split_once(" end=") {
        Some((line, end)) => {
            let (end, torn) = end.rsplit_once(" torn (").map_or((end, false), |it| (it.0, true));
            (line, json!({ "type": "summary", "end": end, "torn": torn }))
        }
        None if !line.contains('=') => return json!({ "type": "note", "note": line }),
        None => (line, json!({})),
    };
    for word in line.split(' ') {
        match word.split_once('=') {
            // These are hexadecimal, even if all digits happen to be decimal.
            Some((name @ ("cluster" | "crc" | "prev"), value)) => object[name] = value.into(),
            Some((name, value)) => object[name] = number_or_string(value),
            None if word.ends_with(".log") => {
                (object["type"], object["file"]) = ("segment".into(), word.into());
            }
            None => object["type"] = word.to_ascii_lowercase().into(),
        }
    }
    object
}
