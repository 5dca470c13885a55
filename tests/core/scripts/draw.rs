//! Generates small random programs with values of all types, nested tables, commands and errors.

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

const STATEMENTS: &[&str] = &[
    "local a = E",
    "local b = E",
    "a = E",
    "b = E",
    "t[#t + 1] = E",
    "t[S] = E",
    "t = {E, E, x = E}",
    "C",
    "a = C",
    "b = redis.pcall(W)",
    "if E then B else B end",
    "for i = 1, 3 do B end",
    "for k, v in pairs(t) do b = tostring(k) .. type(v) end",
    "for _, v in ipairs(t) do a = v end",
    "a, b = pcall(function() B return E end)",
    "local function f(x) B return E end b = f(E)",
    "if a == b then return E end",
    "if #t > 4 then error(S) end",
    "table.insert(t, E)",
    "table.remove(t)",
    "table.sort(t, function(x, y) return tostring(x) < tostring(y) end)",
];

const EXPRESSIONS: &[&str] = &[
    "a",
    "b",
    "N",
    "S",
    "S",
    "nil",
    "true",
    "false",
    "KEYS[1]",
    "ARGV[2]",
    "t[1]",
    "#t",
    "t.x",
    "{E, E}",
    "{S, {E}}",
    "{ok = S}",
    "{err = S}",
    "tostring(a)",
    "tonumber(b)",
    "(S .. S)",
    "(N + N)",
    "(N * ARGV[2])",
    "(N / N)",
    "(N % 7)",
    "(E == E)",
    "(E and E)",
    "(E or E)",
    "not E",
    "S:upper()",
    "S:sub(2, -2)",
    "S:rep(3)",
    "S:find('[a-m]+')",
    "S:gsub('%d', 'n')",
    "S:len()",
    "S:match('(%a)(%d*)')",
    "type(E)",
    "math.floor(N)",
    "table.concat(t, ',')",
    "C",
    "(a + 1)",
    "(a .. b)",
    "(N < N)",
    "string.format('%5.2f %s', N, S)",
    "select('#', E, E)",
];

const COMMANDS: &[&str] = &[
    "'SET', K, V",
    "'SET', K, V, 'NX'",
    "'GET', K",
    "'INCR', K",
    "'INCRBY', K, N",
    "'APPEND', K, V",
    "'DEL', K",
    "'EXISTS', K, K",
    "'STRLEN', K",
    "'GETRANGE', K, 0, 3",
    "'SETRANGE', K, 2, V",
    "'MGET', K, K",
    "'RENAME', K, K",
    "'EXPIRE', K, 1000",
    "'TTL', K",
    "'TYPE', K",
    "'GETDEL', K",
    "'NOSUCH', K",
    "'GET'",
    "'DBSIZE'",
];

const NUMBERS: &[&str] = &["0", "1", "2", "-3", "10", "0.5", "1e15", "2.75", "100"];

const STRINGS: &[&str] = &["''", "'a'", "'12'", "'key7'", "'x y'", "'-1'", "'3.5'", "'\\n'"];

/// A program that returns something.
pub fn program(chance: &mut SmallRng) -> String {
    let mut out = String::from("local a, b, t = 1, 'x', {}\n");
    for _ in 0..chance.random_range(1..7) {
        fill(STATEMENTS.choose(chance).expect("some"), chance, 0, &mut out);
        out.push('\n');
    }
    out.push_str("do return ");
    fill("{a, b, t, E}", chance, 0, &mut out);
    out.push_str(" end");
    out
}

/// Expands the placeholders, which are single capital letters.
fn fill(pattern: &str, chance: &mut SmallRng, depth: u32, out: &mut String) {
    let letters: Vec<char> = pattern.chars().collect();
    for (at, &letter) in letters.iter().enumerate() {
        let is_word = |at: Option<usize>| {
            at.and_then(|at| letters.get(at)).is_some_and(|other| other.is_ascii_alphanumeric())
        };
        if !letter.is_ascii_uppercase() || is_word(at.checked_sub(1)) || is_word(Some(at + 1)) {
            out.push(letter);
            continue;
        }
        let is_deep = depth > 3;
        let part = match letter {
            'E' if is_deep => NUMBERS,
            'E' => EXPRESSIONS,
            'C' => &["redis.call(W)"],
            'W' => COMMANDS,
            'B' if is_deep => &["a = 1"],
            'B' => STATEMENTS,
            'K' => &["KEYS[1]", "KEYS[2]"],
            'V' => &["ARGV[1]", "ARGV[2]", "N", "S"],
            'N' => NUMBERS,
            'S' => STRINGS,
            letter => panic!("nothing is drawn for {letter}"),
        };
        // A string needs brackets to have methods.
        let is_method = letter == 'S' && letters.get(at + 1) == Some(&':');
        out.push_str(if is_method { "(" } else { "" });
        fill(part.choose(chance).expect("some"), chance, depth + 1, out);
        out.push_str(if is_method { ")" } else { "" });
    }
}
