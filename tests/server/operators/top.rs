//! `kvorum top`, as text and on a terminal.

use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::server::{Server, kvorum};
use crate::support::terminal::Terminal;

#[test]
fn a_single_frame_shows_members_and_commands() {
    let server = Server::start(&[]);
    let output = kvorum().args(["top", "--once", "--servers", server.address()]).run();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines[0].starts_with("ID  SERVER "), "{text}");
    assert!(lines[1].contains(server.address()) && lines[1].contains(" leader "), "{text}");
    assert!(text.contains("COMMAND") && text.contains("HOT KEY"), "{text}");
    assert!(!text.contains('\u{1b}'), "{text}");
}

/// The permission to read statistics does not include key names.
#[test]
fn a_user_without_access_to_hot_keys_sees_the_rest() {
    let server = Server::start(&[]);
    let rules = ["on", "nopass", "+info"];
    let mut admin = Resp::connect(server.address());
    assert_eq!(admin.ask(&[&["ACL", "SETUSER", "ada"], &rules[..]].concat()), ["+OK "]);
    let mut top = kvorum();
    top.args(["top", "--once", "--user", "ada", "--servers", server.address()]);
    let output = top.env("KVORUM_PASSWORD", "any").run();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success() && printed.contains(" leader "), "{printed}");
    assert!(printed.contains("NEEDS THE +hotkeys PERMISSION"), "{printed}");
}

#[test]
fn the_terminal_is_restored_on_exit() {
    let mut server = Server::start(&[]);
    for key in ["\u{3}", "q"] {
        let mut top = Terminal::start(kvorum().args(["top", "--servers", server.address()]));
        top.expect("\u{1b}[?1049h");
        top.expect(" leader ");
        if key == "q" {
            server.kill();
            top.expect(" silent: ");
        }
        top.press(key);
        top.expect("\u{1b}[?1049l");
        let (code, _) = top.end();
        assert_eq!(code, Some(0));
    }
}
