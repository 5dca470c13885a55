use super::*;

fn raw(flags: &[(&str, &str)], environment: &[(&str, &str)]) -> Result<RawConfig, ConfigError> {
    use clap::Parser;
    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        serve: ServeFlags,
    }
    let flags = flags.iter().map(|(name, value)| format!("--{name}={value}"));
    let line = Line::parse_from(std::iter::once("serve".to_owned()).chain(flags));
    RawConfig::gather(
        &line.serve,
        environment.iter().map(|(name, value)| (name.into(), value.into())),
    )
}

fn config(flags: &[(&str, &str)]) -> Result<Config, ConfigError> {
    Config::new(&raw(flags, &[])?)
}

fn refusal(flags: &[(&str, &str)]) -> String {
    let line = config(flags).expect_err("must be refused").to_string();
    assert!(!line.contains('\n'), "{line}");
    line
}

/// A temporary file.
fn file(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    file
}

fn refusal_of_file(text: &str) -> String {
    let file = file(text);
    let path = file.path().to_str().unwrap();
    let line = refusal(&[("config", path)]);
    line.strip_prefix(path).expect("names the file").to_owned()
}

#[test]
fn the_defaults_are_as_documented() {
    let expected = Config {
        id: NodeId(1),
        data: "kvorum-data".into(),
        processes: 1,
        supervised: None,
        shutdown_delay_ms: 0,
        listen: None,
        peer_listen: None,
        advertise: None,
        peer_advertise: None,
        resp_listen: None,
        unix_socket: None,
        unix_socket_mode: 0o600,
        sentinel_anonymous: false,
        etcd_port: None,
        console_listen: None,
        etcd_compaction_retention: Some(Duration::MAX),
        incremental_snapshots: None,
        archive_dir: None,
        archive_retention: Duration::from_hours(7 * 24),
        cluster_port: None,
        sentinel_port: None,
        sentinel_name: "mymaster".into(),
        memcached: None,
        consul: ConsulSettings {
            listen: None,
            dns_listen: None,
            dns_anonymous: false,
            shared_database: None,
            datacenter: "dc1".into(),
            has_exact_timers: false,
            check_networks: Default::default(),
        },
        http_listen: None,
        cluster_secret_file: None,
        tls_cert_file: None,
        tls_key_file: None,
        tls_ca_cert_file: None,
        peer_tls: TlsMode::Off,
        client_tls: TlsMode::Off,
        tls_require_client_cert: false,
        tls_cert_login: true,
        requires_tls13: false,
        protected_mode: None,
        require_login: false,
        password_file: None,
        repair_from_peers: false,
        trace_peers: false,
        members: None,
        join: Vec::new(),
        bootstrap_majority: false,
        hold_cluster_version: None,
        write_quorum: Quorum::Majority,
        read_quorum: Quorum::Majority,
        quorum_timeout_ms: 5000,
        read_lease: None,
        zone: None,
        follower_writes: FollowerWrites::default(),
        reports_master: false,
        spread_leaders: true,
        fsync: Fsync::Always,
        busy_poll_us: None,
        heartbeat_ms: 50,
        election_timeout_ms: 300,
        limits: Limits { key_bytes_max: 65_535, value_bytes_max: 67_108_864 },
        transaction_bytes_max: 128 << 20,
        etcd_limits: kvorum_etcd::limits::Limits { request_bytes: 1536 << 10, txn_ops: 128 },
        connections_max: 10_000,
        client_output_bytes_max: 1 << 30,
        client_input_bytes_max: 2 << 30,
        log_cache_bytes: 32 << 20,
        container_bytes: None,
        memory_bytes_max: None,
        resident_max: None,
        spills_everything: false,
        evict: EvictionPolicy::None,
        database_limits: DatabaseLimits::default(),
        notices: Notices::default(),
        history_bytes: 32 << 20,
        reduces_history: true,
        history_ms: None,
        snapshot_log_percent: 100,
        snapshot_log_bytes_min: None,
        archive_interval: Duration::from_secs(3),
        log_format: LogFormat::Text,
        log_level: None,
        audit_log_file: None,
        audit_reads: false,
        address_limits: ShareLimits::default(),
        user_limits: ShareLimits::default(),
    };
    assert_eq!(config(&[]).unwrap(), expected);
}

#[test]
fn a_flag_beats_the_environment_and_the_environment_beats_the_file() {
    let file = file("id = 3\nlisten = 'a:1'\ndata = 'from-file'\nfsync = 10\n");
    let path = file.path().to_str().unwrap();
    let raw = raw(
        &[("listen", "c:3")],
        &[("KVORUM_CONFIG", path), ("KVORUM_LISTEN", "b:2"), ("KVORUM_DATA", "from-environment")],
    );
    let config = Config::new(&raw.unwrap()).unwrap();
    assert_eq!(config.listen.as_deref(), Some("c:3"));
    assert_eq!(config.data, PathBuf::from("from-environment"));
    assert_eq!(config.id, NodeId(3));
    assert_eq!(config.fsync, Fsync::EveryMs(10));
}

#[test]
fn the_file_beats_the_defaults_of_an_image() {
    let (volume, file) = (tempfile::tempdir().unwrap(), file("listen = 'a:1'\ndata = 'mounted'"));
    let environment = [
        ("KVORUM_CONFIG", file.path().to_str().unwrap()),
        ("KVORUM_DEFAULT_DATA", volume.path().to_str().unwrap()),
        ("KVORUM_DEFAULT_LISTEN", "[::]:2"),
        ("KVORUM_DEFAULT_HTTP_LISTEN", "[::]:3"),
    ];
    let config = Config::new(&raw(&[], &environment).unwrap()).unwrap();
    assert_eq!(config.data, PathBuf::from("mounted"));
    assert_eq!([config.listen.unwrap(), config.http_listen.unwrap()], ["a:1", "[::]:3"]);

    // An earlier image has ignored the file.
    std::fs::write(volume.path().join(kvorum_storage::wal::IDENTITY_NAME), "").unwrap();
    let error = raw(&[], &environment).unwrap_err().to_string();
    assert!(error.contains(":2: data: 'mounted' is not the directory of this node's"), "{error}");
}

#[test]
fn no_variable_exposes_a_node_that_the_file_restricts_to_loopback() {
    let file = file("listen = '127.0.0.1:1'");
    let path = ("KVORUM_CONFIG", file.path().to_str().unwrap());
    let error = raw(&[], &[path, ("KVORUM_LISTEN", "[::]:1")]).unwrap_err().to_string();
    assert!(error.contains("KVORUM_LISTEN") && error.contains(":1: listen restricts"), "{error}");
    assert!(raw(&[], &[path, ("KVORUM_LISTEN", "10.0.0.1:1")]).is_ok());
    assert!(raw(&[("listen", "[::]:1")], &[path]).is_ok());
}

#[test]
fn a_list_comes_as_flags_as_an_array_or_with_commas() {
    let [one, two] = ["1=a:1/a:2", "2=b:1/b:2"];
    let from_flags = config(&[("member", two), ("member", one)]).unwrap();
    let file = file(&format!("member = ['{one}', '{two}']"));
    let from_file = config(&[("config", file.path().to_str().unwrap())]).unwrap();
    let variable = format!("{one}, {two}");
    let from_variable = Config::new(&raw(&[], &[("KVORUM_MEMBER", &variable)]).unwrap()).unwrap();
    assert_eq!(from_flags, from_file);
    assert_eq!(from_flags, from_variable);
    assert_eq!(
        from_flags.members.iter().flat_map(MemberList::voters).map(|m| m.id.0).collect::<Vec<_>>(),
        [1, 2]
    );
    assert_eq!(from_flags.listen, None, "the member list says where");
    assert_eq!(from_flags.peer_listen.as_deref(), Some("a:2"));
}

#[test]
fn a_switch_needs_no_value_and_the_file_may_spell_it_as_a_boolean() {
    let traces = |raw: RawConfig| Config::new(&raw).unwrap().trace_peers;
    assert!(!traces(raw(&[], &[]).unwrap()));
    assert!(traces(raw(&[("trace-peers", "true")], &[]).unwrap()));
    assert!(!traces(raw(&[("trace-peers", "false")], &[("KVORUM_TRACE_PEERS", "true")]).unwrap()));
    let file = file("trace_peers = true\ncluster_secret_file = 'secret'\n");
    let config = config(&[("config", file.path().to_str().unwrap())]).unwrap();
    assert!(config.trace_peers);
    assert_eq!(config.cluster_secret_file, Some("secret".into()));
    let line = refusal(&[("trace-peers", "maybe")]);
    assert_eq!(line, "--trace-peers: 'maybe' is not 'true' or 'false'");
}

#[test]
fn the_file_has_booleans_for_all_switches_and_arrays_for_all_lists() {
    let given = |text: &str, key: &str| {
        let file = file(text);
        let raw = raw(&[("config", file.path().to_str().unwrap())], &[]).unwrap();
        raw.get(key).unwrap().parse_all(|word| Ok(word.to_owned())).unwrap()
    };
    let switches = "audit_reads bootstrap_majority repair_from_peers require_login \
                    sentinel_anonymous spread_leaders tls_require_client_cert trace_peers \
                    protected_mode tls_cert_login dns_anonymous";
    for key in switches.split(' ') {
        assert_eq!(given(&format!("{key} = true"), key), ["true"]);
        assert_eq!(given(&format!("{key} = 'false'"), key), ["false"]);
        let line = refusal_of_file(&format!("{key} = 1"));
        assert_eq!(line, format!(":1: {key}: '1' is not 'true' or 'false'"));
    }
    for key in ["join", "learner", "member"] {
        assert_eq!(given(&format!("{key} = ['a:1', 'b:1']"), key), ["a:1", "b:1"]);
        assert_eq!(given(&format!("{key} = 'a:1,b:1'"), key), ["a:1", "b:1"]);
        let line = refusal_of_file(&format!("{key} = 1"));
        assert_eq!(line, format!(":1: {key}: '1' is not an array of strings"));
    }
    assert_eq!(given("connections_max = 5", "connections_max"), ["5"]);
}

#[test]
fn a_version_of_tls_needs_no_quotes() {
    let error = refusal_of_file("tls_min_version = 1.1");
    assert!(error.contains("'1.1' is not") && error.contains("1.3"), "{error}");
}

#[test]
fn a_setting_may_occur_only_once_in_the_file() {
    assert_eq!(refusal_of_file("id = 3\nid = 4"), ":2: invalid TOML: duplicate key");
}

#[test]
fn the_advertised_address_may_differ_from_the_listen_address() {
    let config = config(&[
        ("listen", "0.0.0.0:6379"),
        ("advertise", "db1.example:16379"),
        ("peer-advertise", "[2001:db8::1]:17379"),
        ("resp-listen", "[::]:6380"),
        ("http-listen", "[::]:6390"),
    ]);
    let config = config.unwrap();
    assert_eq!(config.advertise.as_deref(), Some("db1.example:16379"));
    assert_eq!(config.peer_advertise.as_deref(), Some("[2001:db8::1]:17379"));
    assert_eq!(config.resp_listen.as_deref(), Some("[::]:6380"));
    assert_eq!(config.http_listen.as_deref(), Some("[::]:6390"));
}

#[test]
fn the_shutdown_delay_has_a_unit() {
    for (word, ms) in [("0", 0), ("500ms", 500), ("10s", 10_000)] {
        assert_eq!(config(&[("shutdown-delay", word)]).unwrap().shutdown_delay_ms, ms);
    }
}

#[test]
fn sizes_have_units() {
    for (word, bytes) in [
        ("1", 1),
        ("512mb", 512 << 20),
        ("4GiB", 4 << 30),
        ("4gb", 4 << 30),
        ("2k", 2000),
        ("2KB", 2048),
    ] {
        let config = config(&[("memory-max", word), ("client-output-max", word)]).unwrap();
        assert_eq!(config.memory_bytes_max, Some(bytes));
        assert_eq!(config.client_output_bytes_max as u64, bytes);
    }
    for word in ["", "0", "mb", "-1", "1.5gb", "4tb", "99999999999gb", "1 mb"] {
        let line = refusal(&[("memory-max", word)]);
        assert!(line.starts_with("--memory-max: '"), "{line}");
    }
}

#[test]
fn wrong_values_name_the_flag_and_what_is_accepted() {
    for (flag, word) in [
        ("id", "0"),
        ("id", "65536"),
        ("id", "one"),
        ("data", ""),
        ("listen", "6379"),
        ("listen", "::1:6379"),
        ("listen", "[::1]"),
        ("listen", "localhost:99999"),
        ("listen", ":6379"),
        ("listen", "a b:1"),
        ("peer-listen", "x"),
        ("advertise", "0.0.0.0:6379"),
        ("advertise", "0:6379"),
        ("advertise", "[::]:6379"),
        ("advertise", "a:0"),
        ("peer-advertise", "[::ffff:0.0.0.0]:7379"),
        ("resp-listen", "6380"),
        ("shutdown-delay", "5"),
        ("shutdown-delay", "86401s"),
        ("sentinel-name", "my master"),
        ("client-output-max", "0"),
        ("member", "1=a:1"),
        ("member", "1=a:0/a:2"),
        ("member", "0=a:1/a:2"),
        ("member", ""),
        ("write-quorum", "0"),
        ("write-quorum", "most"),
        ("read-quorum", "all"),
        ("quorum-timeout-ms", "0"),
        ("fsync", "0"),
        ("fsync", "sometimes"),
        ("busy-poll-us", "1001"),
        ("heartbeat-ms", "-1"),
        ("election-timeout-ms", "1.5"),
        ("key-bytes-max", "65536"),
        ("value-bytes-max", "65mb"),
        ("connections-max", "0"),
        ("history-bytes", "0"),
        ("history-ms", "0"),
    ] {
        let line = refusal(&[(flag, word)]);
        assert!(line.starts_with(&format!("--{flag}: '{word}' is not ")), "{line}");
    }
}

#[test]
fn wrong_values_name_the_variable() {
    let raw = raw(&[], &[("KVORUM_FSYNC", "maybe")]).unwrap();
    let line = Config::new(&raw).unwrap_err().to_string();
    assert_eq!(
        line,
        "environment variable KVORUM_FSYNC: 'maybe' is not 'always', 'replicated', 'never' or \
         milliseconds, such as 1000"
    );
}

#[test]
fn wrong_files_name_the_line() {
    for (text, expected) in [
        ("\nlisten = 'a:1'\nlissen = 'b:2'", ":3: lissen is not a setting; did you mean listen?"),
        (
            "quorum-timeout-ms = 1",
            ":1: quorum-timeout-ms is not a setting; did you mean quorum_timeout_ms?",
        ),
        ("\"a\\nb\" = 1", ":1: a\\nb is not a setting; see 'kvorum serve --help'"),
        ("zzz = 1", ":1: zzz is not a setting; see 'kvorum serve --help'"),
        ("# x\nid = true", ":2: id: 'true' is not a string or an integer"),
        ("member = [1]", ":1: member: '[1]' is not an array of strings"),
        ("id = 0", ":1: id: '0' is not a node id, a number from 1 to 65535"),
        ("id = [1]", ":1: id: '[1]' is not a string or an integer"),
    ] {
        assert_eq!(refusal_of_file(text), expected);
    }
    let line = refusal_of_file("id = 1\nlisten = \n");
    assert!(line.starts_with(":2: invalid TOML: "), "{line}");
    let line = refusal_of_file("[serve]\nid = 1\n");
    assert!(line.starts_with(":1: serve is not a setting"), "{line}");
    let line = refusal(&[("config", "does/not/exist.toml")]);
    assert!(line.starts_with("does/not/exist.toml: cannot read"), "{line}");
}

#[test]
fn suggestions_are_right_or_absent() {
    for (name, suggestion) in [
        ("port", Some("listen")),
        ("maxmemory", Some("memory_max")),
        ("maxmemory-policy", Some("evict")),
        ("max_connections", Some("connections_max")),
        ("loglevel", Some("log_level")),
        ("cluster_secret", Some("cluster_secret_file")),
        ("members", Some("member")),
        ("servers", None),
        ("save", None),
        ("ttl", None),
        ("tls_port", None),
    ] {
        let line = refusal_of_file(&format!("{name} = 1"));
        let found = line.split_once("did you mean ").map(|(_, rest)| rest.trim_end_matches('?'));
        assert_eq!(found, suggestion, "{line}");
    }
}

#[test]
fn an_error_does_not_show_a_password() {
    for text in
        ["join = ['redis://u:se,cret@a:1']", "listen = redis://:secret@a", "id = 'u:cret@a'"]
    {
        let line = refusal_of_file(text);
        assert!(line.contains("***") && !line.contains("cret") && !line.contains(":se"), "{line}");
    }
}

#[test]
fn a_file_is_utf_8_or_has_a_byte_order_mark() {
    let read = |bytes: &[u8]| {
        let file = file("");
        std::fs::write(file.path(), bytes).unwrap();
        config(&[("config", file.path().to_str().unwrap())])
    };
    let text = "id = 3\r\nfsync = 'ALWAYS'\r\n";
    let marked = read(format!("\u{feff}{text}").as_bytes()).unwrap();
    assert_eq!((marked.id, marked.fsync), (NodeId(3), Fsync::Always));
    let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let marked_16 = [&b"\xff\xfe"[..], &utf_16[..]].concat();
    assert_eq!(read(&marked_16).unwrap().id, NodeId(3));
    for bytes in [&utf_16[..], &b"data = 'k\xfche'"[..]] {
        let line = read(bytes).unwrap_err().to_string();
        assert!(line.ends_with(": the file is not valid UTF-8; save it as UTF-8"), "{line}");
    }
}

#[test]
fn the_error_for_an_unquoted_value_suggests_quotes() {
    for (text, expected) in [
        (
            "id = 1\nlisten = 127.0.0.1:6379 # here",
            "2: invalid TOML: put 127.0.0.1:6379 in quotes: ",
        ),
        ("data = /var/lib/kvorum", "1: invalid TOML: put /var/lib/kvorum in quotes: "),
        ("fsync = always\nid = 1", "1: invalid TOML: put always in quotes: \"always\""),
    ] {
        let line = refusal_of_file(text);
        assert!(line.starts_with(&format!(":{expected}")), "{line}");
    }
}

#[test]
fn unknown_variables_are_refused_unless_an_orchestrator_made_them() {
    for (name, value, expected) in [
        ("KVORUM_LISSEN", "a:1", "did you mean KVORUM_LISTEN?"),
        ("KVORUM_PORT", "6379", "is not a setting"),
        ("KVORUM_listen", "a:1", "did you mean KVORUM_LISTEN?"),
    ] {
        let line = raw(&[], &[(name, value)]).unwrap_err().to_string();
        assert!(line.contains(name) && line.contains(expected), "{line}");
    }
    let service_links = [
        ("KVORUM_SERVICE_HOST", "10.0.0.1"),
        ("KVORUM_SERVICE_PORT", "6379"),
        ("KVORUM_SERVICE_PORT_CLIENT", "6379"),
        ("KVORUM_PORT", "tcp://10.0.0.1:6379"),
        ("KVORUM_PORT_6379_TCP", "tcp://10.0.0.1:6379"),
        ("KVORUM_PORT_6379_TCP_ADDR", "10.0.0.1"),
        ("KVORUM_SERVERS", "a:1"),
        ("KVORUM_ID", ""),
    ];
    assert!(raw(&[], &service_links).is_ok());
}

#[test]
fn values_that_contradict_each_other_are_refused() {
    let [one, two, three] =
        [("member", "1=a:1/a:2"), ("member", "2=b:1/b:2"), ("member", "3=c:1/c:2")];
    for (flags, expected) in [
        (vec![("id", "4"), one, two], "--member: no member or learner has this node's id 4"),
        (vec![one, ("member", "1=b:1/b:2")], "--member: member 1 is named twice"),
        (vec![one, ("learner", "1=b:1/b:2")], "--member: member 1 is named twice"),
        (vec![one, ("member", "2=a:1/b:2")], "--member: a:1 is listed twice"),
        (vec![one, ("member", "2=b:1/a:2")], "--member: member 2 has the peer address of another"),
        (vec![("member", "1=a:1/a:1")], "--member: a:1 is listed twice"),
        (vec![("learner", "1=a:1/a:2")], "--learner: a learner needs the list of voters"),
        (
            vec![one, two, three, ("write-quorum", "4")],
            "--write-quorum: write_quorum 4 exceeds the number of voters (3)",
        ),
        (
            vec![one, ("read-quorum", "2")],
            "--read-quorum: read_quorum 2 exceeds the number of voters (1)",
        ),
        (vec![one, ("join", "b:1")], "--join: a joining node receives"),
        (vec![("heartbeat-ms", "300")], "--heartbeat-ms: the heartbeat interval (300 ms)"),
        (
            vec![("election-timeout-ms", "50")],
            "--election-timeout-ms: the heartbeat interval (50 ms)",
        ),
        (vec![one, ("peer-listen", "a:1")], "--peer-listen: a:1 cannot serve both"),
        (vec![one, ("resp-listen", "a:1")], "--resp-listen: a:1 is already used by this node"),
        (vec![one, ("cluster-listen", "a:2")], "--cluster-listen: a:2 is already used by this"),
        (vec![one, ("sentinel-listen", "a:1")], "--sentinel-listen: a:1 is already used by this"),
        (vec![("cluster-advertise", "a:1")], "--cluster-advertise: the advertised port is not"),
        (vec![one, ("resp-listen", "a:2")], "--resp-listen: a:2 is already used by this node"),
        (vec![one, ("http-listen", "a:1")], "--http-listen: a:1 is already used by this node"),
    ] {
        let line = refusal(&flags);
        assert!(line.starts_with(expected), "{line}");
    }
    let file = file("member = []\nlearner = []");
    assert_eq!(config(&[("config", file.path().to_str().unwrap())]).unwrap().voter_count(), 1);
    let many: Vec<String> = (1..=64).map(|id| format!("{id}=a:{id}/b:{id}")).collect();
    let line = refusal(&[("member", &many.join(","))]);
    assert!(line.contains("1 to 63 voters, not 64"), "{line}");
}

#[test]
fn a_learner_finds_its_own_addresses() {
    let flags = [("id", "2"), ("member", "1=a:1/a:2"), ("learner", "2=[::1]:1/b.example:2")];
    let config = config(&flags).unwrap();
    assert_eq!(config.listen, None, "the member list says where");
    assert_eq!(config.peer_listen.as_deref(), Some("b.example:2"));
    assert_eq!(config.voter_count(), 1);
}

proptest::proptest! {
    #[test]
    fn any_file_is_accepted_or_refused_in_one_line(
        pieces in proptest::collection::vec(
            proptest::sample::select(vec![
                "id", "listen", "member", "fsync", " = ", "=", "1", "'a:1'", "\"", "[", "]", "{",
                "}", "\n", "\r\n", ",", "#", "é", "\0", "0x7f", "1.5", "true", "'''", "\\", ".",
            ]),
            0..24,
        ),
        noise in ".{0,16}",
    ) {
        let text = pieces.concat() + &noise;
        let file = file(&text);
        if let Err(error) = config(&[("config", file.path().to_str().unwrap())]) {
            let line = error.to_string();
            proptest::prop_assert!(!line.contains(['\n', '\r']), "{}", line);
        }
    }
}

#[test]
fn the_id_of_a_host_is_its_ordinal_plus_one() {
    for (host, id) in [("kvorum-0", 1), ("db-2-11.peers.zone-7", 12), ("a-65534", 65535)] {
        assert_eq!(value::id_of_host(host), Ok(NodeId(id)));
    }
    for host in ["", "kvorum", "kvorum7", "kvorum-", "db.zone-7", "a-65535", "a-1x"] {
        assert!(value::id_of_host(host).unwrap_err().contains("such as kvorum-0"), "{host}");
    }
}

#[test]
fn a_setting_for_redis_clients_that_cannot_work_is_refused() {
    for (environment, end) in [
        (&[("KVORUM_REPORT_ROLE", "leader")][..], "'actual' or 'master'"),
        (&[("KVORUM_REPORT_ROLE", "master"), ("KVORUM_FOLLOWER_WRITES", "redirect")], "'actual'"),
        (&[("KVORUM_SENTINEL_ANONYMOUS", "true")], "set --sentinel-listen"),
        (&[("KVORUM_DNS_ANONYMOUS", "true")], "set --dns-listen"),
    ] {
        let config = Config::new(&raw(&[], environment).unwrap());
        let line = config.expect_err("must be refused").to_string();
        assert!(line.contains(environment[0].0) && line.ends_with(end), "{line}");
    }
}

#[test]
fn the_memcached_port_has_its_own_address_and_a_database() {
    let database = |environment: &[(&str, &str)]| {
        let raw = raw(&[("listen", "a:1")], environment).unwrap();
        let config = Config::new(&raw);
        config.map(|it| it.memcached.map(|port| port.database)).map_err(|it| it.to_string())
    };
    let (port, name) = (("KVORUM_MEMCACHED_LISTEN", "a:2"), "KVORUM_MEMCACHED_DATABASE");
    assert_eq!(database(&[]), Ok(None));
    assert_eq!(database(&[port]), Ok(Some(15)));
    assert_eq!(database(&[port, (name, "0")]), Ok(Some(0)));
    assert!(database(&[port, (name, "16")]).unwrap_err().ends_with("a number from 0 to 15"));
    assert!(database(&[(port.0, "a:1")]).unwrap_err().contains("a:1 is already used"));
}
