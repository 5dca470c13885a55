//! The scripts and function libraries that a command passes to the interpreter.

use kvorum_protocol::resp::Arguments;

use super::Permissions;

/// A script invocation.
#[derive(Clone, Copy, Debug)]
pub struct Script<'a> {
    /// The hexadecimal SHA-1 of the source, by which clients call the script.
    pub name: &'a [u8],
    /// The Lua source.
    pub source: &'a [u8],
    /// `KEYS`, followed by `ARGV`.
    pub arguments: Arguments<'a>,
    /// The number of arguments that are keys.
    pub keys: usize,
    /// The source is a library, and `name` one of its functions.
    pub is_function: bool,
    /// The user whose permissions apply. `None` allows every command that scripts may call.
    pub user: Option<&'a dyn Permissions>,
}

/// The metadata of a function library.
#[derive(Clone, Debug, Default)]
pub struct Library {
    /// Its name.
    pub name: String,
    /// Its functions, in the order in which they are registered.
    pub functions: Vec<Function>,
}

/// One function.
#[derive(Clone, Debug)]
pub struct Function {
    /// Its name: letters, digits and underscores.
    pub name: String,
    /// The optional description.
    pub description: Option<Vec<u8>>,
    /// Its flags.
    pub flags: Vec<&'static str>,
    /// False if the function is declared read-only.
    pub may_write: bool,
}
