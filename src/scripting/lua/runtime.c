/* The C side of kvorum's interpreter: entering and aborting a script, the loop counter, and the
 * functions behind the macros in replaced.h. */

#include "lua.h"
#include "lstate.h"

/* The loops in this file are not counted. */
#undef for
#undef while

/* The step limit is checked after this many rounds at the latest, even within one instruction. */
#define POLL_ROUNDS (1l << 20)

#define ROUNDS_PER_STEP 3

__thread long kvorum_lua_rounds_left;

/* The current call of kvorum_lua_protect on this thread. */
static __thread struct { lua_State *lua; jmp_buf *exit; } running;

/* Returns the whole steps among the rounds since the last call, and keeps the remainder. */
unsigned long kvorum_lua_take_steps(void) {
    unsigned long rounds = POLL_ROUNDS - kvorum_lua_rounds_left;
    kvorum_lua_rounds_left = POLL_ROUNDS - rounds % ROUNDS_PER_STEP;
    return rounds / ROUNDS_PER_STEP;
}

void kvorum_lua_forget_rounds(void) { kvorum_lua_rounds_left = POLL_ROUNDS; }

void kvorum_lua_poll(void) { kvorum_lua_check_steps(running.lua); }

lua_State *kvorum_lua_new(lua_Alloc allocate, void *arena, _Bool hashes_all_bytes) {
    kvorum_lua_forget_rounds();
    lua_State *L = lua_newstate(allocate, arena);
    G(L)->hashes_all_bytes = hashes_all_bytes;
    return L;
}

/* Like lua_cpcall. Returns LUA_ERRMEM if the script was aborted. */
int kvorum_lua_protect(lua_State *L, lua_CFunction function) {
    jmp_buf exit;
    running.lua = L;
    running.exit = &exit;
    kvorum_lua_forget_rounds();
    if (_setjmp(exit)) return LUA_ERRMEM;
    return lua_cpcall(L, function, NULL);
}

/* Leaves the script at once, past every pcall and coroutine. The interpreter may be inconsistent
 * afterwards, and is restored from an image before its next use. */
void kvorum_lua_abort(void) { (_longjmp)(*running.exit, 1); }

#define SIGN_BIT (1ul << 63)
#define QUIET_NAN 0x7ff8000000000000ul

union number { double value; uint64_t bits; };

/* Returns the NaN that an operation yields: the first operand that is a NaN, made quiet, or else a
 * NaN with the sign bit set. */
double kvorum_lua_nan(double first, double second) {
    union number nan = {.bits = SIGN_BIT};
    if (first != first) nan.value = first;
    else if (second != second) nan.value = second;
    nan.bits |= QUIET_NAN;
    return nan.value;
}

/* Like strtod. musl ignores the sign and the payload in a text such as "-nan(5)". */
double kvorum_lua_read_number(const char *text, char **end) {
    union number number = {(strtod)(text, end)};
    if (number.value == number.value) return number.value;
    number.bits = memchr(text, '-', *end - text) ? SIGN_BIT | QUIET_NAN : QUIET_NAN;
    const char *bracket = memchr(text, '(', *end - text);
    if (bracket) {
        char *after;
        uint64_t payload = strtoull(bracket + 1, &after, 0);
        if (*after == ')') number.bits |= payload & ~SIGN_BIT;
    }
    return number.value;
}

/* Hashes all bytes of a string. Up to 256 bytes this is the hash of Redis 7.0, so that tables have
 * the same order. The start of a longer string is hashed eight bytes at a time, which is faster. */
unsigned int kvorum_lua_hash(const char *text, size_t length) {
    unsigned int hash = length;
    uint64_t start = 0, word;
    long rounds = 0;
    for (; length > 256; text += sizeof word, length -= sizeof word, rounds++) {
        memcpy(&word, text, sizeof word);
        start = (start ^ word) * 0x9e3779b97f4a7c15ul;
        start ^= start >> 32;
    }
    kvorum_lua_count(rounds / 2 + length / 4);
    while (length > 0) hash ^= (hash << 5) + (hash >> 2) + (unsigned char)text[--length];
    return hash ^ start;
}
