//! `LMOVEM` and `BLMOVEM`, which move several elements from one list to another.

use kvorum_collections::Kind;
use kvorum_protocol::cluster_version::RELEASE_0_1_5;
use kvorum_protocol::resp::{Arguments, Reply};

use super::ranks::{self, End};
use super::{DESTINATION, FROM, MOVE, SOURCE, TO, add, ends_of_move, remove};
use crate::Part;
use crate::command_error::{Checked, CommandError};
use crate::data::collection::{change, charge, list, notify, put_element};
use crate::data::pop::{BMOVE, TIMEOUT, timeout};
use crate::keyspace::KeyspaceMut;
use crate::spec::traits::{Blocking, Keys};
use crate::spec::{self, Argument, CommandSpec, Handler, argument, optional, row, token, word};
use crate::words::is;

const COMPLEXITY: &str = "O(M log N) where M of N elements are moved";

const AMOUNT: Argument = optional(argument(
    "how-many",
    spec::Kind::Block(&[
        argument(
            "selector",
            spec::Kind::OneOf(&[
                token("COUNT", "count", spec::Kind::Integer),
                token("EXACTLY", "exactly", spec::Kind::Integer),
            ]),
        ),
        argument("ordering", spec::Kind::OneOf(&[word("obo", "OBO"), word("bulk", "BULK")])),
    ]),
));

pub(crate) const ROWS: &[CommandSpec] = &[
    row("lmovem", -5, Handler::Write(move_batch::<false>), MOVE)
        .summary("Moves several elements from one list to another, and returns them.")
        .needs_part(part::<false>)
        .since("8.10.0")
        .complexity(COMPLEXITY)
        .arguments(&[SOURCE, DESTINATION, FROM, TO, AMOUNT])
        .cluster_version(RELEASE_0_1_5),
    row("blmovem", -6, Handler::Write(move_batch::<true>), BMOVE)
        .summary("Moves several elements from one list to another, or waits for them.")
        .needs_part(part::<true>)
        .since("8.10.0")
        .complexity(COMPLEXITY)
        .arguments(&[SOURCE, DESTINATION, FROM, TO, TIMEOUT, AMOUNT])
        .blocking(wait_for_batch)
        .cluster_version(RELEASE_0_1_5),
];

struct Batch {
    from: End,
    to: End,
    timeout_ms: Option<u64>,
    /// The fewest and the most elements to move.
    count_min: usize,
    count_max: usize,
    /// `OBO`: the elements are pushed in the order of their pops, and not kept in their order.
    is_one_by_one: bool,
}

impl Batch {
    fn parse(args: Arguments<'_>, is_blocking: bool) -> Checked<Batch> {
        let [from, to] = ends_of_move(args)?;
        let timeout_ms = if is_blocking { timeout(args.get(5))? } else { None };
        let one = Batch { from, to, timeout_ms, count_min: 1, count_max: 1, is_one_by_one: false };
        let options = args.rest(5 + usize::from(is_blocking));
        match options.len() {
            0 => return Ok(one),
            3 if is(options.get(0), "COUNT") || is(options.get(0), "EXACTLY") => {}
            _ => return Err(CommandError::Syntax),
        }
        let count_max = ranks::count(options.get(1), 1, "ERR count should be greater than 0")?;
        let count_min = if is(options.get(0), "EXACTLY") { count_max } else { 1 };
        let is_one_by_one = is(options.get(2), "OBO");
        if !is_one_by_one && !is(options.get(2), "BULK") {
            return Err(CommandError::Syntax);
        }
        Ok(Batch { count_min, count_max, is_one_by_one, ..one })
    }
}

fn part<const IS_BLOCKING: bool>(args: Arguments<'_>, at: usize) -> Part<'_> {
    let (1, Ok(batch)) = (at, Batch::parse(args, IS_BLOCKING)) else { return Part::Head };
    let count = i64::try_from(batch.count_max).unwrap_or(i64::MAX);
    batch.from.pick(Part::Ranks(0, count - 1), Part::Ranks(-count, -1))
}

fn wait_for_batch(args: Arguments<'_>) -> Checked<Blocking<'_>> {
    let Batch { timeout_ms, count_min, .. } = Batch::parse(args, true)?;
    let keys = Keys { args: args.rest(1), count: 1 };
    Ok(Blocking { elements_min: count_min, ..Blocking::new(Kind::List, keys, timeout_ms) })
}

fn move_batch<const IS_BLOCKING: bool>(
    args: Arguments<'_>,
    keys: &mut dyn KeyspaceMut,
    reply: &mut Reply<'_>,
) -> Checked {
    let Batch { from, to, count_min, count_max, is_one_by_one, .. } =
        Batch::parse(args, IS_BLOCKING)?;
    let (source, destination) = (args.get(1), args.get(2));
    let elements = list(keys, source)?;
    let len = elements.len();
    if len < count_min {
        reply.null_array();
        return Ok(());
    }
    list(keys, destination)?;
    let ranks = from.window(0..len, 0, count_max);
    charge(reply, 2 * ranks.len(), 0)?;
    reply.array(ranks.len());
    // The reply has the elements in the order that they get in the destination.
    let first = if is_one_by_one && from == to { End::Back } else { End::Front };
    let copy = |element: &[u8]| put_element(reply, element).map(|()| element.to_vec());
    let moved = first.walk(elements.range(ranks.clone())).map(copy).collect::<Checked<Vec<_>>>()?;
    let pushed = to.pick(End::Back, End::Front).walk(moved.iter().map(Vec::as_slice));
    if source != destination {
        add(keys, destination, to, pushed);
        remove(keys, source, from, moved.len());
        return Ok(());
    }
    // One change keeps a list that is moved as a whole, and its TTL.
    change(keys, source, Kind::List, |collection| {
        collection.list_mut().remove_range(ranks);
        for (len, element) in (len - moved.len()..).zip(pushed) {
            collection.list_mut().insert(to.pick(0, len), element);
        }
    });
    notify(keys, Kind::List, to.pick("lpush", "rpush"), source);
    notify(keys, Kind::List, from.pick("lpop", "rpop"), source);
    Ok(())
}
