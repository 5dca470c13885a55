//! The table rows of the geospatial commands.

use kvorum_protocol::cluster_version::{RELEASE_0_1_3, STREAMS};

use super::search::Form::{Radius, RadiusByMember, Search, SearchStore};
use super::search::{read, write};
use super::{geoadd, geodist, geohash, geopos};
use crate::data::sorted_set::MEMBER;
use crate::data::string::options::NX_OR_XX;
use crate::spec::flag::Flag;
use crate::spec::key_spec::KeySpec;
use crate::spec::key_spec::KeyUse::{Overwrite, Read, Update};
use crate::spec::{
    ABOUT, About, Argument, CommandSpec, Handler, KEY, Kind, argument, many, optional, row, token,
    word,
};
use crate::words::is;

const LONGITUDE: Argument = argument("longitude", Kind::Double);
const LATITUDE: Argument = argument("latitude", Kind::Double);
const RADIUS: Argument = argument("radius", Kind::Double);
const UNIT: Argument = argument(
    "unit",
    Kind::OneOf(&[word("m", "M"), word("km", "KM"), word("ft", "FT"), word("mi", "MI")]),
);
const FROM: Argument = argument(
    "from",
    Kind::OneOf(&[
        token("FROMMEMBER", "member", Kind::String),
        token("FROMLONLAT", "fromlonlat", Kind::Block(&[LONGITUDE, LATITUDE])),
    ]),
);
const CIRCLE: &[Argument] = &[token("BYRADIUS", "radius", Kind::Double), UNIT];
const BOX: &[Argument] =
    &[token("BYBOX", "width", Kind::Double), argument("height", Kind::Double), UNIT];
const POLYGON: &[Argument] = &[
    token("BYPOLYGON", "num-vertices", Kind::Integer),
    many(argument("vertex", Kind::Block(&[LONGITUDE, LATITUDE]))),
];
const SHAPES: &[Argument] = &[
    argument("circle", Kind::Block(CIRCLE)),
    argument("box", Kind::Block(BOX)),
    argument("polygon", Kind::Block(POLYGON)),
];
const BY: Argument = argument("by", Kind::OneOf(SHAPES));
const ORDER: Argument =
    optional(argument("order", Kind::OneOf(&[word("asc", "ASC"), word("desc", "DESC")])));
const COUNT: Argument = optional(argument(
    "count",
    Kind::Block(&[token("COUNT", "count", Kind::Integer), optional(word("any", "ANY"))]),
));
const WITHCOORD: Argument = optional(word("withcoord", "WITHCOORD"));
const WITHDIST: Argument = optional(word("withdist", "WITHDIST"));
const WITHHASH: Argument = optional(word("withhash", "WITHHASH"));
const STORE: Argument = optional(token("STORE", "key", Kind::Key));
const STOREDIST: Argument = optional(token("STOREDIST", "key", Kind::Key));

#[rustfmt::skip]
const RADIUS_ARGUMENTS: &[Argument] = &[
    KEY, LONGITUDE, LATITUDE, RADIUS, UNIT, WITHCOORD, WITHDIST, WITHHASH, COUNT, ORDER, STORE,
    STOREDIST,
];
const BY_MEMBER_ARGUMENTS: &[Argument] =
    &[KEY, MEMBER, RADIUS, UNIT, WITHCOORD, WITHDIST, WITHHASH, COUNT, ORDER, STORE, STOREDIST];

const SEARCH_ARGUMENTS: &[Argument] =
    &[KEY, optional(FROM), BY, ORDER, COUNT, WITHCOORD, WITHDIST, WITHHASH];
const SEARCH_STORE_ARGUMENTS: &[Argument] = &[
    argument("destination", Kind::Key),
    argument("source", Kind::Key),
    optional(FROM),
    BY,
    ORDER,
    COUNT,
    optional(word("storedist", "STOREDIST")),
];

const fn without_store(arguments: &[Argument]) -> &[Argument] {
    arguments.split_at(arguments.len() - 2).0
}

const SOURCE: KeySpec = KeySpec::one(1, Read);

/// The key specification of `STORE` or `STOREDIST`.
macro_rules! destination {
    ($form:ident, $word:literal) => {
        KeySpec::after($word, $form.first_option(), |args| $form.key_after($word, args), Overwrite)
    };
}

const READ: About = About {
    flags: &[Flag::ReadOnly],
    categories: &["@read", "@geo", "@slow"],
    keys: &[SOURCE],
    since: "3.2.0",
    group: "geo",
    complexity: "O(log N) for each member, where N is the size of the index",
    arguments: &[KEY, many(MEMBER)],
    cluster_version: STREAMS,
    ..ABOUT
};

const SEARCH: About =
    About { complexity: "O(log N + M log M) where M of N members are in or near the area", ..READ };

const WRITE: About = About {
    flags: &[Flag::Write, Flag::DenyOom],
    categories: &["@write", "@geo", "@slow"],
    ..SEARCH
};

const STORING: About = About { flags: &[Flag::Write, Flag::DenyOom, Flag::MovableKeys], ..WRITE };

pub(crate) const ROWS: &[CommandSpec] = &[
    row("geoadd", -5, Handler::Write(geoadd), WRITE)
        .summary("Adds members to a geospatial index, or changes their positions.")
        .key_specs(&[KeySpec::one(1, Update)])
        .complexity(READ.complexity)
        .arguments(&[
            KEY,
            NX_OR_XX,
            optional(word("change", "CH")),
            many(argument("data", Kind::Block(&[LONGITUDE, LATITUDE, MEMBER]))),
        ]),
    row("geodist", -4, Handler::Read(geodist), READ)
        .summary("Returns how far apart two members are.")
        .arguments(&[
            KEY,
            argument("member1", Kind::String),
            argument("member2", Kind::String),
            optional(UNIT),
        ]),
    row("geohash", -2, Handler::Read(geohash), READ)
        .summary("Returns the standard geohash of each member."),
    row("geopos", -2, Handler::Read(geopos), READ)
        .summary("Returns the longitude and the latitude of each member."),
    row(
        "geosearch",
        -7,
        Handler::Read(|args, keys, reply| read(args, keys, reply, Search)),
        SEARCH,
    )
    .summary("Returns the members within a circle, a box or a polygon.")
    .since("6.2.0")
    .arguments(SEARCH_ARGUMENTS),
    row(
        "geosearchstore",
        -8,
        Handler::Write(|args, keys, reply| write(args, keys, reply, SearchStore)),
        WRITE,
    )
    .summary("Stores the members within a circle, a box or a polygon under another key.")
    .key_specs(&[KeySpec::one(1, Overwrite), KeySpec::one(2, Read)])
    .since("6.2.0")
    .arguments(SEARCH_STORE_ARGUMENTS)
    .options_version(|args| {
        let is_new = args.from(3).any(|word| is(word, "BYPOLYGON"));
        if is_new { RELEASE_0_1_3 } else { STREAMS }
    }),
    row(
        "georadius",
        -6,
        Handler::Write(|args, keys, reply| write(args, keys, reply, Radius)),
        STORING,
    )
    .summary("Returns or stores the members within a radius of a position.")
    .key_specs(&[SOURCE, destination!(Radius, "STORE"), destination!(Radius, "STOREDIST")])
    .arguments(RADIUS_ARGUMENTS),
    row(
        "georadius_ro",
        -6,
        Handler::Read(|args, keys, reply| read(args, keys, reply, Radius)),
        SEARCH,
    )
    .summary("Returns the members within a radius of a position.")
    .since("3.2.10")
    .arguments(without_store(RADIUS_ARGUMENTS)),
    row(
        "georadiusbymember",
        -5,
        Handler::Write(|args, keys, reply| write(args, keys, reply, RadiusByMember)),
        STORING,
    )
    .summary("Returns or stores the members within a radius of a member.")
    .key_specs(&[
        SOURCE,
        destination!(RadiusByMember, "STORE"),
        destination!(RadiusByMember, "STOREDIST"),
    ])
    .arguments(BY_MEMBER_ARGUMENTS),
    row(
        "georadiusbymember_ro",
        -5,
        Handler::Read(|args, keys, reply| read(args, keys, reply, RadiusByMember)),
        SEARCH,
    )
    .summary("Returns the members within a radius of a member.")
    .since("3.2.10")
    .arguments(without_store(BY_MEMBER_ARGUMENTS)),
];
