//! Renders the response of a read in slices, between which entries may be applied.
//!
//! A response shows one version of the state. A read of the catalog takes a snapshot first. Keys
//! have no cheap snapshot, so a [`Listing`] follows their changes until it has all keys.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{self, Poll, Waker};

use kvorum_state::store::tier::{Waiter, fetch};

use super::{Context, Listing, Read};
use crate::response::{Checked, Response};

/// The work of one slice, in bytes of JSON. It takes less than a millisecond.
pub const SLICE_BYTES: usize = 256 << 10;

/// The work for an element beyond its bytes, even if the response omits it.
pub(crate) const ELEMENT_BYTES: usize = 1 << 10;

/// The result of a slice.
pub enum Slice {
    /// The response, without its index.
    Last(Response),
    /// Another slice can follow at once.
    Partial,
    /// The waiter is woken when the cold values of the slice have arrived.
    Fetching,
}

#[derive(Default)]
pub(crate) enum Stage {
    #[default]
    New,
    Listing(Box<Listing>),
    /// A coroutine that owns its data. It only awaits its [`Budget`], so it needs no runtime.
    Encoding(Rc<Budget>, Pin<Box<dyn Future<Output = Checked>>>),
    Done(Response),
}

/// The progress of a read.
#[derive(Default)]
pub struct Rendering {
    stage: Stage,
    bytes: usize,
    /// The prefixes of a listing. Nothing else in a response depends on the user.
    parts: Option<Rc<[String]>>,
}

impl Rendering {
    /// Whether later entries no longer affect the response.
    #[must_use]
    pub fn has_version(&self) -> bool {
        matches!(self.stage, Stage::Encoding(..))
    }

    /// Whether it must start again, because the user's permissions have changed.
    #[must_use]
    pub fn is_outdated(&self, context: &Context<'_>) -> bool {
        self.parts.as_deref().is_some_and(|it| it != context.listable_parts())
    }

    /// Returns the memory that it will probably need.
    #[must_use]
    pub fn expected_bytes(&self) -> Option<usize> {
        if let Stage::Listing(listing) = &self.stage { listing.expected_bytes() } else { None }
    }

    /// Returns its approximate memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the memory that its next slice may add, apart from one large element.
    #[must_use]
    pub fn slice_bytes(&self) -> usize {
        if let Stage::Listing(listing) = &self.stage { listing.growth_max() } else { SLICE_BYTES }
    }

    /// Restores the size of its slices. A backlog that grew during a wait for memory must not
    /// enlarge them.
    pub fn reset_slices(&mut self) {
        if let Stage::Listing(listing) = &mut self.stage {
            listing.reset_slices();
        }
    }

    /// Does one slice of the work.
    pub fn advance(&mut self, read: &Read, context: &Context<'_>, waiter: Waiter) -> Slice {
        let store = &context.state.store;
        loop {
            let next = match &mut self.stage {
                Stage::New if fetch(store, waiter, &|each| read.needed_items(context, each)) => {
                    (read.begin)(context)
                }
                Stage::New => return Slice::Fetching,
                Stage::Listing(listing) => {
                    let result = listing.advance(context, waiter);
                    self.bytes = listing.elements.bytes();
                    self.parts = Some(Rc::clone(&listing.parts));
                    match result {
                        Ok(Some(slice)) => return slice,
                        result => result.map(|_| listing.encode()),
                    }
                }
                Stage::Encoding(budget, encoding) => {
                    match encoding.as_mut().poll(&mut task::Context::from_waker(Waker::noop())) {
                        Poll::Ready(result) => result.map(Stage::Done),
                        Poll::Pending => {
                            // A listing frees its elements while it encodes them.
                            self.bytes = self.bytes.max(SLICE_BYTES + budget.total_bytes.get());
                            let checked = context.check_memory(self.bytes);
                            return checked.map_or_else(Slice::Last, |()| Slice::Partial);
                        }
                    }
                }
                Stage::Done(_) => unreachable!("the response is returned at once"),
            };
            match next {
                Ok(Stage::Done(response)) | Err(response) => return Slice::Last(response),
                Ok(stage) => self.stage = stage,
            }
        }
    }
}

/// The work that a coroutine has done.
#[derive(Default)]
pub(crate) struct Budget {
    /// The work of this slice.
    spent: Cell<usize>,
    /// The size of the added elements.
    total_bytes: Cell<usize>,
}

impl Budget {
    /// Like [`spend`](Budget::spend), for an element that is added to the response.
    pub async fn add(&self, bytes: usize) {
        self.total_bytes.update(|total| total + bytes);
        self.spend(bytes).await;
    }

    /// Counts the work for an element of this size, and ends the slice if it is full.
    pub async fn spend(&self, bytes: usize) {
        self.spent.update(|spent| spent + ELEMENT_BYTES + bytes);
        poll_fn(|_| {
            if self.spent.get() < SLICE_BYTES {
                return Poll::Ready(());
            }
            self.spent.set(0);
            Poll::Pending
        })
        .await;
    }
}
