//! The ways in which a power cut loses unsynced data.

use rand::RngExt;
use rand::rngs::StdRng;

/// The effect of a power cut on unsynced data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// All unsynced data is lost.
    All,
    /// All unsynced data survives.
    Nothing,
    /// Each write and each directory operation survives independently.
    Some,
    /// Each written sector and each directory operation survives independently.
    Torn,
    /// A prefix of each file's writes survives, with the last one torn, as on a device that
    /// preserves order. A prefix of the directory operations survives too.
    Tail,
}

impl Loss {
    pub const EACH: [Loss; 5] = [Loss::All, Loss::Nothing, Loss::Some, Loss::Torn, Loss::Tail];
}

/// Which of a sequence of operations survive a power cut.
pub struct Keep {
    loss: Loss,
    /// The last one that survives with [`Loss::Tail`], perhaps in part.
    last: Option<usize>,
}

impl Keep {
    pub fn new(loss: Loss, count: usize, rng: &mut StdRng) -> Keep {
        let last = (loss == Loss::Tail && count > 0).then(|| rng.random_range(0..count));
        Keep { loss, last }
    }

    pub fn is_last(&self, number: usize) -> bool {
        self.last == Some(number)
    }

    pub fn keeps(&self, number: usize, rng: &mut StdRng) -> bool {
        match self.loss {
            Loss::All => false,
            Loss::Nothing => true,
            Loss::Some | Loss::Torn => rng.random_bool(0.5),
            Loss::Tail => self.last.is_some_and(|last| number <= last),
        }
    }
}
