//! The commands of Redis (6.0 to 8.8) and Valkey (9.1) that kvorum lacked at cluster version 4.
//!
//! ACL rules may name them, so that rules copied from a Redis server are accepted, and apply as
//! soon as kvorum gains the command. `redis.acl_check_cmd` judges them by the categories and keys
//! below. Keys that follow a keyword (`STREAMS`, `STORE`) are left out.
//!
//! The table decides what log entries do. Keep a name here when its command is implemented, and add
//! a name only under a new cluster version.

use kvorum_protocol::cluster_version::Rules;

use crate::spec::key_spec::KeySpec;
use crate::spec::key_spec::KeyUse::{Inspect, Read, ReadUpdate, Update};
use crate::spec::{ABOUT, About, CommandSpec, Handler};

/// Returns the commands and subcommands that rules may name under a cluster version, in addition to
/// those of the command table. The rows describe the commands and cannot run them.
pub(crate) fn absent_rows(cluster_version: u16) -> impl Iterator<Item = CommandSpec> {
    let groups = if Rules::of(cluster_version).has_redis_acl { GROUPS } else { &[] };
    groups.iter().flat_map(|&(categories, keys, names)| {
        let about = About { categories, keys, ..ABOUT };
        let row = move |name| CommandSpec {
            name,
            arity: -1,
            run: Handler::Subcommand,
            summary: "",
            about,
        };
        names.split(' ').map(row)
    })
}

/// Categories, key specifications, and the names of the commands that share them.
#[rustfmt::skip]
const GROUPS: &[(&[&str], &[KeySpec], &str)] = &[
    (&[], &[KeySpec::one(1, ReadUpdate)],
        "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr \
         vsim"),
    (&["@read", "@fast"], &[], "lolwut"),
    (&["@read", "@slow"], &[], "host: post"),
    (&["@slow"], &[],
        "cluster cluster|countkeysinslot cluster|getkeysinslot cluster|help cluster|info \
         cluster|keyslot cluster|links cluster|myid cluster|myshardid cluster|nodes \
         cluster|shards cluster|slot-stats cluster|slots commandlog commandlog|help hotkeys|help \
         memory|malloc-stats module module|help xgroup xinfo"),
    (&["@admin", "@slow", "@dangerous"], &[],
        "bgrewriteaof cluster|addslots cluster|addslotsrange cluster|bumpepoch \
         cluster|cancelslotmigrations cluster|count-failure-reports cluster|delslots \
         cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget \
         cluster|getslotmigrations cluster|meet cluster|migrateslots cluster|migration \
         cluster|replicas cluster|replicate cluster|reset cluster|saveconfig \
         cluster|set-config-epoch cluster|setslot cluster|slaves cluster|syncslots \
         commandlog|get commandlog|len commandlog|reset config|rewrite failover hotkeys|get \
         hotkeys|reset hotkeys|start hotkeys|stop module|list module|load module|loadex \
         module|unload psync replconf replicaof save sentinel sentinel|ckquorum sentinel|config \
         sentinel|debug sentinel|failover sentinel|flushconfig sentinel|get-master-addr-by-name \
         sentinel|help sentinel|info-cache sentinel|is-master-down-by-addr sentinel|master \
         sentinel|masters sentinel|monitor sentinel|myid sentinel|pending-scripts \
         sentinel|remove sentinel|replicas sentinel|reset sentinel|sentinels sentinel|set \
         sentinel|simulate-failure sentinel|slaves shutdown slaveof sync"),
    (&["@admin", "@slow", "@dangerous", "@connection"], &[], "client|unblock"),
    (&["@read", "@array", "@fast"], &[KeySpec::one(1, Read)], "arcount arget arlen armget arnext"),
    (&["@read", "@array", "@slow"], &[KeySpec::one(1, Read)],
        "argetrange argrep arinfo arlastitems arop arscan"),
    (&["@write", "@array", "@fast"], &[KeySpec::one(1, Update)],
        "ardel arinsert armset arseek arset"),
    (&["@write", "@array", "@slow"], &[KeySpec::one(1, Update)], "ardelrange arring"),
    (&["@fast", "@connection"], &[], "asking"),
    (&["@slow", "@connection"], &[], "client|capa client|import-source"),
    (&["@read", "@geo", "@slow"], &[KeySpec::one(1, Read)],
        "geodist geohash geopos georadius_ro georadiusbymember_ro geosearch"),
    (&["@write", "@geo", "@slow"], &[KeySpec::one(1, Read)], "georadius georadiusbymember"),
    (&["@write", "@geo", "@slow"], &[KeySpec::one(1, Update)], "geoadd"),
    (&["@write", "@geo", "@slow"], &[KeySpec::one(1, Update), KeySpec::one(2, Read)],
        "geosearchstore"),
    (&["@read", "@hash", "@fast"], &[KeySpec::one(1, Inspect)], "hexists hlen hstrlen"),
    (&["@read", "@hash", "@fast"], &[KeySpec::one(1, Read)],
        "hexpiretime hget hmget hpexpiretime hpttl httl"),
    (&["@read", "@hash", "@slow"], &[KeySpec::one(1, Read)],
        "hgetall hkeys hrandfield hscan hvals"),
    (&["@write", "@hash", "@fast"], &[KeySpec::one(1, ReadUpdate)],
        "hgetdel hgetex hincrby hincrbyfloat"),
    (&["@write", "@hash", "@fast"], &[KeySpec::one(1, Update)],
        "hdel hexpire hexpireat hmset hpersist hpexpire hpexpireat hset hsetex hsetnx"),
    (&["@read", "@hyperloglog", "@slow"], &[KeySpec::range(1, -1, 1, Read)], "pfcount"),
    (&["@write", "@hyperloglog", "@fast"], &[KeySpec::one(1, Update)], "pfadd"),
    (&["@write", "@hyperloglog", "@slow"],
        &[KeySpec::one(1, ReadUpdate), KeySpec::range(2, -1, 1, Read)],
        "pfmerge"),
    (&["@hyperloglog", "@admin", "@slow", "@dangerous"], &[], "pfselftest"),
    (&["@write", "@hyperloglog", "@admin", "@slow", "@dangerous"], &[KeySpec::one(2, Read)],
        "pfdebug"),
    (&["@keyspace", "@read", "@slow"], &[], "clusterscan"),
    (&["@keyspace", "@read", "@slow"], &[KeySpec::one(1, Read)], "dump"),
    (&["@keyspace", "@write", "@admin", "@slow", "@dangerous"], &[], "cluster|flushslot"),
    (&["@keyspace", "@write", "@slow", "@dangerous"], &[], "trimslots"),
    (&["@keyspace", "@write", "@slow", "@dangerous"], &[KeySpec::one(1, Update)],
        "restore restore-asking"),
    (&["@keyspace", "@write", "@slow", "@dangerous"], &[KeySpec::one(3, ReadUpdate)], "migrate"),
    (&["@read", "@list", "@fast"], &[KeySpec::one(1, Inspect)], "llen"),
    (&["@read", "@list", "@slow"], &[KeySpec::one(1, Read)], "lindex lpos lrange"),
    (&["@write", "@list", "@fast"], &[KeySpec::one(1, ReadUpdate)], "lpop rpop"),
    (&["@write", "@list", "@fast"], &[KeySpec::one(1, Update)], "lpush lpushx rpush rpushx"),
    (&["@write", "@list", "@slow"], &[KeySpec::counted(1, ReadUpdate)], "lmpop"),
    (&["@write", "@list", "@slow"], &[KeySpec::one(1, ReadUpdate), KeySpec::one(2, Update)],
        "lmove rpoplpush"),
    (&["@write", "@list", "@slow"], &[KeySpec::one(1, Update)], "linsert lrem lset ltrim"),
    (&["@write", "@list", "@slow", "@blocking"], &[KeySpec::counted(2, ReadUpdate)], "blmpop"),
    (&["@write", "@list", "@slow", "@blocking"],
        &[KeySpec::one(1, ReadUpdate), KeySpec::one(2, Update)],
        "blmove brpoplpush"),
    (&["@write", "@list", "@slow", "@blocking"], &[KeySpec::range(1, -2, 1, ReadUpdate)],
        "blpop brpop"),
    (&["@slow", "@scripting"], &[], "script|debug script|show"),
    (&["@read", "@set", "@fast"], &[KeySpec::one(1, Inspect)], "scard sismember"),
    (&["@read", "@set", "@fast"], &[KeySpec::one(1, Read)], "smismember"),
    (&["@read", "@set", "@slow"], &[KeySpec::counted(1, Read)], "sintercard"),
    (&["@read", "@set", "@slow"], &[KeySpec::one(1, Read)], "smembers srandmember sscan"),
    (&["@read", "@set", "@slow"], &[KeySpec::range(1, -1, 1, Read)], "sdiff sinter sunion"),
    (&["@write", "@set", "@fast"], &[KeySpec::one(1, ReadUpdate)], "spop"),
    (&["@write", "@set", "@fast"], &[KeySpec::one(1, ReadUpdate), KeySpec::one(2, Update)],
        "smove"),
    (&["@write", "@set", "@fast"], &[KeySpec::one(1, Update)], "sadd srem"),
    (&["@write", "@set", "@slow"], &[KeySpec::one(1, Update), KeySpec::range(2, -1, 1, Read)],
        "sdiffstore sinterstore sunionstore"),
    (&["@read", "@set", "@sortedset", "@list", "@slow", "@dangerous"], &[KeySpec::one(1, Read)],
        "sort_ro"),
    (&["@write", "@set", "@sortedset", "@list", "@slow", "@dangerous"], &[KeySpec::one(1, Read)],
        "sort"),
    (&["@read", "@sortedset", "@fast"], &[KeySpec::one(1, Inspect)], "zcard"),
    (&["@read", "@sortedset", "@fast"], &[KeySpec::one(1, Read)],
        "zcount zlexcount zmscore zrank zrevrank zscore"),
    (&["@read", "@sortedset", "@slow"], &[KeySpec::counted(1, Read)],
        "zdiff zinter zintercard zunion"),
    (&["@read", "@sortedset", "@slow"], &[KeySpec::one(1, Read)],
        "zrandmember zrange zrangebylex zrangebyscore zrevrange zrevrangebylex zrevrangebyscore \
         zscan"),
    (&["@write", "@sortedset", "@fast"], &[KeySpec::one(1, ReadUpdate)], "zincrby zpopmax zpopmin"),
    (&["@write", "@sortedset", "@fast"], &[KeySpec::one(1, Update)], "zadd zrem"),
    (&["@write", "@sortedset", "@fast", "@blocking"], &[KeySpec::range(1, -2, 1, ReadUpdate)],
        "bzpopmax bzpopmin"),
    (&["@write", "@sortedset", "@slow"], &[KeySpec::counted(1, ReadUpdate)], "zmpop"),
    (&["@write", "@sortedset", "@slow"], &[KeySpec::one(1, Update)],
        "zremrangebylex zremrangebyrank zremrangebyscore"),
    (&["@write", "@sortedset", "@slow"], &[KeySpec::one(1, Update), KeySpec::counted(2, Read)],
        "zdiffstore zinterstore zunionstore"),
    (&["@write", "@sortedset", "@slow"], &[KeySpec::one(1, Update), KeySpec::one(2, Read)],
        "zrangestore"),
    (&["@write", "@sortedset", "@slow", "@blocking"], &[KeySpec::counted(2, ReadUpdate)], "bzmpop"),
    (&["@read", "@stream", "@fast"], &[KeySpec::one(1, Inspect)], "xlen"),
    (&["@read", "@stream", "@slow"], &[KeySpec::one(1, Read)], "xpending xrange xrevrange"),
    (&["@read", "@stream", "@slow"], &[KeySpec::one(2, Read)],
        "xinfo|consumers xinfo|groups xinfo|stream"),
    (&["@read", "@stream", "@slow", "@blocking"], &[], "xread"),
    (&["@stream", "@slow"], &[], "xgroup|help xinfo|help"),
    (&["@write", "@stream", "@fast"], &[KeySpec::one(1, Update)],
        "xack xackdel xadd xautoclaim xcfgset xclaim xdel xdelex xidmprecord xnack xsetid"),
    (&["@write", "@stream", "@slow"], &[KeySpec::one(1, Update)], "xtrim"),
    (&["@write", "@stream", "@slow"], &[KeySpec::one(2, Update)],
        "xgroup|create xgroup|createconsumer xgroup|delconsumer xgroup|destroy xgroup|setid"),
    (&["@write", "@stream", "@slow", "@blocking"], &[], "xreadgroup"),
    (&["@read", "@string", "@slow"], &[], "stralgo"),
    (&["@write", "@string", "@fast"], &[KeySpec::one(1, ReadUpdate)], "increx"),
    (&["@write", "@string", "@slow"], &[KeySpec::one(2, Update)], "msetex"),
];
