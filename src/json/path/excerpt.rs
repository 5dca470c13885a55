//! Narrows a large document to the part that a command can reach, so that the same code runs on
//! documents of all sizes.

use std::ops::Range;

use kvorum_protocol::limits::VALUE_BYTES_MAX;

use super::select::position;
use super::{Filter, Operand, Path, Step};
use crate::outline::{Node, Splice, put_name};
use crate::value::{Json, Type};
use crate::{Error, Result, Work};

/// The work of one step through an outline. The real work differs between nodes.
const STEP_WORK: usize = 512;

/// The part of a matched value that a command uses.
#[derive(Clone, Copy)]
pub enum Need<'a> {
    /// All of it.
    Value,
    /// Nothing, because the command replaces or removes it.
    Nothing,
    /// All of a scalar. Of a container, the type, the count, and the children that this function
    /// selects for that count.
    Children(&'a dyn Fn(usize) -> Range<usize>),
}

impl Need<'_> {
    /// All of a scalar, and the type and the count of a container.
    pub const COUNT: Need<'static> = Need::Children(&|count| count..count);
}

/// A container of a document with only some of its children.
#[derive(Debug)]
pub struct Excerpt {
    /// Its text.
    pub text: Vec<u8>,
    /// The path that has the same matches in it.
    pub path: Path,
    /// If the container is the match, the numbers of its children before and after the excerpt.
    pub omitted: [usize; 2],
    route: Vec<usize>,
    children: Range<usize>,
    /// At most the length of the document without these children.
    other_bytes: usize,
}

impl Path {
    /// Returns the excerpt for a command, or `None` if that needs the whole document.
    ///
    /// # Errors
    /// The work is used up.
    pub fn excerpt(
        &self,
        root: Node<'_>,
        need: Need<'_>,
        work: &mut Work,
    ) -> Result<Option<Excerpt>> {
        let (mut route, mut parent, mut node) = (Vec::new(), root, root);
        while let Some((at, child)) = self.steps.get(route.len()).and_then(|it| it.child(node)) {
            work.spend(STEP_WORK)?;
            route.push(at);
            parent = node;
            node = child;
        }
        let rest = &self.steps[route.len()..];
        if uses_root(rest) {
            return Ok(None);
        }
        let is_container = matches!(node.kind(), Type::Array | Type::Object);
        let (children, steps) = match (rest, need) {
            ([], Need::Children(select)) if is_container => (select(node.count()), Vec::new()),
            // Nothing matches, but a member may be added.
            ([Step::Name(_) | Step::Index(_), ..], _) if is_container => {
                (node.count()..node.count(), rest.into())
            }
            ([Step::Slice { start, end, step }, later @ ..], _) if node.kind() == Type::Array => {
                let count = node.count();
                let [start, end] = [start, end].map(|it| position(*it, || count).min(count));
                let all = Step::Slice { start: 0, end: i64::MAX, step: *step };
                (start..end.max(start), [&[all], later].concat())
            }
            _ => {
                let is_needed = !(rest.is_empty() && matches!(need, Need::Nothing));
                return self.of_child(root, route, [parent, node], is_needed, work);
            }
        };
        let mut list = Vec::new();
        node.put_children(children.clone(), &mut list);
        work.spend(STEP_WORK + list.len())?;
        let omitted =
            if steps.is_empty() { [children.start, node.count() - children.end] } else { [0; 2] };
        // New children need a comma.
        let other_bytes = root.text_len().saturating_sub(list.len()) + usize::from(list.is_empty());
        let (text, path) = (bracketed(node, &list), self.below(route.len(), steps));
        Ok(Some(Excerpt { text, path, omitted, route, children, other_bytes }))
    }

    /// Returns the excerpt that has only the value to which `route` leads, unless that is the root.
    fn of_child(
        &self,
        root: Node<'_>,
        mut route: Vec<usize>,
        [parent, child]: [Node<'_>; 2],
        is_needed: bool,
        work: &mut Work,
    ) -> Result<Option<Excerpt>> {
        let Some(at) = route.pop() else { return Ok(None) };
        let (mut steps, mut member) = (self.steps[route.len()..].to_vec(), Vec::new());
        match &mut steps[0] {
            Step::Name(name) => put_name(Json::new(name), &mut member),
            index => *index = Step::Index(0),
        }
        let other_bytes = root.text_len().saturating_sub(member.len() + child.text_len());
        member.extend_from_slice(&if is_needed { child.text() } else { Json::NULL.text().into() });
        work.spend(member.len())?;
        let (text, path) = (bracketed(parent, &member), self.below(route.len(), steps));
        Ok(Some(Excerpt { text, path, omitted: [0; 2], route, children: at..at + 1, other_bytes }))
    }

    fn below(&self, depth: usize, steps: Vec<Step>) -> Path {
        Path { steps, has_dollar: self.has_dollar, depth }
    }
}

impl Excerpt {
    /// Returns the change of the document, given the changed text of the excerpt.
    ///
    /// # Errors
    /// The document would be too long.
    pub fn splice(self, changed: &[u8]) -> Result<Splice> {
        let (changed, Excerpt { route, children, other_bytes, .. }) = (Json::new(changed), self);
        if other_bytes + changed.inner().len() > VALUE_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        Ok(Splice {
            route,
            children,
            text: changed.inner().into(),
            count: changed.children().count(),
        })
    }
}

impl Step {
    /// Returns the position and the value of the child that a single name or index selects.
    fn child<'a>(&self, node: Node<'a>) -> Option<(usize, Node<'a>)> {
        match (self, node.kind()) {
            (Step::Name(name), Type::Object) => node.member(name),
            (Step::Index(index), Type::Array) => {
                let at = position(*index, || node.count());
                Some((at, node.children_from(at).next()?.1))
            }
            _ => None,
        }
    }
}

fn bracketed(container: Node<'_>, list: &[u8]) -> Vec<u8> {
    let brackets = if container.kind() == Type::Object { b"{}" } else { b"[]" };
    [&brackets[..1], list, &brackets[1..]].concat()
}

/// Whether a filter in some steps refers to the root of the document.
fn uses_root(steps: &[Step]) -> bool {
    fn in_filter(filter: &Filter) -> bool {
        let in_operand = |operand: &Operand| match operand {
            Operand::Literal(_) => false,
            Operand::Current(steps) => uses_root(steps),
            Operand::Root(_) => true,
        };
        match filter {
            Filter::Any(parts) | Filter::All(parts) => parts.iter().any(in_filter),
            Filter::Exists(operand) => in_operand(operand),
            Filter::Compare(left, _, right) => in_operand(left) || in_operand(right),
        }
    }
    steps.iter().any(|step| matches!(step, Step::Filter(filter) if in_filter(filter)))
}
