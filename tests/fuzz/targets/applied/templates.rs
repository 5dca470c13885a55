//! Draws commands whose arguments must fit together, which their syntax alone rarely achieves:
//! ids of entries that exist, names of groups, coordinates and counts of keys.
//!
//! In a template, `<kind>` is a drawn argument, `a|b` one of the words, and `[a,b]` some words that
//! may be left out.

use kvorum_fuzz::cluster::Words;

use crate::choices::Choices;
use crate::commands::{integer, key, string};

/// Creates the keys that the other templates use.
pub const START: &str = "XADD s 1-1 f v
    XADD s 2-0 f 7
    XADD s 3-0 <string> <string>
    XGROUP CREATE s g0 0
    XREADGROUP GROUP g0 c0 COUNT 2 STREAMS s >
    GEOADD g 13.36 38.11 m0 15.08 37.5 m1
    PFADD h a b c";

const COMMANDS: &str = "XADD <s> [NOMKSTREAM] *|*|5-* <string> <string> [f,v]
    XADD <s> MAXLEN =|~ <number> * f <string>
    XADD <s> [KEEPREF|DELREF|ACKED] [MINID,<id>] <id> f v
    XADD <s> IDMP <consumer> <string> [FORCE] [MAXLEN,<number>] *|*|5-0 f v
    XADD <s> IDMPAUTO <consumer> * <string> <string>
    XCFGSET <s> [IDMP-DURATION,<number>] [IDMP-MAXSIZE,<number>]
    XIDMPRECORD <s> <consumer> <string> <id> [FORCE]
    XTRIM <s> MAXLEN ~ <number> [LIMIT,<number>] [KEEPREF|DELREF|ACKED]
    XTRIM <s> MINID =|~ <id>
    XDEL <s> <id> [<id>]
    XDELEX <s> KEEPREF|DELREF|ACKED IDS 2 <id> <id>
    XACKDEL <s> <group> KEEPREF|DELREF|ACKED IDS 1 <id>
    XNACK <s> <group> SILENT|FAIL|FATAL IDS 2 <id> <id> [FORCE]
    XRANGE|XREVRANGE <s> <bound> <bound> [COUNT,<number>]
    XSETID <s> <id> [ENTRIESADDED,<number>] [MAXDELETEDID,<id>]
    XREAD [COUNT,<number>] STREAMS <s> <s> <id> $|+|0
    XREADGROUP GROUP <group> <consumer> [COUNT,<number>] [NOACK] STREAMS <s> >|>|0
    XREAD MAXCOUNT|MAXSIZE <number> STREAMS <s> <s> <id> 0
    XREADGROUP GROUP <group> <consumer> CLAIM <ms> [MAXCOUNT|MAXSIZE,<number>] STREAMS s <s> > >|0
    XGROUP CREATE <s> <group> $|0|2 [MKSTREAM] [ENTRIESREAD,<number>]
    XGROUP SETID <s> <group> <id> [ENTRIESREAD,<number>]
    XGROUP CREATECONSUMER|DELCONSUMER <s> <group> <consumer>
    XGROUP DESTROY <s> <group>
    XACK <s> <group> <id> [<id>]
    XPENDING <s> <group>
    XPENDING <s> <group> [IDLE,<ms>] <bound> <bound> <number> [<consumer>]
    XCLAIM <s> <group> <consumer> 0 <id> [IDLE|TIME,<ms>] [RETRYCOUNT,<number>] [FORCE] [JUSTID]
    XAUTOCLAIM <s> <group> <consumer> <ms> <bound> [COUNT,<number>] [JUSTID]
    XINFO STREAM <s> [FULL]
    XINFO GROUPS <s>
    XINFO CONSUMERS <s> <group>
    GEOADD <g> [NX|XX] [CH] <longitude> <latitude> <member>
    ZADD <g> <number> <member>
    GEODIST <g> <member> <member> [<unit>]
    GEOHASH|GEOPOS <g> <member> [<member>]
    GEOSEARCH <g> FROMMEMBER <member> BYRADIUS <distance> <unit> [ASC|DESC] [WITHDIST,WITHCOORD]
    GEOSEARCH <g> FROMLONLAT <longitude> <latitude> BYBOX <distance> <distance> <unit> [COUNT,1,ANY]
    GEOSEARCHSTORE <key> <g> FROMMEMBER <member> BYBOX <distance> <distance> <unit> [STOREDIST]
    GEORADIUS <g> <longitude> <latitude> <distance> <unit> [COUNT,<number>] [STORE|STOREDIST,<key>]
    GEORADIUSBYMEMBER <g> <member> <distance> <unit> [WITHHASH]
    PFADD <h> <string> [<string>]
    PFCOUNT <h> [<h>]
    PFMERGE <h> <h> [<h>]
    SETRANGE h 4|8|15|16|17|20 <string>
    JSON.SET <j> $ <json>
    JSON.SET|JSON.MERGE|JSON.ARRAPPEND|JSON.STRAPPEND|JSON.ARRINDEX <j> <path> <json>
    JSON.MSET <j> $ <json> <j> <path> <json>
    JSON.DEL|JSON.CLEAR|JSON.TOGGLE|JSON.TYPE|JSON.RESP|JSON.OBJKEYS|JSON.STRLEN <j> <path>
    JSON.NUMINCRBY|JSON.NUMMULTBY|JSON.ARRPOP <j> <path> <number>
    JSON.ARRINSERT|JSON.ARRTRIM <j> <path> <number> <number>
    JSON.GET <j> [INDENT,<string>] <path> [<path>]
    BF.INSERT <b> CAPACITY 1|2|5000 [ERROR,0.9|1e-300] [EXPANSION,0|1|9] ITEMS <string> <string>
    BF.MADD|BF.MEXISTS <b> <string> <string>
    BF.LOADCHUNK <b> <number> <string>
    BF.SCANDUMP <b> <number>
    FT.CREATE|FT._CREATEIFNX i|j [PREFIX,1,<key>] [SCORE,<number>] SCHEMA <string> TEXT|TAG|GEO
    FT.CREATE i|j ON JSON SCHEMA <path> VECTOR FLAT 6 TYPE FLOAT16 DIM <number> DISTANCE_METRIC L2
    FT.ALTER|FT._ALTERIFNX i|j|a SCHEMA ADD <string> [AS,<string>] TEXT|NUMERIC [SORTABLE]
    FT.ALIASADD|FT.ALIASUPDATE|FT._ALIASADDIFNX a|i i|j|a
    FT.DROPINDEX|FT.DROP|FT._DROPIFX|FT.ALIASDEL i|j|a [DD|KEEPDOCS]
    INCREX <key> [BYINT|BYFLOAT,<number>] [LBOUND|UBOUND,<number>] [SATURATE] [PX,<ms>] [ENX]
    LMOVEM <key> <key> LEFT|RIGHT LEFT|RIGHT [COUNT|EXACTLY,<number>,OBO|BULK]
    SUNIONCARD|SDIFFCARD 2 <key> <key> [LIMIT,<number>]
    COPY|RENAME <key> <key>
    DUMP <key>";

pub fn draw(choices: &mut Choices<'_>) -> Words {
    fill(choices.line(COMMANDS), choices)
}

pub fn fill(template: &'static str, choices: &mut Choices<'_>) -> Words {
    let mut words = Words::new();
    for part in template.split_ascii_whitespace() {
        if part.starts_with('[') && choices.one_in(2) {
            continue;
        }
        for word in part.trim_matches(['[', ']']).split(',') {
            let word = *choices.pick(&Vec::from_iter(word.split('|')));
            words.push(argument(word, choices));
        }
    }
    words
}

fn argument(word: &'static str, choices: &mut Choices<'_>) -> Vec<u8> {
    let among = match word {
        "<s>" | "<g>" | "<h>" | "<j>" | "<b>" if choices.one_in(8) => return key(choices),
        "<s>" | "<g>" | "<h>" | "<j>" | "<b>" => &word[1..2],
        "<key>" => "s s g h j b k0 k1 k2",
        "<json>" => {
            r#"{"a":[1,[2.5,"x"],{"a":true}],"b":{"a":null}} [[],[[0]],{}] {"a":null} {} [] "a\n"
            1e308 -0 18446744073709551615 false"#
        }
        "<path>" => {
            "$ . a .b.a $.a $.c $.* $..* $..a $..*..* $..[0,0,-1] $.a[1:] $[?(@)] $..[?(@>1||@.a)]
            $..[?(@=~'x|^a')] $..[?(@==$.b)]"
        }
        "<string>" => return string(choices),
        "<number>" => return integer(choices),
        "<ms>" => "0 0 1 1000 1700000000500 9223372036854775807",
        "<id>" => {
            "0 1-1 1-1 2 2-0 3-0 5-0 1700000000000-0 1-18446744073709551615 18446744073709551615
            18446744073709551615-18446744073709551615"
        }
        "<bound>" => "- - + + 0 2 (1-1 (0-0 (18446744073709551615-18446744073709551615",
        "<group>" => "g0 g0 g0 g1",
        "<consumer>" => "c0 c1",
        "<member>" => "m0 m1 m2",
        "<longitude>" => "0 13.4 15 180 -180 179.9999999",
        "<latitude>" => "0 38 37.5 85.05112878 -85.05112878",
        "<distance>" => "0 1e-300 1 200 20000 1e7 1e308 inf",
        "<unit>" => "m km mi ft",
        _ => word,
    };
    choices.word(among).into()
}
