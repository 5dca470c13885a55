//! The files that Valkey 9.2 saves with `rdbcompression lz4` or `zstd`.

use super::data::{noise, rdb, string_key};
use super::*;

/// Returns a file with one key, compressed by a program. Valkey leaves its own checksum zero.
fn compressed(codec: u8, command: &str, value: &str) -> Vec<u8> {
    let (plain, file) =
        (rdb(81, &[&string_key("k", value)]), tempfile::NamedTempFile::new().unwrap());
    fs::write(&file, [&plain[..plain.len() - 8], &[0; 8]].concat()).unwrap();
    let mut words = command.split(' ');
    let frame = Command::new(words.next().unwrap()).args(words).arg("-c").arg(file.path()).run();
    [&b"VCS\x01"[..], &[codec, 0, 1], &frame.stdout].concat()
}

#[test]
fn a_compressed_file_of_valkey_is_imported() {
    let server = Server::start(&[]);
    let long = noise(1, 50_000).repeat(6);
    for (codec, command) in [(1, "lz4 -B4 -BD -BX"), (1, "lz4 --no-frame-crc"), (2, "zstd")] {
        for value in ["v", &long] {
            let file = compressed(codec, command, value);
            for (import, bytes) in
                [(import_file as fn(_, _, &[u8]) -> _, gzip(&file)), (import_pipe, file)]
            {
                assert_eq!(import(&server, &[], &bytes).line(), "imported 1 key", "{command}");
                assert!(ask::<String>(&mut connect(server.address()), "GETDEL k") == value);
            }
        }
    }
}

#[test]
fn damage_to_a_compressed_file_is_detected() {
    let server = Server::start(&[]);
    for (codec, command) in [(1, "lz4"), (2, "zstd")] {
        let file = compressed(codec, command, "value");
        let mut changed = file.clone();
        changed[file.windows(5).position(|it| it == b"value").unwrap()] = b'V';
        import_file(&server, &[], &changed).fails(&["damaged"]);
        import_file(&server, &[], &file[..file.len() - 2]).fails(&["truncated"]);
    }
    import_file(&server, &[], &compressed(3, "lz4", "v")).fails(&["rdbcompression yes"]);
    assert_eq!(server.status_number("keys"), 0);
}
