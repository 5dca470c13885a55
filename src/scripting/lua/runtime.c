/* The C side of kvorum's interpreter: entering and aborting a script, the loop counter, the
 * write barrier, and the functions behind the macros in replaced.h. */

#include "lua.h"
#include "ldebug.h"
#include "lstate.h"
#include "lstring.h"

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

/* A script can allocate this much before the collector starts or the string table grows. */
#define SPARE_BYTES (128 << 10)
#define SPARE_STRINGS 192

/* Pauses the collector, so that a short script changes few of the existing objects. */
void kvorum_lua_pause(lua_State *L) {
    global_State *g = G(L);
    if (g->gcstate != GCSpause) luaC_fullgc(L);
    while (g->strt.nuse + SPARE_STRINGS > g->strt.size) luaS_resize(L, 2 * g->strt.size);
    g->GCthreshold = 2 * g->totalbytes + SPARE_BYTES;
}

/* Makes the tables and variables that a library has created read-only. Their changes would be lost
 * when the call ends. */
void kvorum_lua_freeze(lua_State *L) {
    for (GCObject *object = G(L)->rootgc; object; object = object->gch.next) {
        if (object->gch.tt == LUA_TUPVAL) object->gch.marked |= FROZEN_BIT;
        if (object->gch.tt == LUA_TTABLE && !object->h.is_read_only) {
            object->h.is_read_only = 1;
            object->gch.marked |= FROZEN_BIT;
        }
    }
}

/* Raises an error unless an assignment to a frozen object can be lost without harm: it changes
 * nothing, or it caches a built-in function or a read-only table, as in `call = redis.call`. */
void kvorum_lua_check_assignment(lua_State *L, const TValue *former, const TValue *value) {
    _Bool is_constant = iscfunction(value) || (ttistable(value) && hvalue(value)->is_read_only);
    if (luaO_rawequalObj(former, value) || (ttisnil(former) && is_constant)) return;
    luaG_runerror(L, "a function cannot change the state of its library, which is not kept between "
                     "calls; use a local variable or a key");
}

#define WRITES_MAX 256

/* The writes to the first `kvorum_lua_tracked_bytes` of the arena. That number becomes 0 when the
 * list is incomplete. `Span` in arena.rs has the same layout. */
static __thread struct span { uint32_t offset, bytes; } writes[WRITES_MAX];
static __thread size_t write_count;
__thread uint32_t kvorum_lua_tracked_bytes;

void kvorum_lua_touch_all(void) { kvorum_lua_tracked_bytes = 0; }

void kvorum_lua_note_write(uint32_t offset, size_t bytes) {
    if (write_count == WRITES_MAX) kvorum_lua_touch_all();
    else writes[write_count++] = (struct span){offset, bytes};
}

void kvorum_lua_touch_block(const void *block, size_t bytes) { kvorum_lua_touch(block, bytes); }

/* Starts the list of writes with the memory that Lua changes without a barrier. The arena's header,
 * the main thread and the global state are adjacent. */
void kvorum_lua_track(lua_State *L, uint32_t bytes) {
    kvorum_lua_tracked_bytes = bytes;
    write_count = 0;
    kvorum_lua_note_write(0, (uintptr_t)(G(L) + 1) % KVORUM_LUA_ARENA_BYTES);
    kvorum_lua_touch(L->base_ci, L->size_ci * sizeof(CallInfo));
    kvorum_lua_touch(L->stack, L->stacksize * sizeof(TValue));
    if (G(L)->buff.buffer) kvorum_lua_touch(G(L)->buff.buffer, G(L)->buff.buffsize);
}

/* Ends the list of writes, and returns it, or NULL if it is incomplete. */
const struct span *kvorum_lua_take_writes(size_t *count) {
    _Bool is_complete = kvorum_lua_tracked_bytes > 0;
    kvorum_lua_touch_all();
    *count = write_count;
    return is_complete ? writes : NULL;
}

/* Like sprintf with Lua's number format, and much faster for a positive integer. */
int kvorum_lua_print(char *text, double number) {
    if (!(number >= 1 && number < 1e14 && number == (long)number))
        return (sprintf)(text, LUA_NUMBER_FMT, number);
    char digits[16], *end = digits + sizeof digits, *first = end;
    for (unsigned long rest = (long)number; rest > 0; rest /= 10) *--first = '0' + rest % 10;
    memcpy(text, first, end - first);
    text[end - first] = 0;
    return end - first;
}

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
