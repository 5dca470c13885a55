//! Finds and changes the values of a large document without a pass over its text.
//!
//! The outline divides each large array or object into *runs* of consecutive children. A run is a
//! range of the *base* text until a splice replaces it by a copy. The outline is local to its node,
//! and is never stored: the document is the text that [`Outline::copy`] returns.

mod node;

use std::io::Write as _;
use std::ops::Range;

use hashbrown::HashTable;
pub(crate) use node::put_name;
use node::{Form, around, joined};
pub use node::{Node, Splice};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::value::{Json, Type, members_in, value_len};

/// A command on a shorter document scans its text. The work of log entries depends on this, so it
/// can only change with a cluster version.
pub const OUTLINED_BYTES_MIN: usize = 32 << 10;

/// The length of a new run. It is divided again when it has doubled.
const RUN_BYTES: usize = 1024;

/// A container of at least this length has runs of its own.
const NESTED_BYTES_MIN: usize = 4 * RUN_BYTES;

/// The structure of a document, and its changes since its base text.
#[derive(Debug)]
pub struct Outline {
    root: Container,
    /// At least the bytes of the base that the document no longer uses.
    unused_bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Container {
    runs: Vec<Run>,
    /// For each run, the number of children up to its end.
    ends: Vec<u32>,
    /// The length of the runs, each with a comma.
    bytes: usize,
    /// The index of an object's names. An array has none.
    names: Option<Names>,
}

/// Consecutive children. A nested container is alone in its run, and so is a child that is longer
/// than two new runs.
#[derive(Debug)]
struct Run {
    /// The children with their commas, or the name of the nested one with its colon.
    text: Text,
    nested: Option<Box<Container>>,
    /// The run's id in [`Names`].
    id: u32,
}

#[derive(Debug)]
enum Text {
    Base(Range<u32>),
    Own(Box<[u8]>),
}

/// Maps the hash of a name to the runs that may have it. An entry is never removed, because
/// two names cannot be told apart here. A full table is built again instead.
#[derive(Debug, Default)]
struct Names {
    ids: HashTable<u32>,
    /// The position of the run with each id. That of a removed run is arbitrary.
    positions: Vec<u32>,
    seed: u64,
}

fn narrow(number: usize) -> u32 {
    number.try_into().expect("a document is limited to 64 MiB")
}

impl Outline {
    /// Outlines a text. Returns `None` unless it is an array or an object.
    pub fn new(base: &[u8]) -> Option<Outline> {
        let (root, end) = Divider { text: base, base: Some(base) }.container(0)?;
        (end == base.len()).then_some(Outline { root, unused_bytes: 0 })
    }

    /// Returns the document.
    pub fn root<'a>(&'a self, base: &'a [u8]) -> Node<'a> {
        Node(Form::Outlined(&self.root, base))
    }

    /// Fills `out` with the document's text, or with its start.
    pub fn copy(&self, base: &[u8], mut out: &mut [u8]) {
        self.root.copy(base, &mut out);
    }

    /// Changes the document.
    pub fn apply(&mut self, base: &[u8], splice: &Splice) {
        self.unused_bytes += self.root.apply(base, splice, &splice.route);
    }

    /// Whether a [new base](Outline::rebase) would free a notable part of the memory.
    pub fn wastes_memory(&self) -> bool {
        self.unused_bytes > self.root.text_len() / 8
    }

    /// Makes a [copy](Outline::copy) of the text its base.
    pub fn rebase(&mut self) {
        self.root.rebase(0);
        self.unused_bytes = 0;
    }
}

impl Run {
    fn text<'a>(&'a self, base: &'a [u8]) -> &'a [u8] {
        match &self.text {
            Text::Base(range) => &base[range.start as usize..range.end as usize],
            Text::Own(text) => text,
        }
    }

    fn own_len(&self) -> usize {
        match &self.text {
            Text::Base(range) => range.len(),
            Text::Own(text) => text.len(),
        }
    }

    /// Returns its length with a comma.
    fn bytes(&self) -> usize {
        self.own_len() + self.nested.as_ref().map_or(0, |it| it.text_len()) + 1
    }

    /// Whether it can have several children.
    fn is_short(&self) -> bool {
        self.nested.is_none() && self.own_len() <= 2 * RUN_BYTES
    }

    fn children<'a>(
        &'a self,
        base: &'a [u8],
        has_names: bool,
    ) -> impl Iterator<Item = (Json<'a>, Node<'a>)> {
        let text = self.text(base);
        // The only child of a long run may be a string, which must not be scanned for its end.
        let only = (!self.is_short()).then(|| {
            let (name, rest) = text.split_at(if has_names { value_len(text) } else { 0 });
            let plain = Json::new(rest.strip_prefix(b":").unwrap_or(rest)).into();
            let nested = self.nested.as_deref().map(|it| Node(Form::Outlined(it, base)));
            (Json::new(name), nested.unwrap_or(plain))
        });
        let several = members_in(if only.is_some() { &[] } else { text }, has_names);
        only.into_iter().chain(several.map(|(name, value)| (name, value.into())))
    }
}

impl Container {
    pub fn kind(&self) -> Type {
        if self.names.is_some() { Type::Object } else { Type::Array }
    }

    pub fn text_len(&self) -> usize {
        self.bytes.max(1) + 1
    }

    pub fn count(&self) -> usize {
        self.start_of(self.runs.len())
    }

    /// Returns the position of a run's first child.
    fn start_of(&self, run: usize) -> usize {
        run.checked_sub(1).map_or(0, |earlier| self.ends[earlier] as usize)
    }

    /// Returns the position of the run that has a child, or else the number of runs.
    fn run_of(&self, child: usize) -> usize {
        self.ends.partition_point(|end| *end as usize <= child)
    }

    pub fn children_from<'a>(
        &'a self,
        base: &'a [u8],
        position: usize,
    ) -> impl Iterator<Item = (Json<'a>, Node<'a>)> {
        let (first, has_names) = (self.run_of(position), self.names.is_some());
        let all = self.runs[first..].iter().flat_map(move |run| run.children(base, has_names));
        all.skip(position - self.start_of(first))
    }

    pub fn member<'a>(&'a self, base: &'a [u8], name: &[u8]) -> Option<(usize, Node<'a>)> {
        let names = self.names.as_ref()?;
        names.ids.iter_hash(names.hash(name)).find_map(|id| {
            let at = names.positions[*id as usize] as usize;
            let run = self.runs.get(at).filter(|run| run.id == *id)?;
            let mut children = (self.start_of(at)..).zip(run.children(base, true));
            children.find(|(_, it)| it.0.text() == name).map(|(position, it)| (position, it.1))
        })
    }

    /// Writes as much of the text as fits.
    pub fn copy(&self, base: &[u8], out: &mut &mut [u8]) {
        let brackets = if self.names.is_some() { b"{}" } else { b"[]" };
        _ = out.write(&brackets[..1]);
        for (at, run) in self.runs.iter().enumerate() {
            if out.is_empty() {
                return;
            }
            _ = out.write(if at > 0 { b"," } else { b"" });
            _ = out.write(run.text(base));
            if let Some(nested) = &run.nested {
                nested.copy(base, out);
            }
        }
        _ = out.write(&brackets[1..]);
    }

    /// Makes the runs refer to a text that has the container at an offset.
    fn rebase(&mut self, offset: usize) {
        let mut start = offset + 1;
        for run in &mut self.runs {
            let end = start + run.own_len();
            run.text = Text::Base(narrow(start)..narrow(end));
            if let Some(nested) = &mut run.nested {
                nested.rebase(end);
            }
            start += run.bytes();
        }
    }

    /// Applies a splice to the container to which `route` leads. Returns the bytes of the base that
    /// may have become unused.
    fn apply(&mut self, base: &[u8], splice: &Splice, route: &[usize]) -> usize {
        let [child, rest @ ..] = route else {
            return self.replace(base, splice.children.clone(), &splice.text, splice.count);
        };
        let at = self.run_of(*child);
        if let Some(nested) = self.runs.get_mut(at).and_then(|run| run.nested.as_mut()) {
            self.bytes -= nested.text_len();
            let unused_bytes = nested.apply(base, splice, rest);
            self.bytes += nested.text_len();
            return unused_bytes;
        }
        let mut member = Vec::new();
        if let Some((name, value)) = self.children_from(base, *child).next() {
            put_name(name, &mut member);
            member.extend(splice.applied_within(Json::new(&value.text()), rest));
        }
        self.replace(base, *child..child + 1, &member, 1)
    }

    /// Replaces some children by a list of `count` others. Returns as [`Container::apply`] does.
    fn replace(&mut self, base: &[u8], children: Range<usize>, list: &[u8], count: usize) -> usize {
        let children = children.start.min(self.count())..children.end.min(self.count());
        let runs = self.runs_for(&children);
        let (start, end) = (self.start_of(runs.start), self.start_of(runs.end));
        let has_names = self.names.is_some();
        // The parts of a run that stay.
        let parts = |at: usize| {
            let Some(run) = self.runs.get(at).filter(|it| runs.contains(&at) && it.is_short())
            else {
                return (&[][..], &[][..]);
            };
            if children.start == self.start_of(at + 1) {
                return (run.text(base), &[][..]);
            }
            let within = |position: usize| position.saturating_sub(self.start_of(at));
            around(run.text(base), has_names, within(children.start)..within(children.end))
        };
        let (head, mut tail) = parts(runs.start);
        if runs.len() > 1 {
            tail = parts(runs.end - 1).1;
        }
        let (text, total) = (joined([head, list, tail]), end - start - children.len() + count);
        let (new, counts): (Vec<_>, Vec<_>) = divided(text, total, has_names).into_iter().unzip();

        let ends = counts.iter().scan(start, |end, count| {
            *end += count;
            Some(narrow(*end))
        });
        if count != children.len() {
            let shift = narrow(count).wrapping_sub(narrow(children.len()));
            self.ends[runs.end..].iter_mut().for_each(|end| *end = end.wrapping_add(shift));
        }
        self.ends.splice(runs.clone(), ends);
        self.bytes += new.iter().map(Run::bytes).sum::<usize>();
        let added = runs.start..runs.start + new.len();
        let former = Vec::from_iter(self.runs.splice(runs, new));
        self.bytes -= former.iter().map(Run::bytes).sum::<usize>();

        match &former[..] {
            _ if !has_names => {}
            [only] if added.len() == 1 => self.keep_id(base, added.start, only.id, list),
            _ => self.add_names(base, added),
        }
        let uses_base = |run: &&Run| run.nested.is_some() || matches!(run.text, Text::Base(_));
        former.iter().filter(uses_base).map(Run::bytes).sum()
    }

    /// Returns the runs that have some children. New children join the run before them.
    fn runs_for(&self, children: &Range<usize>) -> Range<usize> {
        if !children.is_empty() {
            return self.run_of(children.start)..self.run_of(children.end - 1) + 1;
        }
        let at = self.run_of(children.start.saturating_sub(1));
        match self.runs.get(at) {
            Some(run) if run.is_short() => at..at + 1,
            _ => self.run_of(children.start)..self.run_of(children.start),
        }
    }

    /// Gives a changed run its former id, and adds the names in its new `list` of members.
    fn keep_id(&mut self, base: &[u8], at: usize, id: u32, list: &[u8]) {
        self.runs[at].id = id;
        let Some(names) = &mut self.names else { return };
        if !members_in(list, true).all(|(name, _)| names.add(name, id)) {
            self.index_names(base);
        }
    }

    /// Gives ids to new runs, and adds their names.
    fn add_names(&mut self, base: &[u8], added: Range<usize>) {
        let Some(names) = &mut self.names else { return };
        for run in &mut self.runs[added.clone()] {
            let id = narrow(names.positions.len());
            run.id = id;
            names.positions.push(0);
            if !run.children(base, true).all(|(name, _)| names.add(name, id)) {
                return self.index_names(base);
            }
        }
        for (at, run) in self.runs.iter().enumerate().skip(added.start) {
            names.positions[run.id as usize] = narrow(at);
        }
    }

    fn index_names(&mut self, base: &[u8]) {
        let count = self.count();
        let mut names = Names {
            ids: HashTable::with_capacity(count + count / 8 + 1),
            positions: (0..narrow(self.runs.len())).collect(),
            // The address is hidden from clients, so they cannot choose names that collide.
            seed: self.runs.as_ptr().addr() as u64,
        };
        for (id, run) in (0..).zip(&mut self.runs) {
            run.id = id;
            run.children(base, true).for_each(|(name, _)| _ = names.add(name, id));
        }
        self.names = Some(names);
    }
}

impl Names {
    fn hash(&self, name: &[u8]) -> u64 {
        xxh3_64_with_seed(name, self.seed)
    }

    /// Notes that a run has a name. Returns false if the table is full.
    fn add(&mut self, name: Json<'_>, id: u32) -> bool {
        let hash = self.hash(name.text());
        if self.ids.find(hash, |it| *it == id).is_none() {
            if self.ids.len() == self.ids.capacity() {
                return false;
            }
            self.ids.insert_unique(hash, id, |_| unreachable!("the table has capacity"));
        }
        true
    }
}

/// Returns the runs of a list of `count` children, each with its count.
fn divided(list: Vec<u8>, count: usize, has_names: bool) -> Vec<(Run, usize)> {
    if list.len() > 2 * RUN_BYTES
        && let Some((runs, end)) = (Divider { text: &list, base: None }).runs(0, has_names)
        && end == list.len()
    {
        return runs;
    }
    let run = Run { text: Text::Own(list.into()), nested: None, id: 0 };
    Vec::from_iter((count > 0).then_some((run, count)))
}

/// Divides a text into runs in one pass. It returns `None` for malformed text.
struct Divider<'a> {
    text: &'a [u8],
    /// The same text if it is the base. Otherwise the runs are copies.
    base: Option<&'a [u8]>,
}

impl Divider<'_> {
    fn run(&self, range: Range<usize>, nested: Option<Container>) -> Run {
        let text = match self.base {
            Some(_) => Text::Base(narrow(range.start)..narrow(range.end)),
            None => Text::Own(self.text[range].into()),
        };
        Run { text, nested: nested.map(Box::new), id: 0 }
    }

    /// Returns the container at an offset, and the offset after it.
    fn container(&self, start: usize) -> Option<(Container, usize)> {
        let (has_names, close) = match self.text.get(start)? {
            b'{' => (true, b'}'),
            b'[' => (false, b']'),
            _ => return None,
        };
        let (runs, end) = match self.text.get(start + 1) == Some(&close) {
            true => (Vec::new(), start + 1),
            false => self.runs(start + 1, has_names)?,
        };
        let mut container = Container { runs: Vec::new(), ends: Vec::new(), bytes: 0, names: None };
        container.runs.reserve_exact(runs.len());
        for (run, count) in runs {
            container.bytes += run.bytes();
            container.ends.push(narrow(container.count() + count));
            container.runs.push(run);
        }
        if has_names {
            container.index_names(self.base.unwrap_or_default());
        }
        (self.text.get(end) == Some(&close)).then_some((container, end + 1))
    }

    /// Returns the runs of the children from an offset on, each with its count, and their end.
    fn runs(&self, mut at: usize, has_names: bool) -> Option<(Vec<(Run, usize)>, usize)> {
        let (mut runs, mut run_start, mut count) = (Vec::new(), at, 0);
        loop {
            let start = at;
            if has_names {
                at += value_len(self.text.get(at..).filter(|it| it.starts_with(b"\""))?);
                self.text.get(at).filter(|it| **it == b':')?;
                at += 1;
            }
            let value_start = at;
            let (nested, end) = self.value(at)?;
            if count > 0 && (nested.is_some() || end - run_start > RUN_BYTES) {
                runs.push((self.run(run_start..start - 1, None), count));
                run_start = start;
                count = 0;
            }
            match nested {
                Some(_) => {
                    runs.push((self.run(start..value_start, nested), 1));
                    run_start = end + 1;
                }
                None => count += 1,
            }
            if self.text.get(end) != Some(&b',') {
                runs.extend((count > 0).then(|| (self.run(run_start..end, None), count)));
                return Some((runs, end));
            }
            at = end + 1;
        }
    }

    /// Returns the value at an offset if it is a large container, and the offset after it.
    fn value(&self, at: usize) -> Option<(Option<Container>, usize)> {
        let rest = self.text.get(at..)?;
        let len = match rest.first()? {
            b'"' => value_len(rest),
            b'[' | b'{' => match value_len(&rest[..rest.len().min(NESTED_BYTES_MIN)]) {
                NESTED_BYTES_MIN.. => return self.container(at).map(|it| (Some(it.0), it.1)),
                len => len,
            },
            _ => rest.iter().position(|it| b",]}\"".contains(it)).unwrap_or(rest.len()),
        };
        (len > 0).then_some((None, at + len))
    }
}
