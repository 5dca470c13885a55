//! Addresses the values of a document by their positions, with or without an outline.

use std::borrow::Cow;
use std::ops::Range;

use super::Container;
use crate::value::{Json, Type, members_in};

/// A value of a document. No result depends on whether it is outlined, which differs between nodes.
#[derive(Clone, Copy, Debug)]
pub struct Node<'a>(pub(crate) Form<'a>);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Form<'a> {
    Text(Json<'a>),
    /// A container of the outline, and the outline's base text.
    Outlined(&'a Container, &'a [u8]),
}

/// Replaces some consecutive children of an array or an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Splice {
    /// The positions of the children that lead from the root to the container.
    pub(crate) route: Vec<usize>,
    pub(crate) children: Range<usize>,
    /// The new elements or members, separated by commas, and their number.
    pub(crate) text: Vec<u8>,
    pub(crate) count: usize,
}

impl<'a> From<Json<'a>> for Node<'a> {
    fn from(value: Json<'a>) -> Node<'a> {
        Node(Form::Text(value))
    }
}

impl<'a> Node<'a> {
    pub(crate) fn kind(self) -> Type {
        match self.0 {
            Form::Text(value) => value.kind(),
            Form::Outlined(container, _) => container.kind(),
        }
    }

    /// Returns the length of its text.
    pub fn text_len(self) -> usize {
        match self.0 {
            Form::Text(value) => value.text().len(),
            Form::Outlined(container, _) => container.text_len(),
        }
    }

    pub(crate) fn text(self) -> Cow<'a, [u8]> {
        match self.0 {
            Form::Text(value) => value.text().into(),
            Form::Outlined(container, base) => {
                let mut text = vec![0; container.text_len()];
                container.copy(base, &mut &mut text[..]);
                text.into()
            }
        }
    }

    /// Returns the number of its children.
    pub(crate) fn count(self) -> usize {
        match self.0 {
            Form::Text(value) => value.children().count(),
            Form::Outlined(container, _) => container.count(),
        }
    }

    /// Returns the name and the value of each child from a position on.
    pub(crate) fn children_from(
        self,
        position: usize,
    ) -> Box<dyn Iterator<Item = (Json<'a>, Node<'a>)> + 'a> {
        match self.0 {
            Form::Text(value) => {
                Box::new(value.members().skip(position).map(|(name, it)| (name, it.into())))
            }
            Form::Outlined(container, base) => Box::new(container.children_from(base, position)),
        }
    }

    /// Returns the position and the value of an object's member.
    pub(crate) fn member(self, name: &[u8]) -> Option<(usize, Node<'a>)> {
        match self.0 {
            Form::Text(value) => {
                let found = value.members().enumerate().find(|(_, it)| it.0.text() == name);
                found.map(|(position, (_, value))| (position, value.into()))
            }
            Form::Outlined(container, base) => container.member(base, name),
        }
    }

    /// Appends some of its children, separated by commas.
    pub(crate) fn put_children(self, children: Range<usize>, out: &mut Vec<u8>) {
        if children.is_empty() {
            return;
        }
        for (name, value) in self.children_from(children.start).take(children.len()) {
            put_name(name, out);
            out.extend_from_slice(&value.text());
            out.push(b',');
        }
        out.pop_if(|byte| *byte == b',');
    }
}

/// Appends the name of a member and its colon. An element has neither.
pub(crate) fn put_name(name: Json<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(name.text());
    out.extend((!name.text().is_empty()).then_some(b':'));
}

impl Splice {
    /// Returns the splice that undoes this one, given the document before it.
    pub fn inverse(&self, root: Node<'_>) -> Splice {
        let (mut text, start) = (Vec::new(), self.children.start);
        let container =
            self.route.iter().try_fold(root, |it, at| Some(it.children_from(*at).next()?.1));
        if let Some(container) = container {
            container.put_children(self.children.clone(), &mut text);
        }
        let (route, count) = (self.route.clone(), self.children.len());
        Splice { route, children: start..start + self.count, text, count }
    }

    /// Returns the length of the new text.
    pub fn text_len(&self) -> usize {
        self.text.len()
    }

    /// Returns the changed text of a whole document.
    pub fn applied_to(&self, document: Json<'_>) -> Vec<u8> {
        self.applied_within(document, &self.route)
    }

    /// Returns the changed text of a value from which `route` leads to the container.
    pub(crate) fn applied_within(&self, value: Json<'_>, route: &[usize]) -> Vec<u8> {
        let container = route.iter().try_fold(value, |it, at| it.children().nth(*at));
        let Some(container) = container.filter(|it| it.is_container()) else {
            return value.text().into();
        };
        let (list, has_names) = (container.inner(), container.kind() == Type::Object);
        let (before, after) = value.text().split_at(offset_in(value.text(), list));
        let (head, tail) = around(list, has_names, self.children.clone());
        [before, &joined([head, &self.text, tail]), &after[list.len()..]].concat()
    }
}

fn offset_in(whole: &[u8], part: &[u8]) -> usize {
    part.as_ptr().addr() - whole.as_ptr().addr()
}

/// Returns the parts of a list that are before and after some of its members.
pub(crate) fn around(list: &[u8], has_names: bool, members: Range<usize>) -> (&[u8], &[u8]) {
    let starts = members_in(list, has_names).map(|(name, _)| offset_in(list, name.text()));
    let mut starts = starts.skip(members.start);
    let Some(start) = starts.next() else { return (list, &[]) };
    let end = members.len().checked_sub(1).map_or(Some(start), |skipped| starts.nth(skipped));
    (&list[..start.saturating_sub(1)], end.map_or(&[], |end| &list[end..]))
}

/// Joins some lists, which may be empty.
pub(crate) fn joined(lists: [&[u8]; 3]) -> Vec<u8> {
    let mut all = Vec::with_capacity(lists.iter().map(|it| it.len() + 1).sum());
    for list in lists.into_iter().filter(|it| !it.is_empty()) {
        all.extend_from_slice(list);
        all.push(b',');
    }
    all.pop();
    all
}
