//! The rows of the stream commands.

use kvorum_protocol::cluster_version::{RELEASE_0_1_3, STREAMS};

use super::{claim, delete, entries, groups, info, pending, read, release, trim};
use crate::admin::command::help;
use crate::data::string::options::word;
use crate::table::flag::Flag;
use crate::table::key_spec::{KeySpec, KeyUse};
use crate::table::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, many, optional, token,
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

pub(crate) const ROWS: &[CommandSpec] = &[
    CommandSpec {
        name: "xadd",
        arity: -5,
        run: Handler::Write(entries::xadd),
        summary: "Appends an entry to a stream, and optionally trims the stream.",
        about: About {
            complexity: "O(log N + M) where M of N entries are trimmed",
            arguments: &[
                KEY,
                optional(word("nomkstream", "NOMKSTREAM")),
                REFERENCES,
                optional(TRIM),
                argument("id-selector", Kind::OneOf(&[word("auto-id", "*"), ID])),
                many(FIELD),
            ],
            ..ADD
        },
    },
    CommandSpec {
        name: "xrange",
        arity: -4,
        run: Handler::Read(|args, keys, reply| entries::range(args, keys, reply, false)),
        summary: "Returns the entries of a stream between two ids.",
        about: About { arguments: &[KEY, START, END, COUNT], ..RANGE },
    },
    CommandSpec {
        name: "xrevrange",
        arity: -4,
        run: Handler::Read(|args, keys, reply| entries::range(args, keys, reply, true)),
        summary: "Returns the entries of a stream between two ids, newest first.",
        about: About { arguments: &[KEY, END, START, COUNT], ..RANGE },
    },
    CommandSpec {
        name: "xlen",
        arity: 2,
        run: Handler::Read(entries::xlen),
        summary: "Returns the number of entries in a stream.",
        about: About {
            flags: &[Flag::ReadOnly, Flag::Fast],
            categories: &["@read", "@stream", "@fast"],
            keys: &[KeySpec::one(1, KeyUse::Inspect)],
            ..READ
        },
    },
    CommandSpec {
        name: "xdel",
        arity: -3,
        run: Handler::Write(delete::xdel),
        summary: "Deletes entries from a stream.",
        about: About { arguments: &[KEY, many(ID)], ..FAST_WRITE },
    },
    CommandSpec {
        name: "xdelex",
        arity: -5,
        run: Handler::Write(|args, keys, reply| delete::delete(args, keys, reply, None)),
        summary: "Deletes entries from a stream, with regard to its consumer groups.",
        about: About { since: "8.2.0", arguments: &[KEY, REFERENCES, IDS], ..FAST_WRITE },
    },
    CommandSpec {
        name: "xackdel",
        arity: -6,
        run: Handler::Write(|args, keys, reply| {
            delete::delete(args, keys, reply, Some(args.get(2)))
        }),
        summary: "Acknowledges pending entries, and deletes them from the stream.",
        about: About {
            keys: &[KeySpec::one(1, KeyUse::Update)],
            since: "8.2.0",
            arguments: &[KEY, GROUP, REFERENCES, IDS],
            ..FAST_WRITE
        },
    },
    CommandSpec {
        name: "xtrim",
        arity: -4,
        run: Handler::Write(trim::xtrim),
        summary: "Removes the oldest entries of a stream.",
        about: About { complexity: RANGE.complexity, arguments: &[KEY, TRIM, REFERENCES], ..WRITE },
    },
    CommandSpec {
        name: "xsetid",
        arity: -3,
        run: Handler::Write(entries::xsetid),
        summary: "Sets the last id and the counters of a stream.",
        about: About {
            complexity: "O(1)",
            arguments: &[
                KEY,
                argument("last-id", Kind::String),
                optional(token("ENTRIESADDED", "entries-added", Kind::Integer)),
                optional(token("MAXDELETEDID", "max-deleted-id", Kind::String)),
            ],
            ..ADD
        },
    },
    CommandSpec {
        name: "xread",
        arity: -4,
        run: Handler::Read(read::xread),
        summary: "Returns the entries after given ids from several streams, or waits for some.",
        about: About {
            flags: &[Flag::ReadOnly, Flag::Blocking, Flag::MovableKeys],
            categories: &["@read", "@stream", "@slow", "@blocking"],
            blocking: Some(super::blocking::wait_for_entries),
            keys: &[KeySpec::after("STREAMS", 1, read::first_key, KeyUse::Read).rest(2)],
            arguments: &[COUNT, BLOCK, SOURCES],
            ..RANGE
        },
    },
    CommandSpec {
        name: "xreadgroup",
        arity: -7,
        run: Handler::Write(read::xreadgroup),
        summary: "Delivers new or pending entries to a consumer of a group, or waits for some.",
        about: About {
            flags: &[Flag::Write, Flag::Blocking, Flag::MovableKeys],
            categories: &["@write", "@stream", "@slow", "@blocking"],
            blocking: Some(super::blocking::wait_for_entries),
            keys: &[KeySpec::after("STREAMS", 4, read::first_key, KeyUse::Read).rest(2)],
            arguments: &[
                token("GROUP", "group-block", Kind::Block(&[GROUP, CONSUMER])),
                COUNT,
                BLOCK,
                optional(word("noack", "NOACK")),
                SOURCES,
            ],
            ..WRITE
        },
    },
    CommandSpec {
        name: "xack",
        arity: -4,
        run: Handler::Write(pending::xack),
        summary: "Acknowledges pending entries of a consumer group.",
        about: About { keys: ADD.keys, arguments: &[KEY, GROUP, many(ID)], ..FAST_WRITE },
    },
    CommandSpec {
        name: "xnack",
        arity: -7,
        run: Handler::Write(release::xnack),
        summary: "Releases pending entries, so that any consumer can claim them at once.",
        about: About {
            keys: ADD.keys,
            since: "8.8.0",
            arguments: &[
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
                optional(word("force", "FORCE")),
            ],
            cluster_version: RELEASE_0_1_3,
            ..FAST_WRITE
        },
    },
    CommandSpec {
        name: "xpending",
        arity: -3,
        run: Handler::Read(pending::xpending),
        summary: "Counts or lists the pending entries of a consumer group.",
        about: About { arguments: &[KEY, GROUP, optional(PENDING_FILTERS)], ..RANGE },
    },
    CommandSpec {
        name: "xclaim",
        arity: -6,
        run: Handler::Write(claim::xclaim),
        summary: "Transfers pending entries to a consumer, by their ids.",
        about: About {
            keys: ADD.keys,
            arguments: &[
                KEY,
                GROUP,
                CONSUMER,
                MIN_IDLE,
                many(ID),
                optional(token("IDLE", "ms", Kind::Integer)),
                optional(token("TIME", "unix-time-milliseconds", Kind::Integer)),
                optional(token("RETRYCOUNT", "count", Kind::Integer)),
                optional(word("force", "FORCE")),
                JUSTID,
                optional(token("LASTID", "lastid", Kind::String)),
            ],
            ..FAST_WRITE
        },
    },
    CommandSpec {
        name: "xautoclaim",
        arity: -6,
        run: Handler::Write(claim::xautoclaim),
        summary: "Transfers the next idle pending entries to a consumer.",
        about: About {
            since: "6.2.0",
            arguments: &[KEY, GROUP, CONSUMER, MIN_IDLE, START, COUNT, JUSTID],
            ..FAST_WRITE
        },
    },
    CommandSpec {
        name: "xgroup",
        arity: -2,
        run: Handler::Subcommand,
        summary: "Commands that manage consumer groups.",
        about: About { subcommands: XGROUP, ..CONTAINER },
    },
    CommandSpec {
        name: "xinfo",
        arity: -2,
        run: Handler::Subcommand,
        summary: "Commands that describe streams.",
        about: About { subcommands: XINFO, ..CONTAINER },
    },
];

const XGROUP: &[CommandSpec] = &[
    CommandSpec {
        name: "xgroup|create",
        arity: -5,
        run: Handler::Write(groups::create),
        summary: "Creates a consumer group.",
        about: About {
            arguments: &[
                KEY,
                GROUP,
                GROUP_START,
                optional(word("mkstream", "MKSTREAM")),
                ENTRIES_READ,
            ],
            ..CREATE
        },
    },
    CommandSpec {
        name: "xgroup|setid",
        arity: -5,
        run: Handler::Write(groups::set_id),
        summary: "Sets the last delivered id of a consumer group.",
        about: About {
            flags: WRITE.flags,
            keys: &[KeySpec::one(2, KeyUse::Update)],
            arguments: &[KEY, GROUP, GROUP_START, ENTRIES_READ],
            ..CREATE
        },
    },
    CommandSpec {
        name: "xgroup|destroy",
        arity: 4,
        run: Handler::Write(groups::destroy),
        summary: "Removes a consumer group with its consumers and pending entries.",
        about: About { arguments: &[KEY, GROUP], ..DESTROY },
    },
    CommandSpec {
        name: "xgroup|createconsumer",
        arity: 5,
        run: Handler::Write(groups::create_consumer),
        summary: "Creates a consumer in a group.",
        about: About { since: "6.2.0", arguments: &[KEY, GROUP, CONSUMER], ..CREATE },
    },
    CommandSpec {
        name: "xgroup|delconsumer",
        arity: 5,
        run: Handler::Write(groups::delete_consumer),
        summary: "Removes a consumer with its pending entries.",
        about: About { arguments: &[KEY, GROUP, CONSUMER], ..DESTROY },
    },
    CommandSpec {
        name: "xgroup|help",
        arity: 2,
        run: Handler::Answer(help),
        summary: "Lists the subcommands.",
        about: HELP,
    },
];

const XINFO: &[CommandSpec] = &[
    CommandSpec {
        name: "xinfo|stream",
        arity: -3,
        run: Handler::Read(info::stream),
        summary: "Describes a stream.",
        about: About {
            arguments: &[
                KEY,
                optional(argument("full-block", Kind::Block(&[word("full", "FULL"), COUNT]))),
            ],
            ..INFO
        },
    },
    CommandSpec {
        name: "xinfo|groups",
        arity: 3,
        run: Handler::Read(info::groups),
        summary: "Describes the consumer groups of a stream.",
        about: INFO,
    },
    CommandSpec {
        name: "xinfo|consumers",
        arity: 4,
        run: Handler::Read(info::consumers),
        summary: "Describes the consumers of a group.",
        about: About { arguments: &[KEY, GROUP], ..INFO },
    },
    CommandSpec {
        name: "xinfo|help",
        arity: 2,
        run: Handler::Answer(help),
        summary: "Lists the subcommands.",
        about: HELP,
    },
];
