//! `import --scan` of a key that exceeds the free memory of its source.

use super::*;

#[test]
fn a_large_key_is_read_if_nothing_can_be_evicted_or_the_flag_allows_it() {
    let (source, server) = (Source::start("redis-server", &[]), Server::start(&[]));
    let (client, url) = (&mut source.client(), format!("redis://{}", source.redis.address()));
    let scan = ["import", "--scan", "--from", &url, "--ignore-memory-max"];
    let import = |arguments| Ran::of(spawn(server.address(), arguments));
    run(client, "SETRANGE large 500000 x; CONFIG SET maxmemory 1");
    assert_eq!(import(&scan[..4]).line(), "imported 1 key");
    run(client, "CONFIG SET maxmemory-policy volatile-lru");
    import(&scan[..4]).fails(&["key \"large\" takes", scan[4]]);
    assert_eq!(import(&scan).line(), "imported 1 key");
}
