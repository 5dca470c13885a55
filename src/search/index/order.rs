//! The order of a document's words, against which phrases are tested.
//!
//! Each *token* is the position of a word or a stem among the document's text cells, so most take
//! one byte. A stem follows its word. A higher token starts a value of a text field.

/// The memory of an order beyond its tokens.
const ORDER_BYTES: usize = 32;

/// An element of the order.
#[derive(Clone, Copy)]
pub enum Token {
    /// The position of a text cell.
    Cell(u32),
    /// The start of a value in the text field with this ordinal.
    Value(u16),
}

pub struct WordOrder {
    /// The tokens, each in `width` little-endian bytes.
    bytes: Box<[u8]>,
    width: u8,
    /// The number of text cells.
    cells: u32,
}

impl Token {
    fn number(self, cells: u32) -> u32 {
        match self {
            Token::Cell(position) => position,
            Token::Value(ordinal) => cells + u32::from(ordinal),
        }
    }
}

fn width_of(tokens: &[Token], cells: u32) -> u8 {
    let ordinals = tokens.iter().filter(|token| matches!(token, Token::Value(_)));
    match ordinals.map(|token| token.number(cells)).max().unwrap_or(cells) {
        ..=0xff => 1,
        0x100..=0xffff => 2,
        _ => 4,
    }
}

impl WordOrder {
    pub fn new(tokens: &[Token], cells: u32) -> WordOrder {
        let width = width_of(tokens, cells);
        let mut bytes = Vec::with_capacity(tokens.len() * usize::from(width));
        for token in tokens {
            bytes.extend_from_slice(&token.number(cells).to_le_bytes()[..width.into()]);
        }
        WordOrder { bytes: bytes.into(), width, cells }
    }

    /// Returns the memory that some tokens will take.
    pub fn bytes_for(tokens: &[Token], cells: u32) -> usize {
        ORDER_BYTES + tokens.len() * usize::from(width_of(tokens, cells))
    }

    pub fn bytes(&self) -> usize {
        ORDER_BYTES + self.bytes.len()
    }

    #[inline]
    pub fn tokens(&self) -> impl ExactSizeIterator<Item = Token> {
        self.bytes.chunks_exact(self.width.into()).map(|bytes| {
            let number = match *bytes {
                [only] => only.into(),
                [low, high] => u16::from_le_bytes([low, high]).into(),
                _ => bytes.first_chunk().map_or(0, |it| u32::from_le_bytes(*it)),
            };
            match number.checked_sub(self.cells).and_then(|it| it.try_into().ok()) {
                Some(ordinal) => Token::Value(ordinal),
                None => Token::Cell(number),
            }
        })
    }
}
