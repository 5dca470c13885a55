//! Finds the propagated commands that kvorum cannot apply.

use kvorum_commands::CommandNumber;
use kvorum_protocol::command::Call;

use super::replay::is;

/// The most bytes of a command's name that a message shows.
const NAME_BYTES_SHOWN: usize = 64;

/// Checks the commands of one source.
#[derive(Default)]
pub(crate) struct Screen {
    /// The source's Bloom filters are those of Valkey, which are never imported. A later write to
    /// one would create a filter that lacks the earlier items.
    pub(crate) has_valkey_filters: bool,
}

impl Screen {
    /// Returns the reason if kvorum cannot apply a [translated](super::replay::translate) command.
    pub(crate) fn check(&mut self, words: &[&[u8]]) -> Result<(), String> {
        let name = words[0];
        if name.get(..3).is_some_and(|family| is(family, "BF.")) {
            // Valkey propagates the creation of every filter as one of these commands.
            let mut options = words.iter().skip(2).take_while(|word| !is(word, "ITEMS"));
            self.has_valkey_filters |=
                is(name, "BF.LOAD") || is(name, "BF.INSERT") && options.any(|it| is(it, "SEED"));
            if self.has_valkey_filters {
                return Err("kvorum cannot store a Bloom filter of Valkey".into());
            }
        }
        let mut call = Vec::with_capacity(64);
        Call::encode(0, [name].into_iter(), &mut call);
        if CommandNumber::of_call(Call::written(&call)) == CommandNumber::default() {
            let name = name[..name.len().min(NAME_BYTES_SHOWN)].to_ascii_uppercase();
            return Err(format!("kvorum has no command {}", name.escape_ascii()));
        }
        Ok(())
    }
}
