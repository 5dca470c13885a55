//! Adds whitespace to canonical text.

use crate::value::{Json, string_end};

/// The options of `JSON.GET`. The default leaves the text as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout<'a> {
    /// Starts a line once for each level.
    pub indent: &'a [u8],
    /// Ends a line.
    pub newline: &'a [u8],
    /// Follows the colon after a name.
    pub space: &'a [u8],
}

impl Layout<'_> {
    /// Returns the formatted text, or `None` if it is longer than `bytes_max`.
    pub fn format(&self, value: Json<'_>, bytes_max: usize) -> Option<Vec<u8>> {
        let (text, mut out) = (value.text(), Vec::new());
        let (mut at, mut depth) = (0, 0_usize);
        while at < text.len() {
            let end = if text[at] == b'"' { string_end(text, at) } else { at + 1 };
            out.extend_from_slice(&text[at..end]);
            let opens = matches!(text[at], b'[' | b'{');
            let closes = matches!(text.get(end), Some(b']' | b'}'));
            depth = (depth + usize::from(opens)).saturating_sub(closes.into());
            let (gap, levels) = match text[at] {
                b':' => (self.space, 0),
                byte if byte == b',' || opens != closes => (self.newline, depth),
                _ => (&[][..], 0),
            };
            if out.len() + gap.len() + levels * self.indent.len() > bytes_max {
                return None;
            }
            out.extend_from_slice(gap);
            out.extend(self.indent.iter().cycle().take(levels * self.indent.len()));
            at = end;
        }
        Some(out)
    }
}
