/* Included before each C file of the interpreter. It counts Lua's loops, and defines the results that
 * C leaves to the compiler, the processor or the C library. Each is defined as what GCC and glibc
 * compute on x86-64. */

/* Every header that Lua includes, before `for` and `while` become macros. */
#include <assert.h>
#include <ctype.h>
#include <errno.h>
#include <limits.h>
#include <locale.h>
#include <math.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Lua's configuration, so that the macros below can replace parts of it. */
#include "luaconf.h"

#if __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__ || __SIZEOF_POINTER__ != 8
#error "scripts would compute other results here: kvorum needs a 64-bit little-endian target"
#endif

/* `BYTES` in arena.rs. An arena is aligned to its size. */
#define KVORUM_LUA_ARENA_BYTES (128ul << 20)

/* Lua uses BUFSIZ, which is 1024 in musl. */
#undef LUAL_BUFFERSIZE
#define LUAL_BUFFERSIZE 8192

/* In libc.rs. */
void kvorum_lua_check_steps(const void *lua);
int kvorum_lua_strcoll(const char *one, const char *other);
double kvorum_lua_strtod(const char *text, char **end);
int kvorum_lua_memcmp(const void *one, const void *other, size_t bytes);
int kvorum_lua_printed(const void *lua, int length);
double kvorum_lua_pow(double base, double exponent);
double kvorum_lua_atan2(double y, double x);
double kvorum_lua_exp(double x);
double kvorum_lua_log(double x);
double kvorum_lua_log10(double x);
double kvorum_lua_sin(double x);
double kvorum_lua_cos(double x);
double kvorum_lua_tan(double x);
double kvorum_lua_asin(double x);
double kvorum_lua_acos(double x);
double kvorum_lua_atan(double x);
double kvorum_lua_sinh(double x);
double kvorum_lua_cosh(double x);
double kvorum_lua_tanh(double x);

/* In runtime.c. */
__attribute__((noreturn)) void kvorum_lua_abort(void);
__attribute__((cold)) void kvorum_lua_poll(void);
__attribute__((cold, const)) double kvorum_lua_nan(double first, double second);
unsigned int kvorum_lua_hash(const char *text, size_t length);
extern __attribute__((tls_model("initial-exec"))) __thread long kvorum_lua_rounds_left;
int kvorum_lua_print(char *text, double number);
void kvorum_lua_note_write(uint32_t offset, size_t bytes);
void kvorum_lua_touch_all(void);
extern __attribute__((tls_model("initial-exec"))) __thread uint32_t kvorum_lua_tracked_bytes;

/* The write barrier. Records a write if it changes the script's image, and returns whether it does. */
static inline _Bool kvorum_lua_touch(const void *start, size_t bytes) {
    uint32_t offset = (uintptr_t)start % KVORUM_LUA_ARENA_BYTES;
    if (offset >= kvorum_lua_tracked_bytes) return 0;
    kvorum_lua_note_write(offset, bytes);
    return 1;
}

#define TOUCH(object) kvorum_lua_touch(object, sizeof *(object))

/* Marks the tables and upvalues of a loaded library, in a bit that the collector does not use. */
#define FROZEN_BIT 0x80
#define IS_FROZEN(object) ((object)->marked & FROZEN_BIT)

struct lua_State;
struct lua_TValue;
void kvorum_lua_check_assignment(struct lua_State *L, const struct lua_TValue *former,
                                 const struct lua_TValue *value);

/* Conversions. A number that is out of range becomes the lowest integer. */

static inline int kvorum_lua_to_int(double x) {
    return x >= -0x1p31 && x < 0x1p31 ? (int)x : INT_MIN;
}

static inline long kvorum_lua_to_long(double x) {
    return x >= -0x1p63 && x < 0x1p63 ? (long)x : LONG_MIN;
}

static inline unsigned long kvorum_lua_to_unsigned(double x) {
    return x >= 0x1p64 ? 0 : x >= 0x1p63 ? (unsigned long)x : (unsigned long)kvorum_lua_to_long(x);
}

#undef lua_number2int
#undef lua_number2integer
#define lua_number2int(i, x) ((i) = kvorum_lua_to_int(x))
#define lua_number2integer(i, x) ((i) = kvorum_lua_to_long(x))

/* Arithmetic. Scripts can see the sign and the payload of a NaN. */

/* Computes `result` from `a_` and `b_`. The second operand is evaluated first, which decides the
 * error message when both arguments of a library function are invalid. */
#define BINARY(a, b, result) ({ \
    double b_ = (b), a_ = (a), r_ = (result); \
    __builtin_expect(r_ == r_, 1) ? r_ : kvorum_lua_nan(a_, b_); })

/* Calls `function`, or returns `if_nan` for an argument `x_` that is NaN. */
#define UNARY(function, x, if_nan) ({ \
    double x_ = (x); \
    x_ != x_ ? (if_nan) : BINARY(x_, x_, function(x_)); })

#define QUIET(x) kvorum_lua_nan(x, x)

#define luai_numadd(a, b) BINARY(a, b, a_ + b_)
#define luai_numsub(a, b) BINARY(a, b, a_ - b_)
#define luai_nummul(a, b) BINARY(a, b, a_ * b_)
#define luai_numdiv(a, b) BINARY(a, b, a_ / b_)
#define luai_nummod(a, b) BINARY(a, b, a_ - (floor)(a_ / b_) * b_)
#define luai_numpow(a, b) pow(a, b)
#define luai_numunm(a) (-(a))
#define luai_numeq(a, b) ((a) == (b))
#define luai_numlt(a, b) ((a) < (b))
#define luai_numle(a, b) ((a) <= (b))
#define luai_numisnan(a) (!luai_numeq((a), (a)))

#define floor(x) UNARY(floor, x, x_)
#define ceil(x) UNARY(ceil, x, x_)
#define sqrt(x) UNARY(sqrt, x, QUIET(x_))
#define ldexp(x, exponent) BINARY(x, exponent, ldexp(a_, (int)b_))
/* musl leaves the exponent of an infinity unset. */
#define frexp(x, exponent) BINARY(x, *(exponent) = 0, frexp(a_, exponent))
#define modf(x, whole) ({ double x_ = (x); x_ != x_ ? *(whole) = QUIET(x_) : modf(x_, whole); })

/* Counting. One Lua instruction may copy thousands of arguments or search a long hash chain. So
 * each round of each loop in Lua's source is counted, which is the same with every compiler. */

static inline void kvorum_lua_count(long rounds) {
    if (__builtin_expect((kvorum_lua_rounds_left -= rounds) < 0, 0)) kvorum_lua_poll();
}

static inline size_t kvorum_lua_searched(size_t bytes) {
    kvorum_lua_count(bytes / 8);
    return bytes;
}

#define while(...) while (kvorum_lua_count(1), (__VA_ARGS__))
#define for(...) for (__VA_ARGS__) if (kvorum_lua_count(1), 0) {} else

/* A slow call into the C library counts as the rounds that take as long. */
#define COUNTED(rounds, call) (kvorum_lua_count(rounds), call)

#undef strcoll
#undef strtod
#undef strtoul
#undef strlen
#undef strcspn
#undef memcmp
#undef _longjmp
#undef sprintf
/* Wherever Lua prints a number, `L` is the interpreter. */
#define sprintf(...) kvorum_lua_printed(L, sprintf(__VA_ARGS__))
#undef lua_number2str
#define lua_number2str(text, number) kvorum_lua_printed(L, kvorum_lua_print(text, number))
#define strcoll kvorum_lua_strcoll
#define strtod(text, end) kvorum_lua_strtod(text, end)
#define memcmp kvorum_lua_memcmp
#define strlen(text) kvorum_lua_searched(strlen(text))
#define strcspn(text, ends) kvorum_lua_searched(strcspn(text, ends))
#define strtoul(text, end, base) COUNTED(strlen(text), strtoul(text, end, base))
#define _longjmp(to, value) COUNTED(60, _longjmp(to, value))
#define fmod(x, y) COUNTED(32, BINARY(x, y, fmod(a_, b_)))
#define pow(x, y) COUNTED(32, BINARY(x, y, kvorum_lua_pow(a_, b_)))
#define atan2(y, x) COUNTED(16, BINARY(y, x, kvorum_lua_atan2(a_, b_)))
#define exp(x) COUNTED(16, UNARY(kvorum_lua_exp, x, x_))
#define log(x) COUNTED(16, UNARY(kvorum_lua_log, x, x_))
#define log10(x) COUNTED(16, UNARY(kvorum_lua_log10, x, x_))
#define sin(x) COUNTED(48, UNARY(kvorum_lua_sin, x, QUIET(x_)))
#define cos(x) COUNTED(48, UNARY(kvorum_lua_cos, x, QUIET(x_)))
#define tan(x) COUNTED(48, UNARY(kvorum_lua_tan, x, QUIET(x_)))
#define asin(x) COUNTED(16, UNARY(kvorum_lua_asin, x, QUIET(x_)))
#define acos(x) COUNTED(16, UNARY(kvorum_lua_acos, x, QUIET(x_)))
#define atan(x) COUNTED(16, UNARY(kvorum_lua_atan, x, x_))
#define sinh(x) COUNTED(16, UNARY(kvorum_lua_sinh, x, QUIET(fabs(x_))))
#define cosh(x) COUNTED(16, UNARY(kvorum_lua_cosh, x, QUIET(fabs(x_))))
#define tanh(x) COUNTED(16, UNARY(kvorum_lua_tanh, x, QUIET(x_)))
