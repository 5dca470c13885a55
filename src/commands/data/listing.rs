//! Replies that list consecutive elements of a collection, such as those of `LRANGE` and `HGETALL`.
//!
//! A long listing becomes a [`LongReply`], which shares the collection's tree. Later writes copy
//! the nodes that they change, so the reply shows the collection as it was when it was read.

use std::ops::Range;
use std::sync::Arc;

use kvorum_collections::{CollectionRef, Element, Large};
use kvorum_protocol::limits::{LONG_REPLY_BYTES_MIN, REPLY_BYTES_MAX};
use kvorum_protocol::resp::{LongReply, Reply, Version};

use super::collection::put_element;
use super::list::ranks::End;
use crate::command_error::Checked;
use crate::score;

/// The form of a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// An array of list elements, members or field names.
    Names,
    /// A set of members.
    Set,
    /// An array of field values.
    Values,
    /// A map from field names to values.
    Map,
    /// Members with their scores: pairs in RESP3, and a flat array in RESP2.
    Scored,
}

/// A range of a collection, and the form in which it is listed.
#[derive(Clone, Debug)]
pub(crate) struct Listing {
    pub(crate) ranks: Range<usize>,
    /// The end of `ranks` at which the listing starts.
    pub(crate) from: End,
    pub(crate) form: Form,
}

/// Lists a whole collection.
pub(crate) fn put_all<'k>(
    reply: &mut Reply<'_>,
    collection: impl Into<CollectionRef<'k>>,
    form: Form,
) -> Checked {
    let collection = collection.into();
    Listing { ranks: 0..collection.len(), from: End::Front, form }.put(reply, collection)
}

impl Listing {
    /// Appends the listing, or leaves it in [`Reply::long`].
    pub(crate) fn put(self, reply: &mut Reply<'_>, collection: CollectionRef<'_>) -> Checked {
        if let (Some(long), CollectionRef::Large(large)) = (&mut reply.long, collection)
            && is_long(large, self.ranks.len())
        {
            **long = Some(Arc::new(LongListing { collection: large.clone(), listing: self }));
            return Ok(());
        }
        self.put_now(reply, collection)
    }

    fn put_now(&self, reply: &mut Reply<'_>, collection: CollectionRef<'_>) -> Checked {
        let final_version = reply.final_version.take();
        reply.version = final_version.unwrap_or(reply.version);
        match self.form {
            Form::Scored if final_version.is_none() => reply.pairs(self.ranks.len()),
            _ => self.put_header(reply),
        }
        let ranks = self.ranks.clone();
        match self.from {
            End::Front => collection.try_for_each(
                ranks,
                #[inline(always)]
                |it| self.put_one(reply, it),
            ),
            End::Back => collection.range(ranks).rev().try_for_each(|it| self.put_one(reply, it)),
        }
    }

    /// Appends the header in the reply's own RESP version.
    fn put_header(&self, reply: &mut Reply<'_>) {
        let count = self.ranks.len();
        match (self.form, reply.version) {
            (Form::Set, _) => reply.set(count),
            (Form::Map, _) => reply.map(count),
            (Form::Scored, Version::Resp2) => reply.array(2 * count),
            (Form::Names | Form::Values | Form::Scored, _) => reply.array(count),
        }
    }

    #[inline(always)]
    fn put_one(&self, reply: &mut Reply<'_>, element: Element<'_>) -> Checked {
        match self.form {
            Form::Names | Form::Set => put_element(reply, element.name()),
            Form::Values => put_element(reply, element.value()),
            Form::Map => {
                put_element(reply, element.name())?;
                put_element(reply, element.value())
            }
            Form::Scored => {
                if reply.version == Version::Resp3 {
                    reply.array(2);
                }
                put_element(reply, element.name())?;
                score::put(reply, element.score().unwrap_or_default());
                Ok(())
            }
        }
    }
}

/// Whether `count` elements of average size make a long reply.
pub(crate) fn is_long(collection: &Large, count: usize) -> bool {
    let summary = collection.summary();
    (summary.bytes / summary.len.max(1)).saturating_mul(count as u64) >= LONG_REPLY_BYTES_MIN as u64
}

/// Appends the neutral reply that `put` writes, or its error.
pub(crate) fn write_within_limit(out: &mut Vec<u8>, put: impl FnOnce(&mut Reply<'_>) -> Checked) {
    let start = out.len();
    if let Err(error) = put(&mut Reply::neutral(out, start + REPLY_BYTES_MAX)) {
        out.truncate(start);
        error.write(&mut Reply::new(out, Version::Resp3));
    }
}

#[derive(Debug)]
struct LongListing {
    collection: Large,
    listing: Listing,
}

impl LongReply for LongListing {
    fn write_part(
        &self,
        from: usize,
        bytes: usize,
        version: Version,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let (collection, listing) = (&self.collection.detached(), &self.listing);
        let (end, reply) = (out.len() + bytes, &mut Reply::new(out, version));
        if from == 0 {
            listing.put_header(reply);
        }
        let rest = listing.from.window(listing.ranks.clone(), from, usize::MAX);
        let elements = listing.from.walk(CollectionRef::Large(collection).range(rest));
        for (number, element) in (from..).zip(elements) {
            if reply.out.len() >= end && number > from {
                return Some(number);
            }
            listing.put_one(reply, element).expect("the reply has no size limit");
        }
        None
    }

    fn write_whole(&self, out: &mut Vec<u8>) {
        let collection = CollectionRef::Large(&self.collection);
        write_within_limit(out, |reply| self.listing.put_now(reply, collection));
    }
}
