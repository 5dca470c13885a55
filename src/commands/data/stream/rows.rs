//! The rows of the stream commands.

use kvorum_protocol::cluster_version::{RELEASE_0_1_3, RELEASE_0_1_5, STREAMS};

use super::{
    claim, delete, deliver, entries, groups, idempotence, info, parts, pending, read, release, trim,
};
use crate::Part;
use crate::spec::flag::Flag;
use crate::spec::key_spec::{KeySpec, KeyUse};
use crate::spec::traits::Growth;
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, help, many, optional, row,
    token, word,
};

const READ: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@read", "@stream", "@slow"],
    keys: &[KeySpec::one(1, KeyUse::Read)],
    since: "5.0.0",
    group: "stream",
    arguments: &[KEY],
    cluster_version: STREAMS,
    ..ABOUT
};

const WRITE: About = About {
    flags: &[Flag::Write],
    categories: &["@write", "@stream", "@slow"],
    keys: &[KeySpec::one(1, KeyUse::Delete)],
    complexity: "O(M log N) for M ids among N entries",
    ..READ
};

const FAST_WRITE: About = About {
    flags: &[Flag::Write, Flag::Fast],
    categories: &["@write", "@stream", "@fast"],
    ..WRITE
};

const ADD: About = About {
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    keys: &[KeySpec::one(1, KeyUse::Update)],
    ..FAST_WRITE
};

const RANGE: About = About { complexity: "O(log N + M) for M of N entries", ..READ };

const CONTAINER: About = About {
    flags: &[],
    categories: &["@slow"],
    keys: &[],
    complexity: "Depends on the subcommand.",
    arguments: &[],
    ..READ
};

const HELP: About = About {
    flags: &[Flag::Loading, Flag::Stale],
    categories: &["@stream", "@slow"],
    complexity: "O(1)",
    ..CONTAINER
};

const INFO: About = About {
    keys: &[KeySpec::one(2, KeyUse::Read)],
    complexity: "O(M) where M is the size of the reply",
    ..READ
};

const CREATE: About = About {
    flags: &[Flag::Write, Flag::DenyOom],
    keys: &[KeySpec::one(2, KeyUse::Insert)],
    complexity: "O(log N) for N groups and consumers",
    ..WRITE
};

const DESTROY: About = About {
    keys: &[KeySpec::one(2, KeyUse::Delete)],
    complexity: "O(M log N) for M of N pending entries",
    ..WRITE
};

const ID: Argument = argument("id", Kind::String);
const GROUP: Argument = argument("group", Kind::String);
const CONSUMER: Argument = argument("consumer", Kind::String);
const START: Argument = argument("start", Kind::String);
const END: Argument = argument("end", Kind::String);
const MIN_IDLE: Argument = argument("min-idle-time", Kind::String);
const COUNT: Argument = optional(token("COUNT", "count", Kind::Integer));
const BLOCK: Argument = optional(token("BLOCK", "milliseconds", Kind::Integer));
const JUSTID: Argument = optional(word("justid", "JUSTID"));
const SOURCES: Argument = token("STREAMS", "streams", Kind::Block(&[many(KEY), many(ID)]));
const GROUP_START: Argument = argument("id-selector", Kind::OneOf(&[ID, word("new-id", "$")]));
const ENTRIES_READ: Argument = optional(token("ENTRIESREAD", "entries-read", Kind::Integer));
const IDS: Argument =
    token("IDS", "ids", Kind::Block(&[argument("numids", Kind::Integer), many(ID)]));
const REFERENCES: Argument = optional(argument(
    "condition",
    Kind::OneOf(&[word("keepref", "KEEPREF"), word("delref", "DELREF"), word("acked", "ACKED")]),
));
const TRIM: Argument = argument(
    "trim",
    Kind::Block(&[
        argument("strategy", Kind::OneOf(&[word("maxlen", "MAXLEN"), word("minid", "MINID")])),
        optional(argument(
            "operator",
            Kind::OneOf(&[word("equal", "="), word("approximately", "~")]),
        )),
        argument("threshold", Kind::String),
        optional(token("LIMIT", "count", Kind::Integer)),
    ]),
);
const FIELD: Argument = argument(
    "data",
    Kind::Block(&[argument("field", Kind::String), argument("value", Kind::String)]),
);
const PENDING_FILTERS: Argument = argument(
    "filters",
    Kind::Block(&[
        optional(token("IDLE", "min-idle-time", Kind::Integer)),
        START,
        END,
        argument("count", Kind::Integer),
        optional(CONSUMER),
    ]),
);

const FORCE: Argument = optional(word("force", "FORCE"));
const NOMKSTREAM: Argument = optional(word("nomkstream", "NOMKSTREAM"));
const NEW_ID: Argument = argument("id-selector", Kind::OneOf(&[word("auto-id", "*"), ID]));
const PRODUCER: Argument = argument("pid", Kind::String);
const IDEMPOTENT_ID: Argument = argument("iid", Kind::String);
const IDEMPOTENT: Argument = optional(argument(
    "idmp",
    Kind::OneOf(&[
        token("IDMPAUTO", "pid", Kind::String),
        token("IDMP", "idmp", Kind::Block(&[PRODUCER, IDEMPOTENT_ID])),
    ]),
));
const READER: Argument = token("GROUP", "group-block", Kind::Block(&[GROUP, CONSUMER]));
const MAXCOUNT: Argument = optional(token("MAXCOUNT", "maxcount", Kind::Integer));
const MAXSIZE: Argument = optional(token("MAXSIZE", "maxsize", Kind::Integer));
const CLAIM: Argument = optional(token("CLAIM", "min-idle-time", Kind::Integer));
const NOACK: Argument = optional(word("noack", "NOACK"));

pub(crate) const ROWS: &[CommandSpec] = &[
    row("xadd", -5, Handler::Write(entries::xadd), ADD)
        .needs_part(parts::of_xadd)
        .summary("Appends an entry to a stream, and optionally trims the stream.")
        .complexity("O(log N + M) where M of N entries are trimmed")
        .arguments(&[KEY, NOMKSTREAM, REFERENCES, IDEMPOTENT, optional(TRIM), NEW_ID, many(FIELD)])
        .options_version(entries::xadd_version),
    row("xcfgset", -2, Handler::Write(idempotence::xcfgset), ADD)
        .needs_part(|_, _| Part::Head)
        .summary("Sets how long and how many idempotent IDs a stream keeps.")
        .flags(FAST_WRITE.flags)
        .since("8.6.0")
        .complexity("O(N) where N idempotent IDs are removed")
        .arguments(&[
            KEY,
            optional(token("IDMP-DURATION", "idmp-duration", Kind::Integer)),
            optional(token("IDMP-MAXSIZE", "idmp-maxsize", Kind::Integer)),
        ])
        .cluster_version(RELEASE_0_1_5),
    row("xidmprecord", -5, Handler::Write(idempotence::xidmprecord), ADD)
        .needs_part(parts::entry::<4>)
        .summary("Records the idempotent ID of an existing entry.")
        .since("8.6.2")
        .complexity("O(log N) for N entries and idempotent IDs")
        .arguments(&[KEY, PRODUCER, IDEMPOTENT_ID, argument("stream-id", Kind::String), FORCE])
        .cluster_version(RELEASE_0_1_5),
    row(
        "xrange",
        -4,
        Handler::Read(|args, keys, reply| entries::range(args, keys, reply, false)),
        RANGE,
    )
    .summary("Returns the entries of a stream between two ids.")
    .needs_part(parts::of_range::<false>)
    .arguments(&[KEY, START, END, COUNT]),
    row(
        "xrevrange",
        -4,
        Handler::Read(|args, keys, reply| entries::range(args, keys, reply, true)),
        RANGE,
    )
    .summary("Returns the entries of a stream between two ids, newest first.")
    .needs_part(parts::of_range::<true>)
    .arguments(&[KEY, END, START, COUNT]),
    row("xlen", 2, Handler::Read(entries::xlen), READ)
        .needs_part(|_, _| Part::Head)
        .summary("Returns the number of entries in a stream.")
        .flags(&[Flag::ReadOnly, Flag::Fast])
        .categories(&["@read", "@stream", "@fast"])
        .key_specs(&[KeySpec::one(1, KeyUse::Inspect)]),
    row("xdel", -3, Handler::Write(delete::xdel), FAST_WRITE)
        .needs_part(parts::entry::<2>)
        .summary("Deletes entries from a stream.")
        .arguments(&[KEY, many(ID)]),
    row(
        "xdelex",
        -5,
        Handler::Write(|args, keys, reply| delete::delete(args, keys, reply, None)),
        FAST_WRITE,
    )
    .summary("Deletes entries from a stream, with regard to its consumer groups.")
    .since("8.2.0")
    .arguments(&[KEY, REFERENCES, IDS]),
    row(
        "xackdel",
        -6,
        Handler::Write(|args, keys, reply| delete::delete(args, keys, reply, Some(args.get(2)))),
        FAST_WRITE,
    )
    .growth(Growth::Never)
    .summary("Acknowledges pending entries, and deletes them from the stream.")
    .key_specs(&[KeySpec::one(1, KeyUse::Update)])
    .since("8.2.0")
    .arguments(&[KEY, GROUP, REFERENCES, IDS]),
    row("xtrim", -4, Handler::Write(trim::xtrim), WRITE)
        .summary("Removes the oldest entries of a stream.")
        .complexity(RANGE.complexity)
        .arguments(&[KEY, TRIM, REFERENCES]),
    row("xsetid", -3, Handler::Write(entries::xsetid), ADD)
        .summary("Sets the last id and the counters of a stream.")
        .complexity("O(1)")
        .arguments(&[
            KEY,
            argument("last-id", Kind::String),
            optional(token("ENTRIESADDED", "entries-added", Kind::Integer)),
            optional(token("MAXDELETEDID", "max-deleted-id", Kind::String)),
        ]),
    row("xread", -4, Handler::Read(read::xread), RANGE)
        .needs_part(parts::of_read::<false>)
        .summary("Returns the entries after given ids from several streams, or waits for some.")
        .flags(&[Flag::ReadOnly, Flag::Blocking, Flag::MovableKeys])
        .categories(&["@read", "@stream", "@slow", "@blocking"])
        .blocking(super::read::wait_for_entries)
        .key_specs(&[KeySpec::after("STREAMS", 1, read::first_key, KeyUse::Read).rest(2)])
        .arguments(&[COUNT, MAXCOUNT, MAXSIZE, BLOCK, SOURCES])
        .options_version(read::options_version),
    row("xreadgroup", -7, Handler::Write(deliver::xreadgroup), WRITE)
        .needs_part(parts::of_read::<true>)
        .summary("Delivers new or pending entries to a consumer of a group, or waits for some.")
        .flags(&[Flag::Write, Flag::Blocking, Flag::MovableKeys])
        .categories(&["@write", "@stream", "@slow", "@blocking"])
        .blocking(super::read::wait_for_entries)
        .key_specs(&[KeySpec::after("STREAMS", 4, read::first_key, KeyUse::Read).rest(2)])
        .arguments(&[READER, COUNT, MAXCOUNT, MAXSIZE, BLOCK, CLAIM, NOACK, SOURCES])
        .options_version(read::options_version),
    row("xack", -4, Handler::Write(pending::xack), FAST_WRITE)
        .needs_part(|_, _| Part::Head)
        .growth(Growth::Never)
        .summary("Acknowledges pending entries of a consumer group.")
        .key_specs(ADD.keys)
        .arguments(&[KEY, GROUP, many(ID)]),
    row("xnack", -7, Handler::Write(release::xnack), FAST_WRITE)
        .summary("Releases pending entries, so that any consumer can claim them at once.")
        .key_specs(ADD.keys)
        .since("8.8.0")
        .arguments(&[
            KEY,
            GROUP,
            argument(
                "mode",
                Kind::OneOf(&[
                    word("silent", "SILENT"),
                    word("fail", "FAIL"),
                    word("fatal", "FATAL"),
                ]),
            ),
            IDS,
            optional(token("RETRYCOUNT", "count", Kind::Integer)),
            FORCE,
        ])
        .cluster_version(RELEASE_0_1_3),
    row("xpending", -3, Handler::Read(pending::xpending), RANGE)
        .needs_part(|_, _| Part::Head)
        .summary("Counts or lists the pending entries of a consumer group.")
        .arguments(&[KEY, GROUP, optional(PENDING_FILTERS)]),
    row("xclaim", -6, Handler::Write(claim::xclaim), FAST_WRITE)
        .needs_part(parts::entry::<5>)
        .summary("Transfers pending entries to a consumer, by their ids.")
        .key_specs(ADD.keys)
        .arguments(&[
            KEY,
            GROUP,
            CONSUMER,
            MIN_IDLE,
            many(ID),
            optional(token("IDLE", "ms", Kind::Integer)),
            optional(token("TIME", "unix-time-milliseconds", Kind::Integer)),
            optional(token("RETRYCOUNT", "count", Kind::Integer)),
            FORCE,
            JUSTID,
            optional(token("LASTID", "lastid", Kind::String)),
        ]),
    row("xautoclaim", -6, Handler::Write(claim::xautoclaim), FAST_WRITE)
        .growth(Growth::Possible)
        .summary("Transfers the next idle pending entries to a consumer.")
        .since("6.2.0")
        .arguments(&[KEY, GROUP, CONSUMER, MIN_IDLE, START, COUNT, JUSTID]),
    row("xgroup", -2, Handler::Subcommand, CONTAINER)
        .summary("Commands that manage consumer groups.")
        .parent_of(XGROUP),
    row("xinfo", -2, Handler::Subcommand, CONTAINER)
        .summary("Commands that describe streams.")
        .parent_of(XINFO),
];

const XGROUP: &[CommandSpec] = &[
    row("xgroup|create", -5, Handler::Write(groups::create), CREATE)
        .summary("Creates a consumer group.")
        .arguments(&[
            KEY,
            GROUP,
            GROUP_START,
            optional(word("mkstream", "MKSTREAM")),
            ENTRIES_READ,
        ]),
    row("xgroup|setid", -5, Handler::Write(groups::set_id), CREATE)
        .summary("Sets the last delivered id of a consumer group.")
        .flags(WRITE.flags)
        .key_specs(&[KeySpec::one(2, KeyUse::Update)])
        .arguments(&[KEY, GROUP, GROUP_START, ENTRIES_READ]),
    row("xgroup|destroy", 4, Handler::Write(groups::destroy), DESTROY)
        .summary("Removes a consumer group with its consumers and pending entries.")
        .arguments(&[KEY, GROUP]),
    row("xgroup|createconsumer", 5, Handler::Write(groups::create_consumer), CREATE)
        .summary("Creates a consumer in a group.")
        .since("6.2.0")
        .arguments(&[KEY, GROUP, CONSUMER]),
    row("xgroup|delconsumer", 5, Handler::Write(groups::delete_consumer), DESTROY)
        .summary("Removes a consumer with its pending entries.")
        .arguments(&[KEY, GROUP, CONSUMER]),
    row("xgroup|help", 2, Handler::Answer(|_, reply| help(XGROUP, reply)), HELP)
        .summary("Lists the subcommands."),
];

const XINFO: &[CommandSpec] = &[
    row("xinfo|stream", -3, Handler::Read(info::stream), INFO)
        .summary("Describes a stream.")
        .arguments(&[
            KEY,
            optional(argument("full-block", Kind::Block(&[word("full", "FULL"), COUNT]))),
        ]),
    row("xinfo|groups", 3, Handler::Read(info::groups), INFO)
        .summary("Describes the consumer groups of a stream."),
    row("xinfo|consumers", 4, Handler::Read(info::consumers), INFO)
        .summary("Describes the consumers of a group.")
        .arguments(&[KEY, GROUP]),
    row("xinfo|help", 2, Handler::Answer(|_, reply| help(XINFO, reply)), HELP)
        .summary("Lists the subcommands."),
];
