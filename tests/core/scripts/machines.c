/* Runs machines.lua in the C part of the interpreter, with simple stand-ins for the Rust part.
 * Prints both texts that the script returns, its steps and a hash of its allocations. */

#include "lauxlib.h"
#include "lualib.h"

lua_State *kvorum_lua_new(lua_Alloc allocate, void *arena, _Bool hashes_all_bytes);
int kvorum_lua_protect(lua_State *L, lua_CFunction function);
unsigned long kvorum_lua_take_steps(void);
double kvorum_lua_read_number(const char *text, char **end);

static unsigned long steps, allocations, top = 16;
static const char *path;

void kvorum_lua_check_steps(const void *lua) { steps += kvorum_lua_take_steps(); }
int kvorum_lua_strcoll(const char *one, const char *other) { return strcmp(one, other); }
double kvorum_lua_strtod(const char *text, char **end) { return kvorum_lua_read_number(text, end); }
int kvorum_lua_printed(const void *lua, int length) { return length; }

#undef memcmp
int kvorum_lua_memcmp(const void *one, const void *other, size_t bytes) {
    return memcmp(one, other, bytes);
}

/* The script looks only at the results that are NaN, or exact. */
#define ONE(name) double kvorum_lua_##name(double x) { return (name)(x); }
#define TWO(name) double kvorum_lua_##name(double x, double y) { return (name)(x, y); }
ONE(exp) ONE(log) ONE(log10) ONE(sin) ONE(cos) ONE(tan) ONE(asin) ONE(acos) ONE(atan)
ONE(sinh) ONE(cosh) ONE(tanh) TWO(pow) TWO(atan2)

static void *allocate(void *arena, void *block, size_t old, size_t new) {
    allocations = allocations * 31 + new;
    if (new == 0) return NULL;
    char *place = (char *)arena + top;
    top += (new + 15) / 16 * 16;
    if (block) memcpy(place, block, old < new ? old : new);
    return place;
}

/* struct.pack and struct.unpack, for the format 'd'. */
static int pack(lua_State *L) {
    double number = lua_tonumber(L, 2);
    lua_pushlstring(L, (char *)&number, sizeof number);
    return 1;
}

static int unpack(lua_State *L) {
    double number;
    memcpy(&number, lua_tostring(L, 2), sizeof number);
    lua_pushnumber(L, number);
    return 1;
}

static int run(lua_State *L) {
    const lua_CFunction libraries[] = {luaopen_base, luaopen_table, luaopen_string, luaopen_math};
    for (int at = 0; at < 4; at++) {
        lua_pushcfunction(L, libraries[at]);
        lua_call(L, 0, 0);
    }
    luaL_register(L, "struct", (luaL_Reg[]){{"pack", pack}, {"unpack", unpack}, {NULL, NULL}});
    if (luaL_loadfile(L, path)) lua_error(L);
    lua_call(L, 0, 1);
    lua_rawgeti(L, -1, 1);
    lua_rawgeti(L, -2, 2);
    steps += kvorum_lua_take_steps();
    printf("%s--\n%s\n%lu steps, allocations %lx\n", lua_tostring(L, -2), lua_tostring(L, -1), steps,
        allocations);
    return 0;
}

int main(int count, char **arguments) {
    path = arguments[1];
    void *arena = aligned_alloc(KVORUM_LUA_ARENA_BYTES, KVORUM_LUA_ARENA_BYTES);
    lua_State *L = kvorum_lua_new(allocate, arena, 1);
    int status = kvorum_lua_protect(L, run);
    if (status) fprintf(stderr, "%s\n", lua_tostring(L, -1));
    return status;
}
