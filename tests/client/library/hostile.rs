//! Broken or malicious servers: calls fail in time with an accurate error, and the client finds a
//! healthy server if there is one.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kvorum::client::{CallOptions, Cause, Client, Error, ErrorKind, LogIndex};
use kvorum_protocol::binary::{CONNECTION_ID, PREFACE, decode_request, encode_response};
use kvorum_protocol::{ErrorCode, Limits, Request, Response};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::options;
use crate::support::mock::{MARK, greet, mark_of};
use crate::support::server::Server;

/// The timeout of a call when the only server is hostile.
const TIMEOUT: Duration = Duration::from_millis(150);

/// The allowance for a busy machine.
const SLACK: Duration = Duration::from_secs(10);

/// A request handler, which returns false to close the connection.
type Answer = dyn Fn(&mut TcpStream, u32, bool) -> bool + Send + Sync;

/// Starts a mock server with a cluster mark and a request handler.
fn speaking(
    mark: &str,
    answer: impl Fn(&mut TcpStream, u32, bool) -> bool + Send + Sync + 'static,
) -> String {
    let mark = mark.to_owned();
    let answer: Arc<Answer> = Arc::new(answer);
    serving(move |mut stream| {
        if greet(&mut stream, &mark).is_err() {
            return;
        }
        let mut input = Vec::new();
        let mut chunk = [0; 4096];
        while let Ok(count @ 1..) = stream.read(&mut chunk) {
            input.extend_from_slice(&chunk[..count]);
            while let Ok(Some((frame, length))) = decode_request(&input, &Limits::default()) {
                let is_write = matches!(frame.request, Ok(Request::Write(_)));
                let id = frame.head.id;
                input.drain(..length);
                if !answer(&mut stream, id, is_write) {
                    return;
                }
            }
        }
    })
}

/// Starts a mock server with a connection handler.
fn serving(script: impl Fn(TcpStream) + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let script = Arc::new(script);
    // Ends with the process.
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let script = Arc::clone(&script);
            std::thread::spawn(move || script(stream));
        }
    });
    address
}

fn respond(stream: &mut TcpStream, id: u32, response: &Response<'_>) -> bool {
    let mut bytes = Vec::new();
    encode_response(&mut bytes, id, response);
    stream.write_all(&bytes).is_ok()
}

fn refuse(stream: &mut TcpStream, id: u32, code: ErrorCode) -> bool {
    respond(stream, id, &Response::Error { code, message: "because" })
}

fn failing_calls(server: &str) -> [Error; 2] {
    let client = Client::new([server], options()).unwrap();
    let calls = client.with(CallOptions { timeout: Some(TIMEOUT), ..CallOptions::default() });
    let began = Instant::now();
    let errors = [calls.get("k").unwrap_err(), calls.set("k", "v").unwrap_err()];
    assert!(began.elapsed() < 2 * TIMEOUT + SLACK, "{errors:?}");
    errors
}

/// Asserts that a broken server causes a clean error alone, and is skipped among healthy ones.
#[track_caller]
fn useless(what: &str, good: &Server, server: &str) {
    for error in failing_calls(server) {
        // The session cannot be opened: no write was ever sent.
        assert_eq!(error.kind(), ErrorKind::NotApplied, "{what}: {error}");
    }
    let servers = [server, good.address()];
    for client in [Client::new(servers, options()), Client::connect(servers, options())] {
        let client = client.unwrap_or_else(|error| panic!("{what}: {error}"));
        let version = client.set("k", "v").unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(client.get("k").unwrap().unwrap().version, version, "{what}");
    }
}

/// The servers redirect to a node that is not the leader.
#[test]
fn false_redirects_are_not_followed_forever() {
    let good = &Server::start(&[]);
    let mark = &mark_of(good);
    let nowhere = "127.0.0.1:1";
    useless(
        "its leader is not there",
        good,
        &speaking(mark, move |stream, id, _| {
            respond(stream, id, &Response::NotLeader { leader: nowhere })
        }),
    );
    useless(
        "its leader has no address",
        good,
        &speaking(mark, |stream, id, _| {
            respond(stream, id, &Response::NotLeader { leader: "nonsense" })
        }),
    );
    let counter = std::sync::atomic::AtomicU64::new(0);
    useless(
        "another leader each time",
        good,
        &speaking(mark, move |stream, id, _| {
            let n = counter.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            respond(stream, id, &Response::NotLeader { leader: &format!("127.0.0.{}:1", n % 250) })
        }),
    );
}

/// Each session expires before its first use.
#[test]
fn sessions_that_always_expire_fail_within_the_timeout() {
    let server = speaking(MARK, |stream, id, is_write| {
        static OPENED: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);
        // Opens and writes alternate.
        if is_write && !OPENED.fetch_xor(true, std::sync::atomic::Ordering::Relaxed) {
            return respond(stream, id, &Response::Written { version: LogIndex(7) });
        }
        refuse(stream, id, ErrorCode::SessionExpired)
    });
    let error = Client::new([&server], options()).unwrap().set("k", "v").unwrap_err();
    assert_eq!((error.kind(), error.cause()), (ErrorKind::NotApplied, &Cause::SessionExpired));
    failing_calls(&server);
}

#[test]
fn a_mismatched_reply_is_an_error_with_an_unknown_outcome() {
    let server = speaking(MARK, |stream, id, is_write| match is_write {
        true => respond(stream, id, &Response::Written { version: LogIndex(7) }),
        false => respond(stream, id, &Response::Number(3)),
    });
    let client = Client::new([&server], options()).unwrap();
    assert_eq!(client.get("k").unwrap_err().kind(), ErrorKind::NotApplied);
    assert_eq!(client.get_many(&["k"]).unwrap_err().kind(), ErrorKind::NotApplied);
    assert_eq!(client.set("k", "v").unwrap(), LogIndex(7));
    assert_eq!(client.delete("k").unwrap_err().kind(), ErrorKind::OutcomeUnknown);
    assert!(client.status(&server).is_err() && client.members().is_err());
}

mod slow {
    use super::*;

    #[test]
    fn broken_servers_are_skipped() {
        let good = &Server::start(&[]);
        let mark = &mark_of(good);
        useless("it closes at once", good, &serving(drop));
        useless(
            "it says nothing",
            good,
            &serving(|mut stream| drop(stream.read_to_end(&mut Vec::new()))),
        );
        useless("it does not answer", good, &speaking(mark, |_, _, _| true));
        useless("it closes at a request", good, &speaking(mark, |_, _, _| false));
        useless(
            "it speaks of the web",
            good,
            &serving(|mut stream| {
                let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
            }),
        );
        useless(
            "it answers others",
            good,
            &speaking(mark, |stream, id, _| {
                respond(stream, id.wrapping_add(77), &Response::NotFound)
            }),
        );
        useless(
            "it says half of it",
            good,
            &speaking(mark, |stream, id, _| {
                let mut bytes = Vec::new();
                encode_response(&mut bytes, id, &Response::NotFound);
                let _ = stream.write_all(&bytes[..bytes.len() / 2]);
                false
            }),
        );
        useless(
            "it takes its leave",
            good,
            &speaking(mark, |stream, _, _| refuse(stream, CONNECTION_ID, ErrorCode::BadRequest)),
        );
        useless(
            "it knows no leader",
            good,
            &speaking(mark, |stream, id, _| refuse(stream, id, ErrorCode::NoLeader)),
        );
        useless(
            "it is busy",
            good,
            &speaking(mark, |stream, id, _| refuse(stream, id, ErrorCode::Busy)),
        );
    }

    /// Random bytes, with or without a valid preface, mixed with complete replies.
    #[test]
    fn random_bytes_fail_within_the_timeout() {
        for seed in 0..30 {
            let mut chance = SmallRng::seed_from_u64(seed);
            let has_preface = chance.random_ratio(3, 4);
            let noise: Vec<u8> = (0..chance.random_range(1..4096))
                .map(|at| {
                    // Short lengths now and then, so that some of it looks like frames.
                    if at % 4 != 0 && chance.random_ratio(1, 3) { 0 } else { chance.random() }
                })
                .collect();
            let server = serving(move |mut stream| {
                let mut preface = [0; PREFACE.len()];
                let _ = stream.read_exact(&mut preface);
                if has_preface {
                    let _ = stream.write_all(&PREFACE);
                }
                let _ = stream.write_all(&noise);
                let _ = stream.read_to_end(&mut Vec::new());
            });
            for error in failing_calls(&server) {
                assert_eq!(error.kind(), ErrorKind::NotApplied, "seed {seed}: {error}");
            }
        }
    }
}

#[test]
fn a_read_that_blocks_the_server_for_seconds_succeeds_at_the_second_attempt() {
    let attempts = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&attempts);
    let server = serving(move |mut stream| {
        greet(&mut stream, MARK).unwrap();
        let (mut input, mut chunk) = (Vec::new(), [0; 4096]);
        while let Ok(bytes @ 1..) = stream.read(&mut chunk) {
            input.extend_from_slice(&chunk[..bytes]);
            while let Ok(Some((frame, length))) = decode_request(&input, &Limits::default()) {
                if let Ok(Request::Read(_)) = frame.request {
                    count.fetch_add(1, Ordering::Relaxed);
                    // The command takes this long, unless the client closes the connection.
                    stream.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
                    if stream.read_to_end(&mut Vec::new()).is_ok() {
                        return;
                    }
                    respond(&mut stream, frame.head.id, &Response::NotFound);
                }
                input.drain(..length);
            }
        }
    });
    let client = Client::new([server], options()).unwrap();
    assert_eq!(client.get("key").unwrap(), None);
    assert!(attempts.load(Ordering::Relaxed) <= 2);
}
