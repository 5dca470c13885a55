//! Draws commands from lines of patterns. Each `<name>` becomes one of its alternatives, which can
//! contain further names, and a space ends an argument.

use rand::rngs::SmallRng;
use rand::seq::IteratorRandom as _;

use crate::draw::Command;

pub const JSON_READS: &str = "JSON.GET <key> <path>
    JSON.GET <key> INDENT -- NEWLINE / SPACE _ <path>
    JSON.MGET <key> <key> <path>
    JSON.<inspect> <key> <path>
    JSON.<inspect> <key> <path>
    JSON.<inspect> <key>
    JSON.ARRINDEX <key> <path> <inner>
    JSON.ARRINDEX <key> <path> <scalar> <index> <index>
    TYPE <key>";

pub const JSON_WRITES: &str = "JSON.SET <key> <path> <value> <condition>
    JSON.MSET json:doc <path> <value> json:new $ <value>
    JSON.MERGE <key> <path> <value>
    JSON.<remove> <key> <path>
    JSON.<remove> <key> <path>
    JSON.<remove> <key>
    JSON.TOGGLE <key> <path>
    JSON.NUMINCRBY <key> <path> <number>
    JSON.NUMMULTBY <key> <path> <number>
    JSON.STRAPPEND <key> <path> <string>
    JSON.ARRAPPEND <key> <path> <value> <scalar>
    JSON.ARRINSERT <key> <path> <index> <value>
    JSON.ARRPOP <key> <path> <index>
    JSON.ARRTRIM <key> <path> <index> <index>";

pub const BLOOM: &str = "BF.RESERVE <filter> <rate> <capacity> <growth>
    BF.ADD <filter> <item>
    BF.MADD <filter> <item> <item> <item> <item>
    BF.INSERT <filter> <option> <option> ITEMS <item> <item>
    BF.EXISTS <filter> <item>
    BF.MEXISTS <filter> <item> <item> <item>
    BF.CARD <filter>
    BF.INFO <filter> <attribute>
    TYPE <filter>";

fn alternatives(name: &str) -> &'static str {
    match name {
        "key" => "json:doc;json:doc;json:doc;json:doc;json:doc;json:doc;json:new;json:text",
        "inspect" => "TYPE;STRLEN;ARRLEN;OBJLEN;OBJKEYS;RESP",
        "remove" => "DEL;FORGET;CLEAR;ARRPOP",
        "condition" => ";;NX;XX",
        "document" => r#"{"a":<value>,"b":<value>,"<name>":<value>};[<value>,<value>];<value>"#,
        "value" => r#"<scalar>;[<inner>,<scalar>,<inner>];{"<name>":<inner>,"<name>":<inner>}"#,
        "inner" => r#"<scalar>;<scalar>;<scalar>;[];{};[<number>,<scalar>];{"<name>":<value>}"#,
        "scalar" => "<number>;<number>;<string>;<string>;true;false;null",
        "number" => "0;1;1;2;-3;1.0;2.50;-0.25;1E2;3000000000",
        "string" => r#""a";"ab";"";"1";"é\n";"\u0041\"]""#,
        "name" => "a;a;b;c;d-1",
        "index" => "0;0;1;2;3;-1;-2;-9;9",
        "path" => "$;.;$<step>;$<step>;$<step>;$<step><step>;$<step><step>;<name>;<step>;.a<step>",
        "step" => {
            ".<name>;.<name>;[\"<name>\"];['a','<name>'];.*;[*];..<name>;..*;..[<index>];[<index>];\
             [<index>,<index>];[<slice>];[?(<test>)];[?(<test>)];..[?(<test>)]"
        }
        "slice" => "<index>:<index>;:<index>;<index>:;::2",
        "test" => "<term>;<term>;<term>&&<term>;<term>||<term>;(<term>||<term>)&&<term>",
        "term" => r#"<own>;<own><operator><operand>;<own><operator><operand>;<own>=~"^a.*""#,
        "own" => "@;@;@.<name>;@[<index>];@.*",
        "operand" => r#"1;2;1.0;-3;"a";'ab';true;false;null;$.<name>;<own>"#,
        "operator" => "==;==;!=;<;<=;>;>=",
        "filter" => "bf:filter;bf:filter;bf:filter;bf:filter;bf:filter;bf:text",
        "rate" => "0.<digit>1;0.0<digit>1;0.01;1e-9;0.9;0.5;0;1;x",
        "capacity" => "1;2;5;1<digit>;1<digit><digit><digit>;0;x",
        "growth" => ";;NONSCALING;EXPANSION 1;EXPANSION 3;EXPANSION x",
        "option" => ";NOCREATE;CAPACITY <capacity>;ERROR <rate>;<growth>",
        "attribute" => ";;CAPACITY;size;FILTERS;ITEMS;EXPANSION;x",
        "item" => "<digit>;<digit><digit>;longer-than-a-word-<digit>",
        "digit" => "0;1;2;3;4;5;6;7;8;9",
        _ => panic!("nothing is drawn for {name}"),
    }
}

fn expand(pattern: &str, random: &mut SmallRng) -> String {
    let Some((before, rest)) = pattern.split_once('<') else { return pattern.to_owned() };
    let Some((name, after)) = rest.split_once('>') else { return pattern.to_owned() };
    let chosen = alternatives(name).split(';').choose(random).unwrap();
    [before, &expand(chosen, random), &expand(after, random)].concat()
}

pub fn command(lines: &str, random: &mut SmallRng) -> Command {
    let line = lines.lines().choose(random).unwrap();
    expand(line, random).split_whitespace().map(Into::into).collect()
}
