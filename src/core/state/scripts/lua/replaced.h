/* Read before each file of Lua (build.rs): its loops are counted, and some functions of C come from
 * libc.rs. */

/* All that Lua includes, before `for` and `while` get their other meaning. */
#include <assert.h>
#include <ctype.h>
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <locale.h>
#include <math.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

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

/* One instruction of Lua may copy thousands of arguments, or search a long chain of a table. So
 * each round of each loop in its source is counted: that is the same with every compiler. */
__attribute__((weak, tls_model("initial-exec"))) __thread unsigned long long kvorum_lua_rounds;

/* Takes the whole steps out of the rounds since the last call. */
__attribute__((weak)) unsigned long long kvorum_lua_take_steps(void) {
    unsigned long long steps = kvorum_lua_rounds / 3;
    kvorum_lua_rounds %= 3;
    return steps;
}

__attribute__((weak)) void kvorum_lua_forget_rounds(void) { kvorum_lua_rounds = 0; }

static inline void kvorum_lua_count(size_t rounds) { kvorum_lua_rounds += rounds; }

static inline size_t kvorum_lua_searched(size_t bytes) {
    kvorum_lua_count(bytes / 8);
    return bytes;
}

#define while(...) while (kvorum_lua_count(1), (__VA_ARGS__))
#define for(...) for (__VA_ARGS__) if (kvorum_lua_count(1), 0) {} else

/* What takes long outside of Lua counts as the rounds that take as long. */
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
#define strcoll kvorum_lua_strcoll
#define strtod kvorum_lua_strtod
#define memcmp kvorum_lua_memcmp
#define strlen(text) kvorum_lua_searched(strlen(text))
#define strcspn(text, ends) kvorum_lua_searched(strcspn(text, ends))
#define strtoul(text, end, base) COUNTED(strlen(text), strtoul(text, end, base))
#define _longjmp(to, value) COUNTED(60, _longjmp(to, value))
#define fmod(x, y) COUNTED(32, fmod(x, y))
#define pow(x, y) COUNTED(32, kvorum_lua_pow(x, y))
#define atan2(y, x) COUNTED(16, kvorum_lua_atan2(y, x))
#define exp(x) COUNTED(16, kvorum_lua_exp(x))
#define log(x) COUNTED(16, kvorum_lua_log(x))
#define log10(x) COUNTED(16, kvorum_lua_log10(x))
#define sin(x) COUNTED(48, kvorum_lua_sin(x))
#define cos(x) COUNTED(48, kvorum_lua_cos(x))
#define tan(x) COUNTED(48, kvorum_lua_tan(x))
#define asin(x) COUNTED(16, kvorum_lua_asin(x))
#define acos(x) COUNTED(16, kvorum_lua_acos(x))
#define atan(x) COUNTED(16, kvorum_lua_atan(x))
#define sinh(x) COUNTED(16, kvorum_lua_sinh(x))
#define cosh(x) COUNTED(16, kvorum_lua_cosh(x))
#define tanh(x) COUNTED(16, kvorum_lua_tanh(x))
