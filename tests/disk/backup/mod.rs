//! Black-box tests of online backup, restore, export and import, including their errors.

mod etcd;

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::thread;

use kvorum::client::{Client, Options};

use crate::support::cluster::{Cluster, Place};
use crate::support::disk::{self, SmallDisk};
use crate::support::process::{Process, Run as _};
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};

fn run(arguments: &[&str]) -> Output {
    kvorum().args(arguments).run()
}

#[track_caller]
fn works(arguments: &[&str]) -> String {
    let output = run(arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {stderr}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[track_caller]
fn refuses(arguments: &[&str], code: i32, expected: &str) {
    let output = run(arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {stderr}");
    let last = stderr.lines().last().unwrap_or_default();
    assert!(last.starts_with("kvorum: ") && last.contains(expected), "{arguments:?}: {stderr}");
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// A directory with a file of key-value pairs, some of which are binary.
struct Lines {
    directory: tempfile::TempDir,
    sorted: Vec<String>,
}

impl Lines {
    fn new(count: usize) -> Lines {
        let directory = tempfile::tempdir().unwrap();
        let mut lines: Vec<String> =
            (0..count).map(|n| format!(r#"{{"key":"key {n}","value":"{n}\n\"v\" ä"}}"#)).collect();
        lines.push(r#"{"key_base64":"/wAK","value_base64":"/v8="}"#.to_owned());
        lines.push(r#"{"key":"empty","value":""}"#.to_owned());
        fs::write(directory.path().join("pairs.json"), lines.join("\n")).unwrap();
        lines.sort();
        Lines { directory, sorted: lines }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Asserts that the store has exactly these pairs.
    #[track_caller]
    fn are_at(&self, server: &str) {
        let exported = works(&["export", "--keys-only", "--servers", server, "-"]);
        let mut found: Vec<&str> = exported.lines().collect();
        found.sort_unstable();
        assert!(found == self.sorted, "{} pairs, {} expected", found.len(), self.sorted.len());
    }
}

#[test]
fn data_survives_import_backup_and_restore() {
    let lines = Lines::new(3000);
    let mut server = Server::start(&[]);
    let address = server.address().to_owned();
    let (pairs, backup) = (lines.path("pairs.json"), lines.path("backup"));
    let imported = works(&["import", "--servers", &address, text(&pairs)]);
    assert_eq!(imported, format!("imported {} pairs\n", lines.sorted.len()));
    lines.are_at(&address);
    let printed = works(&["backup", "--servers", &address, text(&backup)]);
    assert!(printed.contains(&format!(" keys={} ", lines.sorted.len())), "{printed}");
    assert_eq!(works(&["snapshot", "verify", text(&backup)]), printed);
    let printed = works(&["snapshot", "--servers", &address]);
    assert!(printed.starts_with(&format!("{address} index=")), "{printed}");

    let exported = lines.path("exported.json");
    works(&["export", "--keys-only", "--from", text(&backup), text(&exported)]);
    refuses(&["export", "--from", text(&backup), text(&exported)], 1, "the file already exists");
    assert_eq!(fs::read_to_string(&exported).unwrap().lines().count(), lines.sorted.len());
    server.terminate();

    let data = lines.path("data");
    let printed = works(&["restore", text(&backup), "--data", text(&data)]);
    assert!(printed.contains("kvorum serve --id 1 --data "), "{printed}");
    let mut restored = Server::start_in(&data, &[]);
    lines.are_at(restored.address());
    assert_eq!(restored.text().ask("SET more v"), "OK");
    restored.kill();
    restored.start_again();
    assert_eq!(restored.text().ask("GET more"), "VALUE v");
    assert_eq!(restored.status_number("keys"), lines.sorted.len() as u64 + 1);
}

/// The same key in two databases is two keys.
#[test]
fn export_and_import_preserve_the_database_of_each_key() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("pairs.json");
    let (one, other) = (Server::start(&[]), Server::start(&[]));
    let mut redis = Resp::connect(one.address());
    for command in ["SET k zero", "SELECT 3", "SET k three", "SELECT 15", "SET last 15"] {
        assert_eq!(redis.ask(&command.split(' ').collect::<Vec<_>>()), ["+OK "]);
    }
    works(&["export", "--keys-only", "--servers", one.address(), text(&file)]);
    let exported = fs::read_to_string(&file).unwrap();
    let mut lines: Vec<&str> = exported.lines().collect();
    lines.sort_unstable();
    let expected = [
        r#"{"key":"k","value":"three","database":3}"#,
        r#"{"key":"k","value":"zero"}"#,
        r#"{"key":"last","value":"15","database":15}"#,
    ];
    assert_eq!(lines, expected);
    let imported = works(&["import", "--servers", other.address(), text(&file)]);
    assert_eq!(imported, "imported 3 pairs\n");
    let mut redis = Resp::connect(other.address());
    assert_eq!(redis.ask(&["GET", "k"]), ["$4 zero "]);
    assert_eq!(redis.ask(&["SELECT", "3"]), ["+OK "]);
    assert_eq!(redis.ask(&["GET", "k"]), ["$5 three "]);
}

/// Loaded scripts are replicated state, but are not keys.
#[test]
fn scripts_are_backed_up_and_not_exported() {
    let directory = tempfile::tempdir().unwrap();
    let (backup, data) = (directory.path().join("backup"), directory.path().join("data"));
    let connect = |server: &Server| Client::connect([server.address()], Options::default());
    let mut server = Server::start(&[]);
    let client = connect(&server).unwrap();
    client.set("k", "v").unwrap();
    let name = client.command(&["SCRIPT", "LOAD", "return redis.call('GET', KEYS[1])"]).unwrap();
    let name = String::from_utf8(name.as_bytes().expect("a name").to_vec()).unwrap();
    let summary = works(&["backup", "--servers", server.address(), text(&backup)]);
    assert!(summary.contains(" keys=1 "), "{summary}");
    assert_eq!(works(&["export", "--keys-only", "--from", text(&backup), "-"]).lines().count(), 1);
    server.terminate();
    let old = text(server.data());
    let restored = works(&["restore", old, "--data", text(&directory.path().join("again"))]);
    assert!(restored.contains(" keys=1\n"), "{restored}");
    works(&["restore", text(&backup), "--data", text(&data)]);
    let mut restored = Server::start_in(&data, &[]);
    for _ in 0..2 {
        let answer = connect(&restored).unwrap().command(&["EVALSHA", &name, "1", "k"]).unwrap();
        assert_eq!(answer.as_bytes(), Some(&b"v"[..]));
        assert_eq!(restored.status_number("keys"), 1);
        restored.kill();
        restored.start_again();
    }
}

/// A node of the old cluster cannot join the restored one.
#[test]
fn a_cluster_is_restored_as_another_cluster() {
    let lines = Lines::new(200);
    let mut old = Cluster::start(3);
    let servers = old.servers();
    works(&["import", "--servers", &servers, text(&lines.path("pairs.json"))]);
    let backup = lines.path("backup");
    let follower = old.followers()[0];
    works(&["backup", "--servers", old.address(follower), text(&backup)]);
    let places: Vec<Place> = (1..=3)
        .map(|id| Place {
            client: old.address(id).to_owned(),
            peer: old.peer_address(id).to_owned(),
            arguments: Vec::new(),
            under: Vec::new(),
        })
        .collect();
    let listed: Vec<String> = (1..)
        .zip(&places)
        .flat_map(|(id, place)| {
            ["--member".to_owned(), format!("{id}={}/{}", place.client, place.peer)]
        })
        .collect();
    let listed: Vec<&str> = listed.iter().map(String::as_str).collect();
    (1..=3).for_each(|id| old.kill(id));

    // The ids and addresses are equal, so only the cluster identity differs.
    let mut new = Cluster::prepare_at(places, 3, &[]);
    for id in [1, 2] {
        let (number, data) = (id.to_string(), lines.path(&format!("data{id}")));
        let own = ["restore", text(&backup), "--data", text(&data), "--id", &number];
        works(&[&own[..], &listed].concat());
        new.keep_data_in(id, data);
        new.start_node(id);
    }
    let leader = new.leader();
    lines.are_at(new.address(leader));
    assert_eq!(new.text(leader).ask("SET later v"), "OK");
    new.keep_data_in(3, old.data(3));
    new.start_node(3);
    assert!(new.text(3).ask("SET k v").starts_with("ERROR NO_LEADER"), "an old node was let in");
}

fn flipped(bytes: &[u8], at: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[at] ^= 1;
    bytes
}

/// Changes the format version in the first chunk, and recomputes the checksums.
fn of_version(bytes: &[u8], version: u8) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let body_bytes = u32::from_le_bytes(*bytes[16..].first_chunk().unwrap()) as usize;
    bytes[32] = version;
    let body_crc = crc32fast::hash(&bytes[32..32 + body_bytes]);
    bytes[12..16].copy_from_slice(&body_crc.to_le_bytes());
    let crc = crc32fast::hash(&bytes[8..32]);
    bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    bytes
}

#[test]
fn a_backup_is_complete_or_absent() {
    let lines = Lines::new(10);
    let server = Server::start(&[]);
    let address = server.address();
    let backup = lines.path("backup");
    fs::write(&backup, "mine").unwrap();
    refuses(&["backup", "--servers", address, text(&backup)], 1, "the file already exists");
    assert_eq!(fs::read(&backup).unwrap(), b"mine");
    let backup = lines.path("no/such/directory");
    refuses(&["backup", "--servers", address, text(&backup)], 1, "check the path");
    let backup = lines.path("other");
    let unreachable = Place::free().client;
    refuses(
        &["backup", "--servers", &unreachable, text(&backup)],
        1,
        "cannot read the data from any server",
    );
    assert!(!backup.exists());
    // The first server that answers is enough.
    works(&["backup", "--servers", &format!("{unreachable},{address}"), text(&backup)]);
}

/// A server that the backups reach through a proxy, which calls `before_read` whenever one is about
/// to read its snapshot.
fn behind_proxy(server: &Server, before_read: impl FnMut() + Send + 'static) -> String {
    const SNAPSHOT_READ: u8 = 0x17;
    const OPCODE_AT: usize = 12;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, server) = (listener.local_addr().unwrap(), server.address().to_owned());
    let before_read = Mutex::new(before_read);
    let relay = move |mut client: TcpStream| {
        let mut to_server = TcpStream::connect(&server).unwrap();
        let (mut from_server, mut to_client) =
            (to_server.try_clone().unwrap(), client.try_clone().unwrap());
        let back = thread::spawn(move || io::copy(&mut from_server, &mut to_client));
        let (mut bytes, mut is_first) = (vec![0; 1 << 16], true);
        // The client waits for each reply, so each read returns one request.
        while let Ok(count @ 1..) = client.read(&mut bytes) {
            if is_first && count > OPCODE_AT && bytes[OPCODE_AT] == SNAPSHOT_READ {
                before_read.lock().unwrap()();
                is_first = false;
            }
            to_server.write_all(&bytes[..count]).unwrap();
        }
        let _ = to_server.shutdown(Shutdown::Both);
        let _ = back.join();
    };
    // A backup asks for the members on a second connection.
    thread::spawn(move || {
        thread::scope(|scope| {
            listener.incoming().for_each(|client| _ = scope.spawn(|| relay(client.unwrap())));
        });
    });
    address.to_string()
}

#[test]
fn a_backup_whose_snapshot_is_replaced_begins_again() {
    let lines = Lines::new(10);
    let server = Server::start(&[]);
    let mut client = server.text();
    assert_eq!(client.ask("SET k v"), "OK");
    // Only the two newest snapshots are kept, and the oldest is deleted before the next is written.
    let mut replace = move || {
        for n in 0..3 {
            assert_eq!(client.ask(&format!("SET k {n}")), "OK");
            assert!(client.ask("SNAPSHOT").starts_with("SNAPSHOT index="));
        }
    };
    let begins_again = "a newer snapshot replaced this one; restarting";
    let times = Arc::new(AtomicUsize::new(1));
    let left = Arc::clone(&times);
    let address = behind_proxy(&server, move || {
        if left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok() {
            replace();
        }
    });
    let backup = lines.path("backup");
    let output = run(&["backup", "--servers", &address, text(&backup)]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stderr).matches(begins_again).count(), 1);
    works(&["snapshot", "verify", text(&backup)]);

    times.store(usize::MAX, Relaxed);
    // The one that was read is kept open for the next reader.
    assert_eq!(server.text().ask("SET k newer"), "OK");
    let other = lines.path("other");
    let output = run(&["backup", "--servers", &address, text(&other)]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(stderr.matches(begins_again).count(), 4, "{stderr}");
    assert!(stderr.lines().last().unwrap().contains("replaced the one being downloaded 5 times"));
    assert!(!other.exists() && !lines.path("other.partial").exists());
}

/// Only a running backup blocks another one.
#[test]
fn the_partial_file_of_a_killed_backup_is_replaced() {
    let lines = Lines::new(10);
    let server = Server::start(&[]);
    assert_eq!(server.text().ask("SET k v"), "OK");
    let (arrived, arrives) = channel();
    let (release, released) = channel::<()>();
    let slow = behind_proxy(&server, move || {
        arrived.send(()).unwrap();
        let _ = released.recv();
    });
    let backup = lines.path("backup");
    let mut first = Process::start(kvorum().args([
        "backup",
        "--servers",
        &slow,
        text(&backup),
        "--timeout-ms",
        "60000",
    ]));
    arrives.recv().unwrap();
    let again = ["backup", "--servers", server.address(), text(&backup)];
    refuses(&again, 1, "backup.partial: another process is writing this file");
    first.kill();
    drop(release);
    assert!(lines.path("backup.partial").exists());
    works(&again);
    assert!(!lines.path("backup.partial").exists());
}

/// A reader neither blocks the server nor loses its snapshot to a newer one.
#[test]
fn a_snapshot_stays_readable_while_newer_ones_come() {
    let lines = Lines::new(10);
    let server = Server::start(&[]);
    let mut client = server.text();
    let value = "v".repeat(1 << 20);
    for n in 0..20 {
        assert_eq!(client.ask(&format!("SET k{n} {value}")), "OK");
    }
    let backup = lines.path("backup");
    let mut child =
        Process::start(kvorum().args(["backup", "--servers", server.address(), text(&backup)]));
    while child.is_running() {
        assert_eq!(client.ask(&format!("SET k0 {value}")), "OK");
        assert!(client.ask("SNAPSHOT").starts_with("SNAPSHOT index="));
    }
    assert!(child.wait().success());
    works(&["snapshot", "verify", text(&backup)]);
}

mod slow {
    use super::*;

    #[test]
    fn an_invalid_file_is_not_restored() {
        let lines = Lines::new(100);
        let server = Server::start(&[]);
        let address = server.address();
        works(&["import", "--servers", address, text(&lines.path("pairs.json"))]);
        let backup = lines.path("backup");
        works(&["backup", "--servers", address, text(&backup)]);
        let (wrong, data) = (lines.path("wrong"), lines.path("data"));
        let bytes = fs::read(&backup).unwrap();
        let restore = ["restore", text(&wrong), "--data", text(&data)];
        refuses(&restore, 1, "check the path");
        for (contents, expected) in [
            (b"no snapshot at all".to_vec(), "is not a kvorum snapshot"),
            (bytes[..bytes.len() - 4096].to_vec(), "is corrupt at offset"),
            (bytes[..100].to_vec(), "is not a kvorum snapshot"),
            (flipped(&bytes, bytes.len() / 2), "is corrupt at offset"),
            (flipped(&bytes, 40), "is corrupt at offset 0"),
            (of_version(&bytes, 9), "has format version 9"),
            ([&bytes[..], b"more"].concat(), "is corrupt at offset"),
        ] {
            fs::write(&wrong, contents).unwrap();
            refuses(&restore, 1, expected);
            assert!(!data.exists(), "something of it was left: {expected}");
            refuses(&["snapshot", "verify", text(&wrong)], 1, expected);
            refuses(&["export", "--from", text(&wrong), "-"], 1, expected);
        }

        let restore = ["restore", text(&backup), "--data", text(&data)];
        let other = [&restore[..], &["--member", "2=a:1/a:2"]].concat();
        refuses(&other, 2, "no member or learner has this node's id 1");
        refuses(&[&restore[..], &["--member", "nonsense"]].concat(), 2, "--member");
        fs::create_dir(&data).unwrap();
        fs::write(data.join("mine"), "").unwrap();
        refuses(&restore, 1, "is not empty");
        assert_eq!(fs::read_dir(&data).unwrap().count(), 1);
        fs::remove_file(data.join("mine")).unwrap();
        works(&restore);
        refuses(&restore, 1, "is not empty");
    }

    #[test]
    fn a_full_disk_leaves_no_partial_backup() {
        if !disk::is_allowed() {
            return;
        }
        let lines = Lines::new(10);
        let server = Server::start(&[]);
        let mut client = server.text();
        let value = "v".repeat(1 << 20);
        for n in 0..48 {
            assert_eq!(client.ask(&format!("SET k{n} {value}")), "OK");
        }
        let backup = lines.path("backup");
        works(&["backup", "--servers", server.address(), text(&backup)]);
        let disk = SmallDisk::new(40);
        let full = disk.path().join("backup");
        refuses(&["backup", "--servers", server.address(), text(&full)], 1, "free disk space");
        let full = disk.path().join("lines");
        refuses(&["export", "--from", text(&backup), text(&full)], 1, "free disk space");
        let full = disk.path().join("new/data");
        refuses(&["restore", text(&backup), "--data", text(&full)], 1, "free disk space");
        let left = fs::read_dir(disk.path()).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(left.filter(|name| name != "lost+found").count(), 0);
    }

    #[test]
    fn an_import_names_the_line_that_is_wrong() {
        let lines = Lines::new(10);
        let mut server = Server::start(&["--value-bytes-max", "1000"]);
        let address = server.address().to_owned();
        let file = lines.path("wrong.json");
        let import = ["import", "--servers", &address, text(&file)];
        refuses(&import, 1, "check the path");
        let good = r#"{"key":"a","value":"1"}"#;
        for (line, expected) in [
            ("nonsense", "wrong.json:2: expected an object such as"),
            (r#"{"key":"b"}"#, "wrong.json:2: expected an object such as"),
            (r#"{"key":"b","key":"c","value":"2"}"#, "duplicate key at column"),
            (r#"{"key_base64":"?","value":"2"}"#, "key_base64 is not valid base64"),
        ] {
            fs::write(&file, format!("{good}\n{line}\n{good}\n")).unwrap();
            refuses(&import, 1, expected);
            refuses(&import, 1, "; 1 pairs are stored");
        }
        let long = format!(r#"{{"key":"long","value":"{}"}}"#, "v".repeat(2000));
        fs::write(&file, format!("{good}\n\n{long}\n")).unwrap();
        refuses(&import, 1, "wrong.json:3: TOO_LARGE");
        // This exceeds the request limit, so the server closes the connection.
        let longer = long.replace(&"v".repeat(2000), &"v".repeat(9 << 20));
        fs::write(&file, format!("{good}\n{good}\n{longer}\n{good}\n")).unwrap();
        refuses(&import, 1, &format!("wrong.json:3: {address}: TOO_LARGE"));
        refuses(
            &import,
            1,
            "1048588 (--value-bytes-max); 2 pairs are stored; it is safe to import again",
        );
        fs::write(&file, "").unwrap();
        let Output { status, stdout, stderr } = run(&import);
        assert!(status.success() && stdout == b"imported 0 pairs\n");
        assert_eq!(stderr, b"kvorum: the input contains no pairs\n");
        refuses(&["import", "--servers", &address, text(lines.directory.path())], 1, "directory");
        // From a pipe, without a line end at the end.
        let output = kvorum()
            .args(["import", "--servers", &address, "-"])
            .run_with_input(r#"{"key":"piped","value":"v"}"#);
        assert_eq!(output.stdout, b"imported 1 pairs\n");
        assert_eq!(server.text().ask("GET piped"), "VALUE v");
        server.terminate();
        fs::write(&file, good).unwrap();
        refuses(&[&import[..], &["--timeout-ms", "200"]].concat(), 1, "nothing was applied");
    }

    /// Arrays, multi-line pairs, byte order marks and UTF-16 are accepted. Other input is reported.
    #[test]
    fn an_import_accepts_common_json_layouts_and_encodings() {
        let lines = Lines::new(0);
        let server = Server::start(&[]);
        let file = lines.path("people.json");
        let import = ["import", "--servers", server.address(), text(&file)];
        let utf16 =
            |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        let mut forms = Vec::new();
        for (number, form) in [
            "{\"key\":\"k\",\"value\":\"\u{e4}N\"}\n\r\n{\"key\":\"l\",\"value\":\"N\"}\r\n",
            "\n [{\"key\":\"k\",\"value\":\"\u{e4}N\"}, {\"key\":\"l\",\"value\":\"N\"}]",
            "{\n  \"key\": \"k\",\n  \
             \"value\": \"\u{e4}N\"\n}\n{\n\"key\":\"l\",\"value\":\"N\"}\n",
        ]
        .into_iter()
        .enumerate()
        {
            let value = |encoding: u8| format!("{number}{encoding}");
            let form = |encoding: u8| form.replace('N', &value(encoding));
            forms.push((value(0), form(0).into_bytes()));
            forms.push((value(1), format!("\u{feff}{}", form(1)).into_bytes()));
            forms.push((value(2), utf16(&format!("\u{feff}{}", form(2)))));
        }
        for (value, form) in forms {
            fs::write(&file, form).unwrap();
            assert_eq!(works(&import), "imported 2 pairs\n", "{value}");
            assert_eq!(server.text().ask("GET k"), format!("VALUE \u{e4}{value}"));
            assert_eq!(server.text().ask("GET l"), format!("VALUE {value}"));
        }
        let good = "{\"key\":\"k\",\"value\":\"v\"}";
        for (form, expected) in [
            (b"key,value\nk,v\n".to_vec(), "people.json:1: the input seems to be CSV"),
            (b"\x1f\x8b\x08\0".to_vec(), "unexpected end of file; copy or save it again"),
            (b"{\"greeting\":\"hello\"}\n".to_vec(), "jq 'to_entries'"),
            (b"{\"key\":\"k\",\"value\":\"\xe4\"}\n".to_vec(), "not UTF-8"),
            (
                b"[\n{\"key\":\"k\",\"value\":\"\xe4\"}]\n".to_vec(),
                "people.json:2: expected an object such as",
            ),
            (
                format!("[{good},\n{good},\n{{}}]").into(),
                "people.json:3: expected an object such as",
            ),
            (format!("[{good},\n{good},\n{{}}]").into(), "; 2 pairs are stored"),
            (format!("[{good}").into(), "EOF"),
            ([utf16(&format!("\u{feff}{good}\n")), vec![0]].concat(), "; 1 pairs"),
            (utf16(good), "people.json:1: "),
        ] {
            fs::write(&file, form).unwrap();
            refuses(&import, 1, expected);
        }
    }
}
