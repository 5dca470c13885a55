-- Computes what C leaves to the compiler, the processor or the C library. Returns two texts: the
-- results, and what also depends on the allocator.

local lines = {}
local function number(bytes) return (struct.unpack('d', bytes)) end
local function show(value)
  if type(value) ~= 'number' then return tostring(value) end
  if value == value then return ('%.17g'):format(value) end
  local bytes = {struct.pack('d', value):reverse():byte(1, -1)}
  return ('%f:%02x%02x..%02x'):format(value, bytes[1], bytes[2], bytes[8])
end
local function put(name, ...)
  local words = {name}
  for i = 1, select('#', ...) do words[#words + 1] = show((select(i, ...))) end
  lines[#lines + 1] = table.concat(words, ' ')
end

local inf, zero = math.huge, tonumber('0')
local plus, minus = number('\1\0\0\0\0\0\248\127'), number('\2\0\0\0\0\0\248\255')
local signalling = number('\3\0\0\0\0\0\240\127')

local function binary(name, f)
  put(name, f(plus, minus), f(minus, plus), f(plus, signalling), f(1.5, signalling), f(inf, inf),
    f(inf, -inf), f(zero, inf), f(zero, zero), f(minus, 1))
end
for operator in ('+-*/%^'):gmatch('.') do
  binary(operator, loadstring('local a, b = ... return a ' .. operator .. ' b'))
end
binary('fmod', math.fmod)
binary('ldexp', math.ldexp)
put('pow', (-2) ^ 0.5, math.pow(-1, 0.5), math.atan2(plus, minus))
for name in ('acos asin atan ceil cos cosh deg exp floor frexp log log10 modf rad sin sinh sqrt tan'
    .. ' tanh abs'):gmatch('%w+') do
  local f = math[name]
  local invalid = f(-inf)
  put(name, invalid == invalid or invalid, f(plus), f(minus), f(signalling))
end
put('frexp', math.frexp(inf))
put('ceil', math.ceil(-0.5), math.floor(-zero), math.sqrt(-zero))
put('nan', tostring(zero / zero), tostring(-(zero / zero)), inf - inf .. '')
for _, name in ipairs({'atan2', 'fmod', 'ldexp', 'pow'}) do put(name, pcall(math[name])) end

for _, x in ipairs({1e17, 2 ^ 63, 123456789012345678, 1e300, 5.3}) do
  put('%', x % 3, x % 7, x % 0.1, x % 1000003, -x % 4294967291)
end

for _, x in ipairs({-2, -0.5, 2 ^ 31, 2 ^ 32 + 65, 2 ^ 63, 2 ^ 63 + 4096, 2 ^ 64, -2 ^ 63 - 4096, inf,
    -inf, zero / zero}) do
  put('format', ('%d %x %u %o'):format(x, x, x, x), #('%c'):format(x), ('abc'):sub(1, x),
    ('abc'):sub(x), select('#', ('abc'):byte(1, x)), (pcall(select, x, 1)), math.ldexp(1, x))
end
put('format', ('%05s|%5c|%#g|%010f|%+.3e|%#o|% d'):format('a', 65, 1, inf, 1e-310, 8, 3))

for _, text in ipairs({'nan', '-nan', 'nan(5)', ' -NAN(0x7)', 'nan(1a)', 'nan(', 'infinit', '-inf',
    '0x', '0x.8p1', '1e', '1e-400', '2.4703282292062328e-324', '\2331'}) do
  put('tonumber', tonumber(text))
end
put('base', tonumber('0b1', 2), tonumber('-1', 16), tonumber('0x', 16), tonumber(('z'):rep(20), 36))
put('bytes', ('\200a'):upper():byte(1, -1))
put('syntax', select(2, loadstring('x = {\n\n1 2', '=s')))

-- Strings that are longer than a buffer, and keys that are hashed by their address.
local long, order = ('ab'):rep(20000):upper():reverse(), {}
local objects = {[long] = 0, [long:sub(2)] = -1}
for i = 1, 50 do objects[{}] = i end
for _, i in pairs(objects) do order[#order + 1] = i end
return {table.concat(lines, '\n') .. '\n', table.concat(order, ' ')}
