//! Converts a `redis.conf` to kvorum's settings.
//!
//! `source` reads the file and its includes. `users`, `network` and `server` each take the
//! directives of their subject and add settings and notes to the [`Conversion`]. `catalog`
//! explains every directive that is left, so none is dropped silently.
//!
//! Where kvorum has no exact equivalent, the conversion follows three rules and adds a note:
//!
//! - it gives no client access that Redis refuses;
//! - it evicts no key that Redis's policy protects;
//! - it prints no password, and the TOML has no password hash either.

mod catalog;
mod equivalents;
mod network;
mod server;
mod source;
mod users;

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::path::Path;

pub use catalog::is_directive;
pub use source::ConvertError;
use source::{Directive, Directives};

/// The width at which the report is wrapped.
const REPORT_COLUMNS: usize = 100;

/// The result of a conversion.
#[derive(Debug, Default)]
pub struct Conversion {
    settings: Vec<(&'static str, toml::Value)>,
    commands: Vec<String>,
    acl_report: String,
    /// Steps that the operator must take, and behaviour that differs.
    differences: Vec<String>,
    unsupported: Vec<String>,
    /// The names of the directives that are not needed, by reason.
    unneeded: BTreeMap<&'static str, Vec<String>>,
}

/// Converts the configuration in `path`.
///
/// # Errors
/// A file is unreadable, or has a line that Redis would reject too.
pub fn convert(path: &Path) -> Result<Conversion, ConvertError> {
    let mut directives = Directives::read(path)?;
    let mut conversion = Conversion::default();
    let anonymous = users::convert(&mut directives, &mut conversion)?;
    conversion.acl_report = conversion.report();
    network::convert(&mut directives, anonymous, &mut conversion)?;
    server::convert(&mut directives, &mut conversion)?;
    catalog::explain(directives, &mut conversion);
    Ok(conversion)
}

impl Conversion {
    /// Returns the file for `kvorum serve --config`.
    #[must_use]
    pub fn toml(&self) -> String {
        self.settings.iter().map(|(name, value)| format!("{name} = {value}\n")).collect()
    }

    /// Returns the commands that create the users, one per line, in the syntax of `redis-cli`.
    #[must_use]
    pub fn acl_commands(&self) -> String {
        self.commands.iter().map(|command| format!("{command}\n")).collect()
    }

    /// Returns the part of the [report](Conversion::report) that concerns users.
    #[must_use]
    pub fn acl_report(&self) -> &str {
        &self.acl_report
    }

    /// Returns the differences, and the directives that are not supported or not needed.
    #[must_use]
    pub fn report(&self) -> String {
        let unneeded = self.unneeded.iter();
        let unneeded = unneeded.map(|(reason, names)| format!("{reason}: {}", names.join(", ")));
        let mut report = String::new();
        for (heading, notes) in [
            ("Not needed", &unneeded.collect()),
            ("Not supported", &self.unsupported),
            ("Check before you switch", &self.differences),
        ] {
            if !notes.is_empty() {
                report += &format!("\n{heading}:\n");
                notes.iter().for_each(|note| wrap(note, &mut report));
            }
        }
        report
    }

    fn set(&mut self, name: &'static str, value: impl Into<toml::Value>) {
        self.settings.push((name, value.into()));
    }

    /// Notes a step for the operator, or a difference in behaviour.
    fn differs(&mut self, subject: impl fmt::Display, note: impl fmt::Display) {
        self.differences.push(format!("{subject}: {note}"));
    }

    fn lacks(&mut self, directive: &Directive, note: impl fmt::Display) {
        self.unsupported.push(format!("{directive}: {note}"));
    }

    fn omits(&mut self, directive: &Directive, reason: &'static str) {
        self.unneeded.entry(reason).or_default().push(directive.name.clone());
    }
}

/// Appends a note as an indented list item. Escapes control characters, which come from the file.
fn wrap(note: &str, report: &mut String) {
    let mut line = "  -".to_owned();
    for word in note.split(' ') {
        if line.len() + 1 + word.len() > REPORT_COLUMNS && line.len() > "  -".len() {
            writeln!(report, "{line}").expect("writing to a String cannot fail");
            line = "   ".to_owned();
        }
        line.push(' ');
        for character in word.chars() {
            match character.is_control() {
                true => line.extend(character.escape_default()),
                false => line.push(character),
            }
        }
    }
    writeln!(report, "{line}").expect("writing to a String cannot fail");
}
