//! Search indexes, with the features of a connection and the limits of a node.

use std::ops::Range;

use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::command::Call;
use kvorum_protocol::{Read, Request};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::documents::expect;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::{deadline, until};

const CREATE: &str = "FT.CREATE i SCHEMA t TEXT -> +OK";
const COUNT: &str = "FT.SEARCH i * LIMIT 0 0";

fn info(client: &mut Resp, name: &str) -> usize {
    let (all, start) = (ask(client, "INFO everything"), format!("{name}:"));
    all.split_whitespace().find_map(|it| it.strip_prefix(&start)?.parse().ok()).expect(name)
}

fn restart(server: &mut Server) -> Resp {
    server.kill();
    server.start_again();
    Resp::connect(server.address())
}

/// Writes hashes of 300 random words in one pipeline, and returns how many were stored.
fn load(client: &mut Resp, keys: Range<u64>) -> usize {
    for key in keys.clone() {
        let mut rng = SmallRng::seed_from_u64(key);
        let text = String::from_iter((0..300).map(|_| format!("w{:x} ", rng.random::<u32>())));
        client.send(&["HSET", &key.to_string(), "t", &text]);
    }
    let is_refused = |it: &str| it.starts_with("-OOM") || it.starts_with("-TRYAGAIN the build of");
    let replies = keys.map(|_| client.next()).filter(|it| !is_refused(it));
    replies.inspect(|it| assert_eq!(it, ":1 ")).count()
}

#[test]
fn only_transactions_that_read_can_search() {
    let server = Server::start(&[]);
    let mut client = expect(
        &server,
        "FT.CREATE i SCHEMA t TAG -> +OK
        HSET k t a -> :1
        MULTI -> +OK
        FT.SEARCH i @t:{a} NOCONTENT -> +QUEUED
        HGET k t -> +QUEUED
        FT.SEARCH absent * -> +QUEUED
        FT.SEARCH i @t:{a} NOCONTENT -> +QUEUED
        EXEC -> *4 *2 :1 $1 k $1 a -absent: no such index *2 :1 $1 k
        EVAL redis.call('FT.SEARCH','i','*') 0 -> -ERR This Redis command is not allowed
        EVAL_RO redis.call('FT.INFO','i') 0 -> -ERR This Redis command is not allowed",
    );
    for [first, second] in [["DEL k", COUNT], [COUNT, "DEL k"]] {
        let replies = ["MULTI", first, second, "EXEC"].map(|it| ask(&mut client, it));
        assert!(replies[3].starts_with('-'), "{replies:?}");
        assert_eq!(ask(&mut client, COUNT), "*1 :1");
    }
}

#[test]
fn a_user_needs_permissions_for_all_prefixes() {
    let server = Server::start(&[]);
    let mut ada = expect(
        &server,
        "FT.CREATE foreign PREFIX 2 a: b: SCHEMA t TAG -> +OK
        FT.ALIASADD theirs foreign -> +OK
        HSET a:1 t x -> :1
        ACL SETUSER ada on nopass %R~a:* +@search -> +OK
        AUTH ada any -> +OK
        FT.CREATE i SCHEMA t TAG -> -NOPERM
        FT.CREATE i PREFIX 1 a SCHEMA t TAG -> -NOPERM
        FT.CREATE i PREFIX 1 a: SCHEMA t TAG -> +OK
        FT.SEARCH foreign * -> -NOPERM
        FT.AGGREGATE theirs * -> -NOPERM
        FT.INFO theirs -> -NOPERM
        FT.ALTER foreign SCHEMA ADD u TAG -> -NOPERM
        FT.DROPINDEX theirs -> -NOPERM
        FT.ALIASADD mine foreign -> -NOPERM
        FT.ALIASADD foreign i -> -NOPERM
        FT.ALIASUPDATE theirs i -> -NOPERM
        FT.ALIASDEL theirs -> -NOPERM
        FT.DROPINDEX i DD -> -NOPERM
        FT.DROP i -> -NOPERM
        FT.ALIASADD mine i -> +OK
        FT.SEARCH mine * -> *3 :1",
    );
    expect(&server, "ACL SETUSER ada resetkeys -> +OK");
    assert!(ask(&mut ada, COUNT).starts_with("-NOPERM"));
    expect(&server, "ACL SETUSER ada ~a:* -> +OK");
    assert_eq!(ask(&mut ada, "FT.DROPINDEX i DD"), "+OK");
    expect(&server, "DBSIZE -> :0");
}

#[test]
fn only_a_flush_of_database_0_drops_the_indexes() {
    let lines = format!(
        "{CREATE}
        HSET k t x -> :1
        SWAPDB 0 1 -> +OK
        {COUNT} -> *1 :0
        EVAL redis.call('SWAPDB',0,1)redis.call('SELECT',1)redis.call('FLUSHDB') 0 -> $-1
        {COUNT} -> *1 :1
        MCFLUSH -> +OK
        {COUNT} -> *1 :0
        FLUSHDB -> +OK
        {COUNT} -> -i: no such index
        {CREATE}
        FLUSHALL -> +OK
        {CREATE}
        EVAL redis.call('FLUSHDB')redis.call('SWAPDB',0,1) 0 -> $-1
        {CREATE}
        EVAL redis.call('SWAPDB',0,1)redis.call('FLUSHDB') 0 -> $-1
        FT._LIST -> *0"
    );
    expect(&Server::start(&[]), &lines);
}

#[test]
fn a_bulk_load_stops_near_the_limit_and_is_searchable_after_a_restart() {
    let mut server = Server::start(&["--memory-max=8mb"]);
    let client = &mut expect(&server, CREATE);
    let stored = load(client, 0..2000);
    assert_eq!(ask(client, COUNT), format!("*1 :{stored}"));
    let used = info(client, "used_memory_dataset");
    assert!((7 << 20..9 << 20).contains(&used), "{stored} keys take {used} bytes");
    server.kill();
    server.start_again();
    expect(&server, &format!("{COUNT} -> *1 :{stored}"));
}

#[test]
fn a_rebuild_refuses_no_write_that_eviction_makes_space_for() {
    let mut server = Server::start(&["--memory-max=1gb", "--evict=ttl"]);
    let client = &mut expect(&server, CREATE);
    assert_eq!(load(client, 0..350), 350);
    (0..170).for_each(|key| assert_eq!(ask(client, &format!("EXPIRE {key} 1000")), ":1"));
    assert_eq!(ask(client, COUNT), "*1 :350");
    let limit = info(client, "used_memory_dataset");
    let client = &mut restart(&mut server);
    assert_eq!(ask(client, &format!("CONFIG SET maxmemory {limit}")), "+OK");
    assert_eq!(load(client, 350..410), 60);
}

#[test]
fn dropping_an_oversized_index_or_deleting_its_keys_restores_service() {
    let server = Server::start(&["--memory-max=8mb"]);
    let client = &mut Resp::connect(server.address());
    assert_eq!(load(client, 0..1000), 1000);
    let delete = (50..1000).fold("DEL".to_owned(), |line, key| format!("{line} {key}"));
    for remedy in ["FT.DROPINDEX i -> +OK".to_owned(), format!("{delete} -> :950")] {
        expect(&server, &format!("{CREATE}\n{COUNT} -> -OOM\nAPPEND s x -> -OOM\n{remedy}"));
        until("a write fits", || ask(client, "APPEND s x").starts_with(':').then_some(()));
    }
    assert_eq!(ask(client, COUNT), "*1 :50");
}

#[test]
fn an_index_that_exceeds_the_resident_limit_is_reported_with_its_remedy() {
    let server = Server::start(&["--resident-max=16mb"]);
    let client = &mut Resp::connect(server.address());
    assert_eq!(load(client, 0..2000), 2000);
    expect(&server, CREATE);
    let refusal = ask(client, COUNT);
    assert!(refusal.starts_with("-OOM") && refusal.contains("node's --resident-max,"), "{refusal}");
    let refusal = ask(client, "APPEND s x");
    assert!(refusal.starts_with("-OOM") && refusal.contains("drop a search index"), "{refusal}");
    until("INFO shows the pause", || ask(client, "INFO search").find("paused=1"));
    until("STATUS shows the causes", || {
        server.text().ask("STATUS").find("conditions=indexes_large,floor_full,index_paused ")
    });
    expect(&server, "FT.DROPINDEX i -> +OK");
    until("a write fits", || ask(client, "APPEND s x").starts_with(':').then_some(()));
}

#[test]
fn eviction_counts_the_index_memory_of_its_victims() {
    let server = Server::start(&["--memory-max=1gb", "--evict=lru"]);
    let client = &mut expect(&server, CREATE);
    load(client, 0..500);
    assert_eq!(ask(client, COUNT), "*1 :500");
    let limit = info(client, "used_memory_dataset") / 10 * 9;
    assert_eq!(ask(client, &format!("CONFIG SET maxmemory {limit}")), "+OK");
    until("keys are evicted", || (info(client, "used_memory_dataset") <= limit).then_some(()));
    assert_eq!(ask(client, "SET after eviction"), "+OK");
    let left: usize = ask(client, COUNT)["*1 :".len()..].parse().unwrap();
    assert!((400..475).contains(&left), "{left} keys are left");
    until("STATUS shows the cause", || server.text().ask("STATUS").find("=indexes_large "));
}

#[test]
fn cold_documents_are_fetched_for_the_index_and_for_replies() {
    let server = Server::start(&["--spill-everything=true"]);
    let client = &mut expect(&server, "HSET k t cold,words -> :1");
    for key in 0..100 {
        let before = info(client, "cold_bytes");
        load(client, key..key + 1);
        until("it is cold", || (info(client, "cold_bytes") > before + 1000).then_some(()));
    }
    let phrase = r#"FT.SEARCH i "cold,words" -> *3 :1 $1 k *2 $1 t $10 cold,words"#;
    expect(&server, &format!("{CREATE}\n{phrase}\nDEL 0 -> :1\n{COUNT} -> *1 :100"));
    assert!(info(client, "cold_reads") >= 100);
    assert_eq!(info(client, "cold_blocking_reads"), 0);
}

#[test]
fn a_long_search_delays_no_other_request_and_ends_with_its_client_or_its_permission() {
    let server = Server::start(&[]);
    let client = &mut expect(&server, CREATE);
    load(client, 0..300);
    // Each of these terms is compared with all 90,000 words.
    let query = Vec::from_iter((0..100).map(|it| format!("%%%zzzzz{it}%%%"))).join("|");
    let (search, mut call) = (["FT.SEARCH", "i", &query], Vec::new());
    Call::encode(0, search.into_iter().map(str::as_bytes), &mut call);
    let mut binary = server.binary();
    let [_, ping] = [Request::Read(Read::Call(Call::written(&call))), Request::Ping]
        .map(|request| binary.send(RequestHead::default(), &request, deadline()).unwrap());
    assert_eq!(binary.receive(deadline()).unwrap().0, ping);

    let login = "ACL SETUSER ada on nopass ~* +@search -> +OK\nAUTH ada any -> +OK";
    let [mut leaving, mut revoked] = [login; 2].map(|it| expect(&server, it));
    leaving.send(&search);
    revoked.send(&search);
    assert_eq!(ask(client, COUNT), "*1 :300");
    drop((binary, leaving));
    until("two searches end", || (info(client, "connected_clients") == 2).then_some(()));
    assert_eq!(ask(client, "ACL SETUSER ada resetkeys"), "+OK");
    assert!(revoked.next().starts_with("-NOPERM"));
}

#[test]
fn dropping_an_index_deletes_only_its_documents() {
    for flags in [&[][..], &["--spill-everything=true"]] {
        let server = Server::start(flags);
        let mut client = expect(
            &server,
            "HSET d:older n 1 -> :1
            FT.CREATE all PREFIX 1 d: SCHEMA n NUMERIC -> +OK
            FT.CREATE later PREFIX 1 d: SKIPINITIALSCAN SCHEMA n NUMERIC -> +OK
            HSET d:invalid n text -> :1
            HSET other n 1 -> :1
            SET d:string 1 -> +OK",
        );
        let writes = Vec::from_iter((0..5000).map(|it| format!("HSET d:{it} n {it}")));
        client.pipeline(&Vec::from_iter(writes.iter().map(String::as_str)));
        // The next command of a pipeline sees the result.
        assert_eq!(client.pipeline(&["FT.DROPINDEX later DD", "DBSIZE"]), ["+OK ", ":4 "]);
        let replies =
            client.pipeline(&["MULTI", "FT.DROPINDEX all DD", "HSET d:older m 1", "EXEC"]);
        assert!(replies[2].contains("send this command after EXEC"), "{replies:?}");
        assert!(replies[3].starts_with("-EXECABORT"), "{replies:?}");
        let replies = client.pipeline(&[
            "MULTI",
            "SET last 1",
            "FT.DROPINDEX all DD",
            "FT.CREATE all PREFIX 1 d: SCHEMA n NUMERIC",
            "EXEC",
            "EXISTS d:older",
            "DBSIZE",
        ]);
        assert_eq!(replies[4..], ["*3 +OK +OK +OK ", ":0 ", ":4 "]);
    }
}

#[test]
fn the_memory_of_concurrent_searches_does_not_add_up() {
    const QUERY: &str = "FT.AGGREGATE i * LOAD 1 @text GROUPBY 1 @t REDUCE COUNT_DISTINCT 1 @text";
    let server = Server::start(&[]);
    let mut client = expect(&server, "FT.CREATE i SCHEMA t TAG -> +OK");
    for key in 0..2000 {
        assert_eq!(
            ask(&mut client, &format!("HSET {key} t a text {key}{}", "v".repeat(30_000))),
            ":2"
        );
    }
    let mut visitors = [(); 16].map(|()| Resp::connect(server.address()));
    visitors.iter_mut().for_each(|it| it.send(&Vec::from_iter(QUERY.split(' '))));
    for visitor in &mut visitors {
        assert!(visitor.next().starts_with("*2 :1 "));
    }
    assert_eq!(ask(&mut client, "CONFIG SET maxmemory 70mb"), "+OK");
    assert!(ask(&mut client, QUERY).starts_with("-OOM the results of the search do not fit"));
}

mod slow {
    use super::*;

    #[test]
    fn writes_after_restarts_do_not_make_a_full_store_outgrow_its_limit() {
        let mut server = Server::start(&["--memory-max=8mb"]);
        for name in ["i", "j", "k"] {
            expect(&server, &format!("FT.CREATE {name} SCHEMA t TEXT -> +OK"));
        }
        let client = &mut Resp::connect(server.address());
        let mut stored = (0..500).take_while(|key| load(client, *key..key + 1) == 1).count();
        for first in (500..2500).step_by(500) {
            let client = &mut restart(&mut server);
            stored += load(client, first..first + 500);
            assert_eq!(ask(client, COUNT), format!("*1 :{stored}"));
        }
    }

    #[test]
    fn writes_during_a_rebuild_leave_space_for_the_index() {
        // None of these policies finds a key to evict.
        for policy in ["--evict=none", "--evict=ttl", "--database-limits=1=4mb:lru"] {
            let mut server = Server::start(&["--memory-max=16mb", policy]);
            let client = &mut expect(&server, CREATE);
            assert_eq!(load(client, 0..350), 350);
            expect(&server, &format!("{COUNT} -> *1 :350"));
            let client = &mut restart(&mut server);
            let stored = 350 + load(client, 350..2000);
            assert_eq!(ask(client, COUNT), format!("*1 :{stored}"), "{policy}");
        }
    }

    #[test]
    fn a_grouping_fits_into_a_full_store() {
        let server = Server::start(&["--fsync=never"]);
        let mut client =
            expect(&server, "FT.CREATE i SCHEMA t TAG SORTABLE n NUMERIC SORTABLE -> +OK");
        let add = "for i = ARGV[1], ARGV[1] + 999 do redis.call('HSET', i, 't', i % 2, 'n', i) end";
        for first in (0..150_000).step_by(1000) {
            client.send(&["EVAL", add, "0", &first.to_string()]);
            assert!(!client.next().starts_with('-'));
        }
        assert!(ask(&mut client, "FT.SEARCH i * LIMIT 0 0 TIMEOUT 0").contains(":150000"));
        assert_eq!(ask(&mut client, "CONFIG SET maxmemory 1mb"), "+OK");
        let query = "FT.AGGREGATE i * GROUPBY 1 @t REDUCE MAX 1 @n AS m SORTBY 1 @m TIMEOUT 0";
        let reply = ask(&mut client, query);
        assert!(reply.contains("149998") && reply.contains("149999"), "{reply}");
    }
}
