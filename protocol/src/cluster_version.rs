//! Cluster versions, which gate changes to the state machine.
//!
//! All nodes apply the same log entries and must reach the same state. A new or changed command
//! therefore takes effect only from a given *cluster version* on. A log entry raises the version
//! once all members run a release that supports it. [`Rules`] names what each version changes.

use crate::call::{Transaction, TransactionBuilder};

/// The version of releases that do not report one: values, sessions and membership.
pub const OLDEST: u16 = 1;

/// Adds commands with arguments, transactions, expiry and databases.
pub const COMMANDS: u16 = 2;

/// Scripts count interpreter loops as steps, `redis.acl_check_cmd` checks the user's permissions,
/// and a `BITFIELD` that changes nothing keeps its key's version.
pub const COUNTED_LOOPS: u16 = 3;

/// Hardens scripts, leases and memory admission, and adds replicated settings. [`Rules`]
/// lists the changes.
pub const HARDENED: u16 = 4;

/// Adds hashes, sets, sorted sets and lists.
pub const COLLECTIONS: u16 = 5;

/// Adds streams, geospatial indexes, HyperLogLog, `DUMP` and `RESTORE`.
pub const STREAMS: u16 = 6;

/// Adds the etcd keyspace.
pub const ETCD: u16 = 7;

/// Adds [sharding](crate::shards), and gaps in the log.
pub const SHARDS: u16 = 8;

/// All changes of release 0.1.3. Beyond those in [`Rules`], it adds large transactions, and
/// subscriber counts and turns of blocked clients across nodes.
pub const RELEASE_0_1_3: u16 = 9;

/// All changes of release 0.1.4.
pub const RELEASE_0_1_4: u16 = 10;

/// All changes of release 0.1.5.
pub const RELEASE_0_1_5: u16 = 11;

/// All changes of release 0.1.6.
pub const RELEASE_0_1_6: u16 = 12;

/// The highest version that this release supports.
pub const NEWEST: u16 = RELEASE_0_1_6;

/// The lowest version that a peer must accept, and that a leader runs. The stored version can be
/// lower, until the first entry of a leader of this release raises it.
pub const ACCEPTED_MIN: u16 = RELEASE_0_1_5;

/// Each release, with the highest version that it supports.
pub const RELEASES: &[(&str, u16)] = &[
    ("0.1.0", OLDEST),
    ("0.1.1", COUNTED_LOOPS),
    ("0.1.2", SHARDS),
    ("0.1.3", RELEASE_0_1_3),
    ("0.1.4", RELEASE_0_1_4),
    ("0.1.5", RELEASE_0_1_5),
    ("0.1.6", RELEASE_0_1_6),
];

/// Defines [`Rules`] from a list of versions, each with the rules that hold from it on.
macro_rules! rules {
    ($($since:ident { $($(#[$doc:meta])+ $rule:ident,)+ })+) => {
        /// The behaviour of a cluster version. Other code tests these fields, and never compares
        /// versions.
        ///
        /// `Rules::of(version).has_arrays` compiles to one comparison, so store and pass the
        /// version rather than its rules.
        #[derive(Clone, Copy, Debug)]
        pub struct Rules {
            version: u16,
            $($($(#[$doc])+ pub $rule: bool,)+)+
        }

        impl Rules {
            /// Returns the rules of a cluster version.
            #[inline(always)]
            #[must_use]
            pub const fn of(version: u16) -> Rules {
                Rules { version, $($($rule: version >= $since,)+)+ }
            }
        }
    };
}

rules! {
    COMMANDS {
        /// Entries can hold any command, TTLs and databases, and the state has metadata.
        has_commands,
    }
    COUNTED_LOOPS {
        /// Script steps count interpreter loops, and all work of a command.
        counts_loops,
        /// A `BITFIELD` that changes nothing keeps its key's version.
        bitfield_skips_unchanged,
    }
    HARDENED {
        /// Scripts run in the hardened interpreter, and pay for scans and keyspace events.
        /// Libraries are read-only, and a new string hash changes the order of `pairs`.
        hardens_scripts,
        /// The state holds settings, such as the step limit of scripts.
        replicates_settings,
        /// A lease belongs to the user who requested it.
        leases_have_owners,
        /// Leases do not age while the cluster has no leader.
        pauses_leases,
        /// A lease records its lock, which `SWAPDB` leaves in place.
        protects_locks,
        /// An entry carries the memory limit, which is checked when it is applied.
        checks_memory_on_apply,
        /// An eviction skips a key that is no longer evictable.
        rechecks_evictions,
        /// `WATCH` detects a `SWAPDB` of two keys with the same version.
        watch_detects_swaps,
        /// ACL rules, checks and key specifications match those of Redis and Valkey.
        has_redis_acl,
    }
    COLLECTIONS {
        /// Writes draw random numbers from a generator that the log seeds.
        seeds_random,
    }
    STREAMS {
        /// An entry can name the member that has forwarded it.
        forwards_writes,
        /// A session keeps the whole reply of a pop until its next write.
        sessions_keep_pops,
        /// `FUNCTION RESTORE` accepts Redis 8 and Valkey 9, and rejects repeated names first.
        restores_newer_functions,
        /// `LIST` accepts `WITHTYPES`.
        lists_types,
        /// `DEBUG` and `OBJECT IDLETIME` fail with their current messages.
        has_reworded_errors,
    }
    ETCD {
        /// The etcd keyspace and its ACL rules exist.
        has_etcd,
        /// `IMPORT` exists.
        has_import,
        /// Internal commands that could escalate privileges need an administrator.
        guards_internal_commands,
        /// `LIST` accepts `WITHSIZES`.
        lists_sizes,
    }
    RELEASE_0_1_3 {
        /// Arrays exist, with their ACL category and their class of keyspace events.
        has_arrays,
        /// A consumer can release a pending stream entry with `XNACK`.
        has_xnack,
        /// Consul's catalog, sessions and locks exist.
        has_consul,
        /// `BITOP`, `GEOSEARCH` and `HSETEX` accept the options of Redis 8 and Valkey 9.
        has_redis_8_options,
        /// Scripts can use `server` and Valkey's other names.
        has_valkey_names,
        /// A short script runs no garbage collection, and reuses no memory of its compilation.
        seals_script_images,
        /// `SCAN` and `RANDOMKEY` in a script pay only for the keys that they visit, and
        /// `RANDOMKEY` in a transaction returns a random key instead of the first.
        indexes_key_positions,
        /// Bit reads accept any offset that Redis accepts.
        reads_any_bit,
        /// `SORT ... ALPHA` keeps the order of equal elements.
        sorts_stably,
        /// The first `ACL SETUSER default` keeps that user's etcd permission.
        keeps_default_user,
        /// Disabling a user closes its connections, even if it is enabled again at once.
        disabling_renews_user,
        /// The commands with which clients discover the cluster need fewer permissions.
        permits_discovery,
        /// Clients cannot write while an import follows a Redis.
        import_is_read_only,
        /// `IMPORT PRUNE` exists, and held hashes keep their version and database for it.
        prunes_imports,
        /// Groups exchange the extended steps, which repair a store and check its functions.
        repairs_shards,
        /// The lease IDs of a sharded store stay below 2^53.
        has_short_lease_ids,
        /// The etcd API can change users, roles and members.
        administers_etcd,
        /// The etcd keyspace counts repeated Lock calls.
        counts_etcd_locks,
        /// The limits of etcd requests can exceed their defaults.
        raises_etcd_limits,
        /// The data directory has a file that stops older releases from opening it.
        guards_data_directory,
    }
    RELEASE_0_1_4 {
        /// An entry carries the limit of the floor, which is checked when it is applied.
        checks_floor_on_apply,
        /// A batch records whether the disks set its limit, and a script's error names the limit.
        names_reached_limit,
        /// A command that replaces values by shorter ones runs although the memory is full.
        accepts_shorter_values,
        /// A group of a store can be rebuilt from a minority.
        rebuilds_groups,
        /// The root passes each group's announcement on to the others.
        relays_announcements,
        /// A user can be limited to databases and services, and internal commands need the
        /// permissions for all their effects.
        isolates_applications,
        /// Consul's records have owners and further options, and hosts do not share ids.
        extends_consul,
        /// The data directory can have an incremental snapshot.
        has_incremental_snapshots,
        /// JSON documents and Bloom filters exist.
        has_modules,
    }
    RELEASE_0_1_5 {
        /// The checksum of a record in a value file covers its file and its key.
        binds_cold_records,
        /// The state has an ID, which tells two clusters of the same name apart.
        has_history_id,
        /// `FT.DROPINDEX DD` deletes the indexed documents only, which the leader names.
        drops_indexed_documents,
        /// A comparison in a JSON filter holds if any of its matches satisfies it.
        filters_on_any_match,
        /// `FPHA` and `RESTORE` store the shortest digits of a float of reduced precision.
        shortens_floats,
        /// `PUBLISH` in a script returns the number of subscribers, which the leader records.
        records_subscribers,
        /// A leader may commit entries that no majority has synced.
        commits_unsynced,
        /// A transaction that starts with `PIPELINE` ends at a command that would block.
        has_pipelines,
        /// `ACL SETUSER` runs however full the store is.
        administers_at_limits,
        /// Each path of a `JSON.GET` has its own limit of work.
        limits_work_by_path,
        /// The work of a path command on a large JSON document is that of the values it reaches.
        outlines_documents,
        /// `RESTORE` and `FUNCTION RESTORE` try a payload of any version, also without a checksum.
        restores_any_version,
        /// `XADD`, `XREAD`, `XREADGROUP` and `ZSCAN` accept the options of Redis 8.10 and Valkey 9,
        /// and a stream can hold the state that they need.
        has_redis_8_10_options,
        /// An element of a collection may be as large as a string.
        has_large_elements,
        /// A script can call `INFO`, `WAIT`, `WAITAOF` and `CLUSTER KEYSLOT`.
        widens_script_commands,
        /// A search index can have a `FILTER` and a `LANGUAGE`, and entries know its newer queries.
        has_index_filters,
    }
    RELEASE_0_1_6 {
        /// `ACL SETUSER` takes `nx` after its rules.
        set_user_has_nx,
        /// `EXEC` fails if a watched key was missing, and has been created and deleted since, or if
        /// a `SWAPDB` has been reverted.
        watch_detects_passing_keys,
        /// A key that a script stores with an expiry time in the past does not exist.
        scripts_drop_expired_keys,
        /// A transaction that starts with `PIPELINE` is an ordinary one.
        retires_pipelines,
        /// Listings omit the keys and indexes that their user may not read, and a user that is
        /// limited to databases may subscribe to patterns that overlap its channels.
        hides_names,
        /// `FLUSHDB`, `FLUSHALL` and `SWAPDB` need write permission for all keys, or a rule that
        /// names them.
        guards_flushes,
        /// The `default` user loses the whole etcd keyspace together with the Redis keys. Data
        /// without this rule may have clients from before protected mode.
        is_closed_by_default,
        /// A leader's first entry has a nonce.
        raise_has_nonce,
        /// A leader sends its log time to the other members.
        shares_log_time,
        /// An entry can set log time back, after a wrong clock.
        rewinds_log_time,
        /// An entry can advance the etcd revision, after a restore.
        advances_restored_revision,
        /// The `default` user stores the password of the voters' `--password-file`.
        stores_password_file,
        /// `CLIENT PAUSE`, and the limits of `CONFIG SET`, are entries.
        replicates_pauses_and_limits,
        /// A function cannot change the variables and tables of its library.
        freezes_libraries,
        /// The state records the database of Consul's keys, which a new store reserves for them.
        reserves_consul_database,
        /// `FT.CREATE` and `FT.ALTER` refuse a path with a regular expression.
        checks_index_paths,
        /// `COMMAND DOCS` and the `HELP` subcommands return empty replies in scripts.
        hides_help_from_scripts,
        /// A plain `SET` or `MSET` is refused where it is applied, if a limit is reached there.
        checks_sets_on_apply,
        /// A leader's probe, and a snapshot, have the checksums that identify terms.
        probes_with_checksums,
        /// A leader lends parts of its read lease to the other members.
        gives_grants,
        /// The controller moves the voters off a machine that has become a learner.
        demotes_machines,
        /// The members exchange the use of keys, and `OBJECT IDLETIME` needs no eviction policy.
        shares_usage,
    }
}

impl Rules {
    /// Whether these rules include those of `required`: the version that a row of the command
    /// table, a snapshot or another node needs.
    #[inline(always)]
    #[must_use]
    pub const fn includes(self, required: u16) -> bool {
        self.version >= required
    }
}

/// Whether this release can apply the entries of `version`.
#[must_use]
pub const fn is_supported(version: u16) -> bool {
    matches!(version, OLDEST..=NEWEST)
}

/// Returns the first release that supports `version`.
#[must_use]
pub fn first_release(version: u16) -> Option<&'static str> {
    RELEASES.iter().find(|(_, newest)| *newest >= version).map(|(release, _)| *release)
}

/// The name of the call in an [`announcement`]. No command has it.
const ANNOUNCEMENT: &[u8] = b"CLUSTER-VERSION";

/// Encodes the read with which a client announces [`NEWEST`] before it requests a snapshot. The
/// version is in the branch of a transaction that never runs, so any server accepts it.
pub fn announcement(out: &mut Vec<u8>) -> Transaction<'_> {
    let (mut builder, version) = (TransactionBuilder::default(), NEWEST.to_string());
    builder.otherwise(0, [ANNOUNCEMENT, version.as_bytes()].into_iter());
    out.clear();
    builder.encode(out);
    Transaction::decode(out).expect("it was just encoded")
}

/// Returns the version in an [`announcement`].
#[must_use]
pub fn announced(transaction: Transaction<'_>) -> Option<u16> {
    let mut words = transaction.calls(false).next()?.iter();
    let version = words.next().filter(|name| *name == ANNOUNCEMENT).and(words.next())?;
    str::from_utf8(version).ok()?.parse().ok().filter(|it| Rules::of(*it).has_etcd)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_release_is_listed_with_the_newest_version() {
        assert_eq!(RELEASES.last(), Some(&(env!("CARGO_PKG_VERSION"), NEWEST)));
        assert_eq!([4, 8, NEWEST + 1].map(first_release), [Some("0.1.2"), Some("0.1.2"), None]);
    }

    #[test]
    fn a_rule_holds_from_its_version_on() {
        let rules = [COUNTED_LOOPS, HARDENED, NEWEST].map(Rules::of);
        assert_eq!(rules.map(|it| it.leases_have_owners), [false, true, true]);
        assert_eq!(rules.map(|it| it.includes(HARDENED)), [false, true, true]);
    }
}
