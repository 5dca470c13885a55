//! Random writes of all types.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::support::resp::Resp;

/// `#` stands for a digit, `%` for a short or a long TTL, and `@` for the id of a stream entry. A
/// server rejects the commands that it lacks, or that do not fit the key.
const TEMPLATES: &str = "\
    SET s# v##; SET s# v PX %; SET s# ## NX GET; SETEX s# 900 ##; PSETEX s# % #; SETNX s# #; \
    GETSET s# ##; GETDEL s#; GETEX s# PX %; GETEX s# PERSIST; APPEND s# #; SETRANGE s# # x; \
    INCR s#; DECRBY s# #; INCRBYFLOAT s# 0.#; MSET s# # s# #; MSETNX s# # s# #; SETBIT s# ## 1; \
    BITOP XOR s# s# s#; BITFIELD s# INCRBY u8 # ##; SET s# # KEEPTTL; SET s# # IFEQ #; \
    DELEX s# IFNE #; DELIFEQ s# #; MSETEX 2 s# # s# # PX %; INCREX s# PX %; \
    PEXPIRE s# %; PEXPIRE h# %; PEXPIRE l# % GT; PEXPIRE z# % NX; PERSIST h#; PERSIST s#; \
    DEL s# h#; UNLINK e#; RENAME h# h#; RENAMENX l# l#; COPY h# h# REPLACE; COPY z# z# DB 1; \
    MOVE s# 1; MOVE h# 0; SELECT 0; SELECT 0; SELECT 1; SWAPDB 1 2; \
    HSET h# f# # f# v; HSET h# f# #; HSETNX h# f# #; HDEL h# f#; HINCRBY h# f# #; \
    HINCRBYFLOAT h# f# 0.5; HPEXPIRE h# % FIELDS 2 f# f#; HPEXPIRE h# % GT FIELDS 1 f#; \
    HPERSIST h# FIELDS 1 f#; HSETEX h# PX % FIELDS 1 f# #; HSETEX h# FXX KEEPTTL FIELDS 1 f# #; \
    HSETEX h# FNX PX % FIELDS 1 f# #; HSETEX h# NX PX % FIELDS 1 f# #; \
    HSETEX h# XX FIELDS 1 f# #; HGETEX h# PX % FIELDS 2 f# f#; HGETEX h# PERSIST FIELDS 1 f#; \
    HGETDEL h# FIELDS 1 f#; \
    RPUSH l# # # #; LPUSH l# ##; LPUSHX l# #; LPOP l#; RPOP l# 2; LSET l# 0 #; LREM l# 1 #; \
    LINSERT l# BEFORE # x; LTRIM l# 0 ##; LMOVE l# l# LEFT RIGHT; RPOPLPUSH l# l#; \
    LMPOP 2 l# l# LEFT COUNT 2; SORT l# ALPHA STORE l#; \
    SADD e# # ## m#; SREM e# #; SPOP e#; SPOP e# 3; SMOVE e# e# #; SUNIONSTORE e# e# e#; \
    SDIFFSTORE e# e# e#; SINTERSTORE e# e# e#; \
    ZADD z# #.# m# # m##; ZADD z# GT CH # m#; ZADD z# inf top; ZINCRBY z# 0.# m#; ZREM z# m#; \
    ZPOPMIN z#; ZMPOP 1 z# MAX; ZREMRANGEBYSCORE z# 1 2; ZREMRANGEBYRANK z# 9 -1; \
    ZUNIONSTORE z# 2 z# z# WEIGHTS 0.5 1; ZRANGESTORE z# z# 0 5; \
    GEOADD g# 1#.## 4#.## m#; GEOSEARCHSTORE g# g# FROMLONLAT 15 45 BYRADIUS 400 km; \
    PFADD p# ### ###; PFCOUNT p#; PFMERGE p# p#; \
    XADD x# * f #; XADD x# 1-* f #; XADD x# 1-* f # g #; XADD x# MAXLEN ~ 5 LIMIT 500 * f #; \
    XADD x# NOMKSTREAM MAXLEN ## * f #; XADD x# DELREF MAXLEN 9 * f #; XTRIM x# MINID ~ @; \
    XTRIM x# MAXLEN ~ # LIMIT 900; XDEL x# @; XSETID x# 1-9#; XGROUP CREATE x# g 0 MKSTREAM; \
    XGROUP CREATE x# g# $; XGROUP SETID x# g 0; XGROUP CREATECONSUMER x# g c#; \
    XGROUP DELCONSUMER x# g c#; XGROUP DESTROY x# g#; XREADGROUP GROUP g c# COUNT 2 STREAMS x# >; \
    XREADGROUP GROUP g c# NOACK COUNT 1 STREAMS x# >; XACK x# g @ @; XCLAIM x# g c# 0 @ @; \
    XAUTOCLAIM x# g c# 0 0 COUNT 2; XDELEX x# ACKED IDS 1 @; XACKDEL x# g DELREF IDS 1 @; \
    XREADGROUP GROUP g c# COUNT 2 CLAIM 0 STREAMS x# >; DEL x#; \
    MULTI, INCR s#, RPUSH l# #, EXEC; PUBLISH news #; SPUBLISH news #; SCRIPT FLUSH; \
    EVAL redis.call('spop','e#')redis.call('restore','z#',%,redis.call('dump','z#'),'replace') 0";

/// The commands between two waits for replies.
const ROUND: usize = 50;

/// Writes to a server in rounds. Each round also increments the key `rounds` of database 3, which
/// would reveal a write that is lost or applied twice.
pub struct Workload {
    connection: Resp,
    random: StdRng,
    templates: Vec<&'static str>,
}

impl Workload {
    pub fn new(address: &str) -> Workload {
        static SEED: AtomicU64 = AtomicU64::new(0);
        let first = std::env::var("KVORUM_FOLLOW_SEED").map_or(0, |seed| seed.parse().unwrap());
        let random = StdRng::seed_from_u64(first + SEED.fetch_add(1, Relaxed));
        let mut connection = Resp::connect(address);
        let is_valkey = connection.ask(&["INFO", "server"]).concat().contains("valkey_version:");
        // Valkey leaves expired fields out of a copy but does not replicate that, so even its own
        // replicas diverge.
        let is_replicated = |template: &&str| !(is_valkey && template.starts_with("COPY h#"));
        let templates = TEMPLATES.split("; ").filter(is_replicated).collect();
        Workload { connection, random, templates }
    }

    pub fn write(&mut self, rounds: usize) {
        for _ in 0..rounds {
            let mut commands = vec!["SELECT 3, INCR rounds, SELECT 0".to_owned()];
            for _ in 0..ROUND {
                let template = self.templates[self.random.random_range(0..self.templates.len())];
                commands.push(template.chars().map(|symbol| self.expand(symbol)).collect());
            }
            let commands: Vec<_> = commands.iter().flat_map(|it| it.split(", ")).collect();
            commands.iter().for_each(|it| self.connection.send(&it.split(' ').collect::<Vec<_>>()));
            commands.iter().for_each(|_| _ = self.connection.next());
        }
    }

    fn expand(&mut self, symbol: char) -> String {
        match symbol {
            '#' => self.random.random_range(1..6).to_string(),
            '%' if self.random.random() => self.random.random_range(1..100).to_string(),
            '%' => self.random.random_range(900_000..9_000_000).to_string(),
            '@' => format!("1-{}", self.random.random_range(0..4)),
            symbol => symbol.into(),
        }
    }
}
