//! The changes that `build.rs` makes to the source of Lua 5.1.5. The build fails if one does not
//! apply.
//!
//! Scripts can observe addresses, memory use and step counts. So under a released cluster version a
//! patch must not change the size of a structure, the order of allocations or the number of loop
//! iterations, except for a script that would have crashed.

/// Replaces every occurrence of `old` in a file.
pub struct Patch {
    pub name: &'static str,
    pub file: &'static str,
    pub old: &'static str,
    pub new: &'static str,
}

pub const PATCHES: &[Patch] = &[
    // Memory safety
    Patch {
        name: "CVE-2025-46817: check the range of unpack without overflow",
        file: "lbaselib.c",
        old: "n = e - i + 1;",
        new: "n = (long long)e - i < INT_MAX ? e - i + 1 : 0;",
    },
    Patch {
        name: "CVE-2025-46817: check an array index without overflow",
        file: "ltable.c",
        old: "cast(unsigned int, key-1) <",
        new: "cast(unsigned int, key) - 1u <",
    },
    Patch {
        name: "CVE-2025-46819: bound the delimiter of a long string",
        file: "llex.c",
        old: "    count++;",
        new: r#"if (++count > MAX_INT / 4) luaX_lexerror(ls, "invalid long string delimiter", 0);"#,
    },
    Patch {
        name: "CVE-2025-46819: initialise the token that an early error prints",
        file: "llex.c",
        old: "ls->decpoint = '.';",
        new: "ls->decpoint = '.'; ls->t.token = 0;",
    },
    Patch {
        // The slot is one of `EXTRA_STACK`, and `open_func` reuses it when the name is safe.
        name: "CVE-2025-49844: keep the chunk name from the collector during the first read",
        file: "lparser.c",
        old: "luaX_setinput(L, &lexstate, z, luaS_new(L, name));",
        new: "TString *source = luaS_new(L, name);
              setsvalue2s(L, L->top, source);
              L->top++;
              luaX_setinput(L, &lexstate, z, source);
              L->top--;",
    },
    Patch {
        name: "CVE-2015-4335: never load bytecode",
        file: "ldo.c",
        old: "((c == LUA_SIGNATURE[0]) ? luaU_undump : luaY_parser)",
        new: "luaY_parser",
    },
    Patch {
        // Lua exits the process if an allocation fails on a coroutine that is not running.
        name: "abort the script when an allocation fails",
        file: "lmem.c",
        old: "luaD_throw(L, LUA_ERRMEM);",
        new: "kvorum_lua_abort();",
    },
    Patch {
        name: "leave room for the status that xpcall pushes after its results",
        file: "lapi.c",
        old: "L->top >= L->ci->top) L->ci->top = L->top; }",
        new: "L->top >= L->ci->top) L->ci->top = L->top + 1; }",
    },
    Patch {
        // Only `string.gfind` before cluster version 4 reaches this matcher.
        name: "bound the recursion of the pattern matcher",
        file: "lstrlib.c",
        old: "static const char *match (MatchState *ms, const char *s, const char *p) {",
        new: r#"static const char *match_here (MatchState *ms, const char *s, const char *p);
            static const char *match (MatchState *ms, const char *s, const char *p) {
              if (++ms->depth > 5000) luaL_error(ms->L, "pattern too complex");
              s = match_here(ms, s, p);
              ms->depth--;
              return s;
            }
            static const char *match_here (MatchState *ms, const char *s, const char *p) {"#,
    },
    Patch {
        name: "declare the matcher's depth",
        file: "lstrlib.c",
        old: "} MatchState;",
        new: "int depth; } MatchState;",
    },
    Patch {
        name: "initialise the matcher's depth",
        file: "lstrlib.c",
        old: "ms.L = L;",
        new: "ms.L = L; ms.depth = 0;",
    },
    // Read-only tables (CVE-2025-46818). Library functions check the flag in Rust.
    Patch {
        name: "declare the read-only flag, in the padding of a table",
        file: "lobject.h",
        old: "lu_byte lsizenode;",
        new: "lu_byte lsizenode; lu_byte is_read_only;",
    },
    Patch {
        name: "initialise the read-only flag",
        file: "ltable.c",
        old: "t->flags = cast_byte(~0);",
        new: "t->flags = cast_byte(~0); t->is_read_only = 0;",
    },
    Patch {
        name: "refuse assignments to a read-only table",
        file: "lvm.c",
        old: "TValue *oldval = luaH_set(L, h, key);",
        new: r#"if (h->is_read_only && !IS_FROZEN(h))
                luaG_runerror(L, "Attempt to modify a readonly table");
              if (IS_FROZEN(h)) kvorum_lua_check_assignment(L, luaH_get(h, key), val);
              TValue *oldval = luaH_set(L, h, key);"#,
    },
    Patch {
        name: "refuse assignments to the variables of a library",
        file: "lvm.c",
        old: "setobj(L, uv->v, ra);",
        new: "if (IS_FROZEN(uv)) Protect(kvorum_lua_check_assignment(L, uv->v, ra));
              setobj(L, uv->v, ra);",
    },
    // String hashes
    Patch {
        name: "declare the choice of string hash, in the padding of the global state",
        file: "lstate.h",
        old: "lu_byte gcstate;",
        new: "lu_byte gcstate; lu_byte hashes_all_bytes;",
    },
    Patch {
        // The strings of a new state are so short that both hashes agree.
        name: "initialise the choice of string hash",
        file: "lstate.c",
        old: "g->gcstate = GCSpause;",
        new: "g->gcstate = GCSpause; g->hashes_all_bytes = 0;",
    },
    Patch {
        name: "hash all bytes of a string",
        file: "lstring.c",
        old: "for (l1=l; l1>=step; l1-=step)",
        new: "if (G(L)->hashes_all_bytes) h = kvorum_lua_hash(str, l);
              else for (l1=l; l1>=step; l1-=step)",
    },
    Patch {
        name: "compare the hashes of two strings before their bytes",
        file: "lstring.c",
        old: "ts->tsv.len == l &&",
        new: "ts->tsv.len == l && (ts->tsv.hash == h || !G(L)->hashes_all_bytes) &&",
    },
    // The write barrier: every change to an existing object, except for those in
    // `kvorum_lua_track`. See `images.rs`.
    Patch {
        name: "track the collector",
        file: "lgc.c",
        old: "/*lua_checkmemory(L);*/",
        new: "kvorum_lua_touch_all();
              /*lua_checkmemory(L);*/",
    },
    Patch {
        name: "track the growth of the string table",
        file: "lstring.c",
        old: "newhash = luaM_newvector(",
        new: "kvorum_lua_touch_all();
              newhash = luaM_newvector(",
    },
    Patch {
        name: "track a new string",
        file: "lstring.c",
        old: "tb->hash[h] = obj2gco(ts);",
        new: "TOUCH(&tb->hash[h]);
              tb->hash[h] = obj2gco(ts);",
    },
    Patch {
        name: "track a new key of a table",
        file: "ltable.c",
        old: "Node *mp = mainposition(t, key);",
        new: "if (TOUCH(t)) kvorum_lua_touch(t->node, sizenode(t) * sizeof(Node));
              Node *mp = mainposition(t, key);",
    },
    Patch {
        name: "track a new value in a table",
        file: "ltable.c",
        old: "return cast(TValue *, p);",
        new: "return TOUCH(p), cast(TValue *, p);",
    },
    Patch {
        name: "track the reset of the metamethod cache",
        file: "ltable.c",
        old: "t->flags = 0;",
        new: "if (t->flags) TOUCH(t);
              t->flags = 0;",
    },
    Patch {
        name: "track the metamethod cache",
        file: "ltm.c",
        old: "events->flags |=",
        new: "TOUCH(events);
              events->flags |=",
    },
    Patch {
        name: "track a new metatable",
        file: "lapi.c",
        old: "hvalue(obj)->metatable = mt;",
        new: "TOUCH(hvalue(obj));
              hvalue(obj)->metatable = mt;",
    },
    Patch {
        name: "track an upvalue of a C function",
        file: "lapi.c",
        old: "setobj(L, o, L->top - 1);",
        new: "if (idx < LUA_GLOBALSINDEX) TOUCH(o);
              setobj(L, o, L->top - 1);",
    },
    Patch {
        name: "track an upvalue of a Lua function",
        file: "lvm.c",
        old: "setobj(L, uv->v, ra);",
        new: "TOUCH(uv);
              setobj(L, uv->v, ra);",
    },
    // The same results on every machine
    Patch {
        name: "hash an object by its offset in the arena",
        file: "llimits.h",
        old: "((unsigned int)(lu_mem)(p))",
        new: "((unsigned int)((lu_mem)(p) % KVORUM_LUA_ARENA_BYTES))",
    },
    Patch {
        name: "define the conversion for %c",
        file: "lstrlib.c",
        old: "(int)luaL_checknumber(L, arg)",
        new: "kvorum_lua_to_int(luaL_checknumber(L, arg))",
    },
    Patch {
        name: "define the conversion for %d",
        file: "lstrlib.c",
        old: "(LUA_INTFRM_T)luaL_checknumber(L, arg)",
        new: "kvorum_lua_to_long(luaL_checknumber(L, arg))",
    },
    Patch {
        name: "define the conversion for %x",
        file: "lstrlib.c",
        old: "(unsigned LUA_INTFRM_T)luaL_checknumber(L, arg)",
        new: "kvorum_lua_to_unsigned(luaL_checknumber(L, arg))",
    },
    Patch {
        // C leaves the order of arguments open. GCC on x86-64 evaluates the last one first.
        name: "fix the order of two allocations for a syntax error",
        file: "lparser.c",
        old: "      luaX_syntaxerror(ls, luaO_pushfstring(ls->L,
             LUA_QS \" expected (to close \" LUA_QS \" at line %d)\",
              luaX_token2str(ls, what), luaX_token2str(ls, who), where));",
        new: "const char *opening = luaX_token2str(ls, who);
              luaX_syntaxerror(ls, luaO_pushfstring(ls->L,
                LUA_QS \" expected (to close \" LUA_QS \" at line %d)\",
                luaX_token2str(ls, what), opening, where));",
    },
];
