return {bit.tohex(255), bit.tohex(255, -4), bit.tohex(255, 2), bit.tohex(-1), bit.tohex(1, 0), bit.tohex(255, 20)}
--
return bit.tohex(1, -2 ^ 31)
--
return bit.band()
--
return bit.band('x')
--
return {bit.tobit(0xffffffff), bit.tobit(2 ^ 40 + 5), bit.tobit(1.5), bit.tobit(2.5), bit.band('7', 3)}
--
return {bit.lshift(1, 33), bit.rshift(-1, 1), bit.arshift(-8, 1), bit.rol(0x12345678, 4), bit.ror(1, 1)}
--
return {bit.bnot(0), bit.bswap(0x12345678), bit.bor(1, 2, 4), bit.bxor(7, 2, 1), bit.band(7, 6, 12)}
--
return struct.pack('>I2I2', 1, 2)
--
return struct.pack('<i4!4bI4xs', -1, 1, 70000, 'ab')
--
return struct.pack('!8bdhl', 1, 1.5, 2, 3)
--
return struct.pack('bBhHlLTiI', -1, 255, -2, 3, -4, 5, 6, -7, 8)
--
return struct.pack('>i3i7I16', -5, 2 ^ 50, 7)
--
return struct.pack('c0c2', 'abc', 'xyz')
--
return struct.pack('I4', -5) .. struct.pack('I8', 2 ^ 63) .. struct.pack('d', 1.5) .. struct.pack('>f', 1.1)
--
return {struct.unpack('>HHb', '\1\2\3\4\255')}
--
return {struct.unpack('<i3I3', '\255\255\255\255\255\255')}
--
return {struct.unpack('c0', 'abc')}
--
return {struct.unpack('Bc0s', '\2abc\0d')}
--
return {struct.unpack('!4bi4', '\1\0\0\0\2\0\0\0', 1)}
--
return {struct.unpack('d', struct.pack('d', 0.5)), struct.unpack('>f', struct.pack('>f', 0.25))}
--
return {struct.unpack('s', 'abc')}
--
return struct.unpack('I4', 'abc')
--
return struct.unpack('I4', 'abcd', 0)
--
return struct.pack('z', 1)
--
return struct.pack('I99', 1)
--
return struct.pack('!3I4', 1)
--
return struct.pack('c5', 'ab')
--
return struct.pack('I4')
--
return {struct.size('i4!8d'), struct.size('bhil'), struct.size('!hi c3 x')}
--
return struct.size('s')
--
return struct.size('c0')
--
return cjson.encode({1, 2, 3, {a = 1}, cjson.null, 'x/y"\\\n\t\1\127é'})
--
return {cjson.encode({}), cjson.encode({a = {}}), cjson.encode({1, nil, 3}), cjson.encode('x'), cjson.encode(nil)}
--
return cjson.encode({[1] = 1, [20] = 2})
--
return cjson.encode({[1] = 1, x = 2, [3.5] = 3})
--
return cjson.encode({[true] = 1})
--
return cjson.encode(0 / 0)
--
return cjson.encode(function() end)
--
return cjson.encode({0.1, 1 / 3, 1e15, 1e14, 100, -0, 12345678901234, 1e-7})
--
local t = {} t[1] = t return cjson.encode(t)
--
return cjson.encode()
--
return cjson.encode(1, 2)
--
return tostring(cjson.null)
--
return cjson.decode('{"a":[1,2,{"b":null}]}').a[3].b == cjson.null
--
return cjson.decode('{"a": [1, 2, {"b": "c"}], "d": 1.5, "e": true, "f": false}').a
--
return cjson.decode('[1,2')
--
return cjson.decode('{1:2}')
--
return cjson.decode('{"a" 2}')
--
return cjson.decode('{"a":2 3}')
--
return cjson.decode('[1 2]')
--
return cjson.decode('')
--
return cjson.decode('[1] x')
--
return cjson.decode('[1] 2')
--
return cjson.decode('nul')
--
return cjson.decode('"abc')
--
return cjson.decode('"a\\x"')
--
return cjson.decode('"\\u00e9\\ud83d\\ude00\\ud83d"')
--
return cjson.decode('"\\u00e9\\ud83d\\ude00\\n\\/"')
--
return cjson.decode('"\\u12"')
--
return cjson.decode('[0x10, 1e3, -5, 01, 1.5, -0x1f, 1E-2]')
--
return cjson.decode('-')
--
return cjson.decode('+1')
--
return cjson.decode('[1.]')
--
return cjson.decode(' [ ] ')
--
return cjson.decode('"a\nb"')
--
return cjson.decode(string.rep('[', 1001))
--
return cjson.decode('[,]')
--
return cjson.decode('{,}')
--
return cjson.decode('[1,]')
--
return cjson.decode('{"a":1,}')
--
return cjson.decode('\0\0')
--
return cjson.decode()
--
return cjson.decode(5)
--
return cjson.decode({})
--
return {tostring(cjson.encode_sparse_array()), select(2, cjson.encode_sparse_array())}
--
return {cjson.encode_max_depth(), cjson.decode_max_depth(), cjson.encode_number_precision()}
--
return {tostring(cjson.encode_keep_buffer()), tostring(cjson.encode_invalid_numbers()), tostring(cjson.decode_invalid_numbers())}
--
return {cjson._NAME, cjson._VERSION, type(cjson.new), cjson.new().encode({1})}
--
return cjson.encode_max_depth(0)
--
return cjson.encode_max_depth(1, 2)
--
return cjson.encode_invalid_numbers('x')
--
return cjson.encode_keep_buffer(5)
--
return {cmsgpack.pack(1, 2, nil, true, false, 1.5, 0.1, -1, -33, 300, 70000, 2 ^ 40, -2 ^ 40, 'a', {1, 2}, {a = 1}, {})}
--
return cmsgpack.pack(function() end, cjson.null, 2 ^ 63, 1 / 0, 128, 127, 255, 256, 65535, 65536, -128, -129, -32768, -32769)
--
local t = {} for i = 1, 20 do t = {t} end return cmsgpack.pack(t)
--
return cmsgpack.pack(('x'):rep(31), ('x'):rep(32), ('x'):rep(255), ('x'):rep(256))
--
return {cmsgpack.pack({1, nil, 3}), cmsgpack.pack({[1] = 1, [2] = 2, [4] = 4}), cmsgpack.pack({[1.5] = 1})}
--
local t = {} for i = 1, 20 do t[i] = i end return {cmsgpack.unpack(cmsgpack.pack(t, 'x', {a = {b = 1}}))}
--
return cmsgpack.unpack(cmsgpack.pack(2 ^ 40, -300, -70000, -2 ^ 40, 1.25, 0.1) )
--
return {cmsgpack.unpack(cmsgpack.pack(2 ^ 40, -300, -70000, -2 ^ 40, 200, 40000, 3e9))}
--
return cmsgpack.pack()
--
return {cmsgpack.unpack('')}
--
return cmsgpack.unpack('\193')
--
return cmsgpack.unpack('\217')
--
return cmsgpack.unpack('\146\1')
--
return {cmsgpack.unpack('\196\2ab')}
--
return {cmsgpack.unpack_one('\1\2\3')}
--
return {cmsgpack.unpack_one('\1\2\3', 2)}
--
return {cmsgpack.unpack_one('\1\2\3', 3)}
--
return {cmsgpack.unpack_one('\1\2\3', 5)}
--
return {cmsgpack.unpack_one('a', -1)}
--
return {cmsgpack.unpack_limit('\1\2\3', 2)}
--
return {cmsgpack.unpack_limit('\1\2\3', 2, 1)}
--
return {cmsgpack.unpack_limit('\1\2\3', 0, 1)}
--
return {cmsgpack.unpack_limit('\1\2\3', -1, 1)}
--
return {cmsgpack.unpack(5)}
--
return cmsgpack.unpack({})
--
return {cmsgpack._NAME, cmsgpack._VERSION}
--
bit.x = 1
--
cjson.x = 1
--
local t = {} for i = -40, 40 do t[#t + 1] = i end return cmsgpack.unpack(cmsgpack.pack(t))
--
local t = {'-X', 'X', '', '-X y\n', 'X \r\ny', '- y'}
for i, text in ipairs(t) do t[i] = redis.error_reply(text).err end return t
