//! Provides the text on which a command runs, and stores its changes. That text is a whole
//! document, or an excerpt of a large one.

use kvorum_collections::{Collection, Kind};
use kvorum_json::{Excerpt, Json, Match, Need, Path, Splice};
use kvorum_protocol::cluster_version::Rules;

use super::{Call, JsonResult, OTHER_TYPE, SCAN_WORK};
use crate::data::collection;
use crate::keyspace::{Keyspace, KeyspaceMut, LazyValue};

/// A document whose text is not read yet.
#[derive(Clone, Copy)]
pub(super) struct Stored<'k>(LazyValue<'k>);

impl<'k> Stored<'k> {
    #[inline]
    pub fn json(self) -> Json<'k> {
        Json::new(self.0.get().bytes())
    }

    pub fn text_len(self) -> usize {
        self.0.size()
    }
}

/// A text, and the path within it.
pub(super) enum Target<'a> {
    Whole(Json<'a>, &'a Path),
    Excerpt(Box<Excerpt>),
}

impl Target<'_> {
    #[inline]
    pub fn json(&self) -> Json<'_> {
        match self {
            Target::Whole(document, _) => *document,
            Target::Excerpt(excerpt) => Json::new(&excerpt.text),
        }
    }

    #[inline]
    pub fn path(&self) -> &Path {
        match self {
            Target::Whole(_, path) => path,
            Target::Excerpt(excerpt) => &excerpt.path,
        }
    }

    /// Returns the numbers of a match's children that are left out before and after its text.
    pub fn omitted(&self) -> [usize; 2] {
        if let Target::Excerpt(excerpt) = self { excerpt.omitted } else { [0; 2] }
    }

    /// Returns the change of the document, given the changed text, if any.
    #[inline]
    pub fn change(self, text: Option<Vec<u8>>) -> JsonResult<Change> {
        Ok(match (self, text) {
            (_, None) => Change::None,
            (Target::Whole(..), Some(text)) => Change::Text(text),
            (Target::Excerpt(excerpt), Some(text)) => Change::Splice(excerpt.splice(&text)?),
        })
    }
}

/// The change of a document.
pub(super) enum Change {
    None,
    Text(Vec<u8>),
    Splice(Splice),
}

impl Change {
    /// Returns the length of the new text.
    pub fn text_len(&self) -> usize {
        match self {
            Change::None => 0,
            Change::Text(text) => text.len(),
            Change::Splice(splice) => splice.text_len(),
        }
    }

    /// Changes the document, which keeps its TTL and its lease.
    pub fn store(self, keys: &mut dyn KeyspaceMut, key: &[u8], event: &'static str) {
        match self {
            Change::None => {}
            Change::Text(text) => {
                let new = Collection::Packed(Kind::Json, text);
                collection::update(keys, key, Kind::Json, event, |document| *document = new);
            }
            Change::Splice(splice) => {
                keys.splice(key, &splice);
                collection::notify(keys, Kind::Json, event, key);
            }
        }
    }
}

impl Call<'_, '_> {
    /// Returns the document at a key.
    #[inline]
    pub(super) fn find<'k>(
        &mut self,
        keys: &'k dyn Keyspace,
        key: &[u8],
    ) -> JsonResult<Option<Stored<'k>>> {
        let Some(found) = keys.find(key) else { return Ok(None) };
        if found.value.kind() != Some(Kind::Json) {
            return Err(OTHER_TYPE.into());
        }
        self.work.allow(found.value.size());
        Ok(Some(Stored(found.value)))
    }

    /// Returns the part of a document that a command needs.
    #[inline]
    pub(super) fn target<'a>(
        &mut self,
        document: Stored<'a>,
        path: &'a Path,
        need: Need<'_>,
    ) -> JsonResult<Target<'a>> {
        if let Some(large) = document.0.large_document()
            && Rules::of(self.reply.cluster_version).outlines_documents
            && (!path.is_root() || matches!(need, Need::Children(_)))
            && let Some(excerpt) = path.excerpt(large.document(), need, &mut self.work)?
        {
            return Ok(Target::Excerpt(excerpt.into()));
        }
        Ok(Target::Whole(self.whole(document)?, path))
    }

    /// Returns the text of a document. That of a large one may have to be assembled.
    #[inline]
    pub(super) fn whole<'a>(&mut self, document: Stored<'a>) -> JsonResult<Json<'a>> {
        if document.0.large_document().is_some()
            && Rules::of(self.reply.cluster_version).outlines_documents
        {
            self.work.spend(document.text_len() / SCAN_WORK)?;
        }
        Ok(document.json())
    }

    /// Returns the matches, and counts one pass over each.
    #[inline]
    pub(super) fn matches<'t>(&mut self, target: &'t Target<'_>) -> JsonResult<Vec<Match<'t>>> {
        self.select(target.path(), target.json())
    }
}
