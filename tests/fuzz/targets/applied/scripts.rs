//! Draws scripts: every library function with arguments at every edge, the syntax of Lua, the
//! collector, coroutines, metatables and deep recursion.

use std::fmt::Write as _;

use crate::choices::Choices;
use crate::commands::Commands;

/// Returns the names of all functions that a script can reach.
pub const LIST_FUNCTIONS: &str = "local names = {}
    for name, value in pairs(_G) do
        if type(value) == 'function' then names[#names + 1] = name end
        if type(value) == 'table' and name ~= '_G' then
            for field, value in pairs(value) do
                if type(value) == 'function' then names[#names + 1] = name .. '.' .. field end
            end
        end
    end
    table.sort(names) return names";

/// `note` adds results to a digest, which the script stores at its end.
const START: &str = "local seen, a, b, t = '', 1, 'x', {1, 2, 3}
local function note(...)
for i = 1, math.min(select('#', ...), 4) do seen = seen .. tostring((select(i, ...))):sub(1, 60) end
if #seen > 300 then seen = redis.sha1hex(seen) end return ... end
";

const END: &str = "redis.pcall('SET', 'seen', seen .. tostring({}) .. collectgarbage('count'))
return $X";

// In the templates, `$` and a letter stand for a part that is drawn in turn: see `fill`.

const STATEMENTS: &str = "a = $X
    b = $X
    a, b = $F($A)
    note($F($A))
    note($F($A))
    note($C)
    note($C)
    t[$X] = $X
    t = $T
    $F = $X
    if $X then $B else $B end
    for i = 1, 20 do $B end
    local n = 0 for i = $N, $N, $N do note(i) n = n + 1 if n > 5 then break end end
    for k, v in pairs($T) do note(k, v) $B end
    for k in pairs(t) do t[k] = nil collectgarbage() end
    for k, v in $X, $V, $V do note(k, v) break end
    for x, y in ($S):gmatch($P) do note(x, y) end
    note(($S):gfind($P)())
    note(($S):find($P, $N))
    note(($S):gsub($P, $X))
    note(('%$M'):format($N), ('%$M'):format($V))
    note(struct.unpack($U, struct.pack($U, $N, $V, $N), $N))
    note(cjson.decode(note(cjson.encode($X))))
    note(cmsgpack.unpack(note(cmsgpack.pack($X))))
    note(struct.pack('d', $N $O $N))
    note(loadstring($L, $S)) collectgarbage()
    local s = $L note(load(function() collectgarbage() local p = s s = nil return p end, $S))
    local co = coroutine.create($G) for i = 1, 3 do note(coroutine.resume(co, $A)) end a = co
    note(xpcall($G, $G))
    table.sort($T, $G)
    setmetatable(t, {$E = $G, $E = $X, __mode = $S})
    getmetatable('').$E = $G
    local w = setmetatable({}, {__mode = 'kv'}) for i = 1, 99 do w[{}] = $V w[i] = {} end note(#w)
    for i = 1, 300 do t[i % 40] = {i .. '', function() return i end} end
    local function f(n, ...) if n > 0 then return (f(n - 1, n, ...)) end $B end f($D % 300)
    local function f(n) if n > 0 then return note($R) end $B end f($D)
    local x = $X for i = 1, $D do x = {x} end a = x
    (function(...) $B end)(unpack({}, 1, 7999 - $D % 30))
    collectgarbage()
    redis.setresp(3)";

const EXPRESSIONS: &str = "$V
    $V
    $V
    $V
    $G
    $C
    $F($A)
    ($X $O $X)
    ($N $O $N)
    (- $X)
    (#$X)
    (not $X)
    ($X)[$X]
    ($X)($A)
    {$X, $X, [$X] = $X, ...}
    {$Y = $X}
    setmetatable({}, {$E = $G})
    coroutine.wrap($G)
    coroutine.yield($X)";

const FUNCTIONS: &str = "function(...) $B return $X end
    function(...) return ... end
    function(x, y, ...) collectgarbage() return arg, $V end
    function(...) error($V, $N) end
    function(...) return coroutine.yield(...) end
    function() return true end
    $F";

/// The ways to call `f` again: each nests other C frames.
const RECURSIONS: &str = "f(n - 1)
    pcall(f, n - 1)
    coroutine.wrap(f)(n - 1)
    coroutine.resume(coroutine.create(f), n - 1)
    ('x'):gsub('.', function() f(n - 1) end)
    xpcall(error, function() f(n - 1) end)
    setmetatable({}, {__index = function() f(n - 1) end}).x
    table.sort({1, 2}, function() f(n - 1) end)";

const DEPTHS: &str = "1 2 15 17 49 65 66 98 99 100 196 197 198 199 200 201 999 1001";

const NUMBERS: &str = "0 0 1 1 2 3 (-1) (-1) (-2) 0.5 (-0.5) 10 16 31 32 36 37 64 255 256 7999 8000
    (2^31-1) (2^31-1) (2^31-2) (2^31) (-2^31) (-2^31+1) (-2^31-1) (2^32-1) (2^32) (2^53) (2^63)
    (2^63-1024) (-2^63) (2^64) 1e15 1e308 (-1e308) 5e-324 (1/0) (-1/0) (0/0) (-(0/0)) (0*-1)";

const STRINGS: &str = r#"''
    'a'
    'k1'
    'kv'
    '#'
    '12'
    ' 0x1p4 '
    '-nan(7)'
    '1e999'
    'a\0b'
    '\255\128'
    'a\r\nb'
    '=name'
    'count'
    'on'
    'hello (big) world 42'
    '%1%0%%%'
    '\27Lua'
    '{"a":[1,2.5e3,null,"\\u00e9\\ud83d"]}'
    '[[[{"":-0x1}]]]'
    '\221\255\255\255\255'
    '\130\203\127\248\0\0\0\0\0\0\1\192\2'
    '\147\1\161a\207\255\255\255\255\255\255\255\255'
    ('a'):rep(100)
    ('ab'):rep(4100)
    ('['):rep($D)
    $P
    $U
    '%$M'"#;

const TABLES: &str = "t
    t
    {}
    {1, 2, 3}
    {'b', 'a', 'c', 'a'}
    {1, nil, 3, nil, 5}
    {a = 1, [1.5] = {}, [true] = 2}
    {[2^31 - 1] = 1, [-2^31] = 2, [0] = 3}
    {$V, $V, $V}
    {('x'):rep(99):byte(1, -1)}
    {$Y = $V}
    {verbatim_string = {format = $S, string = $S}}
    _G
    string
    KEYS";

const OTHERS: &str = "nil true false a b cjson.null note";
const OPERATORS: &str = "+ - * / % ^ .. == < <= and or";
const EVENTS: &str = "__index __newindex __call __concat __eq __lt __le __add __unm __len __gc
    __tostring __metatable";
const REPLY_FIELDS: &str = "ok err map set double big_number source line";
const FORMATS: &str = "d i c x X o u e g G f q s 5.2s 99.99f -+#099.99g .99d 100d ------d % z";
const PATTERN_PARTS: &str =
    "a . %a %d %z %s [a-c] [^%s] [ ] ( ) () (.) * + - ? ^ $$ % %1 %2 %b() %f[%w] %f %b";
const STRUCT_PARTS: &str =
    "b B h l T i i0 i3 I16 i32 i33 f d x c c0 c2147483647 s < > ! !2 !0 !1024";
const TOKENS: &str = "( ) { } [ ] [[ ]] [==[ ]==] --[[ -- = , ; . .. ... : a 1 1e 0x 'x' ' \\ end
    function local return break if then else for in do while repeat until not and or nil # - ^";

pub struct Drawer<'a, 'i> {
    pub choices: &'a mut Choices<'i>,
    pub functions: &'a [&'a str],
    pub commands: &'a Commands,
    pub out: String,
}

impl Drawer<'_, '_> {
    /// Appends the body of a script.
    pub fn script(&mut self) {
        self.out.push_str(START);
        for _ in 0..=self.choices.below(6) {
            let template = match self.choices.below(3) {
                0 => {
                    "local f, x, y, z = $F, {$W}, {$W}, {$W}
                    for i = 1, 6 do note(pcall(f, x[i])) for j = 1, 6 do note(pcall(f, x[i], y[j]))
                    for k = 1, 6 do note(pcall(f, x[i], y[j], z[k])) end end end"
                }
                _ => self.choices.line(STATEMENTS),
            };
            self.out.push_str("note(pcall(function(...) ");
            self.fill(template, 0);
            self.out.push_str(" end))\n");
        }
        self.fill(END, 1);
    }

    /// Appends a template, with its parts drawn. Deep parts are simple, so that it ends.
    fn fill(&mut self, template: &str, depth: u32) {
        let mut letters = template.chars();
        while let Some(letter) = letters.next() {
            match letter {
                '$' => self.part(letters.next().expect("a letter follows"), depth + 1),
                letter => self.out.push(letter),
            }
        }
    }

    fn part(&mut self, letter: char, depth: u32) {
        let (choices, is_deep) = (&mut *self.choices, depth > 3);
        let template = match letter {
            '$' => return self.out.push('$'),
            'A' => *choices.pick(&["", "$X", "$V, $V", "$S, $N, $N", "$T, $V, $N, $N", "$V, ..."]),
            'B' if is_deep => "a = $V;",
            'B' => {
                let statement = choices.line(STATEMENTS);
                return self.fill(&format!("do {statement} end"), depth);
            }
            'C' => return self.command(),
            'D' => choices.word(DEPTHS),
            'E' => choices.word(EVENTS),
            'F' => *choices.pick(self.functions),
            'G' => choices.line(FUNCTIONS),
            'L' => return self.quoted(TOKENS, " "),
            'M' => choices.word(FORMATS),
            'N' => choices.word(NUMBERS),
            'O' => choices.word(OPERATORS),
            'P' => return self.quoted(PATTERN_PARTS, ""),
            'R' => choices.line(RECURSIONS),
            'S' => choices.line(STRINGS),
            'T' if is_deep => "t",
            'T' => choices.line(TABLES),
            'U' => return self.quoted(STRUCT_PARTS, ""),
            'V' => *choices.pick(&["$N", "$N", "$N", "$S", "$S", "$T", "$Z"]),
            'W' => "$N, $N, $S, $T, $V, $V",
            'X' if is_deep => "$V",
            'X' => choices.line(EXPRESSIONS),
            'Y' => choices.word(REPLY_FIELDS),
            'Z' => choices.word(OTHERS),
            _ => panic!("nothing is drawn for {letter}"),
        };
        self.fill(template, depth);
    }

    /// Appends a string literal of some words.
    fn quoted(&mut self, words: &'static str, between: &str) {
        let words: Vec<_> = (0..self.choices.below(8)).map(|_| self.choices.word(words)).collect();
        self.literal(words.join(between).replace("$$", "$").as_bytes());
    }

    fn literal(&mut self, bytes: &[u8]) {
        self.out.push('"');
        for &byte in bytes.iter().take(300) {
            match byte {
                b' '..=b'~' if !b"\"\\".contains(&byte) => self.out.push(byte.into()),
                _ => write!(self.out, "\\{byte:03}").expect("a string takes everything"),
            }
        }
        self.out.push('"');
    }

    fn command(&mut self) {
        self.out.push_str(self.choices.word("redis.call( redis.pcall( redis.acl_check_cmd("));
        for (at, word) in self.commands.draw(self.choices).iter().enumerate() {
            self.out.push_str(if at > 0 { ", " } else { "" });
            match at > 0 && self.choices.one_in(12) {
                true => self.part('N', 0),
                false => self.literal(word),
            }
        }
        self.out.push(')');
    }
}
