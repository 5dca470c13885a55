//! The payloads of Redis 8.10, Valkey 9.2 and later releases, built by hand from their formats.

use kvorum_protocol::cluster_version::RELEASE_0_1_4;

use super::invalid::rejection;
use super::{OK, Server, sealed, with_payload};
use crate::node::Node;
use crate::resp_support::Value;

const WRONG_FOOTER: &[u8] = b"-ERR DUMP payload version or checksum are wrong\r\n";

/// The names `a` and `b` of a template, in both forms.
const NAMES: [&[u8]; 2] =
    [b"\x00\x0d\x0d\0\0\0\x02\0\x81a\x02\x81b\x02\xff", b"\x01\x02\x01a\x01b"];

/// The type byte and the values `1` and `x` of a hash with a template, in both forms.
const VALUES: [(u8, &[u8]); 2] =
    [(29, b"\x0e\x0e\0\0\0\x03\0\x07\x01\x01\x01\x81x\x02\xff"), (31, b"\xc0\x01\x01x")];

#[test]
fn any_version_and_a_missing_checksum_are_accepted_from_cluster_version_11() {
    let unchecked = |content: &[u8]| [content, &[10, 0], &[0; 8]].concat();
    for (command, content) in
        [("RESTORE k 0 # REPLACE", &b"\x00\x01v"[..]), ("FUNCTION RESTORE #", b"")]
    {
        let versions = [15, 16, 79, 81, 82].map(|version| sealed(content, version));
        for payload in versions.into_iter().chain([unchecked(content)]) {
            let mut node = Node::new();
            assert_eq!(node.send(&with_payload(command, &payload)), OK);
            node.model.cluster_version = RELEASE_0_1_4;
            assert_eq!(node.send(&with_payload(command, &payload)), WRONG_FOOTER);
        }
    }
}

#[test]
fn a_hash_with_a_template_is_restored_as_a_plain_one() {
    for (names, (type_byte, values)) in
        NAMES.into_iter().flat_map(|it| VALUES.map(|values| (it, values)))
    {
        let (mut node, content) = (Node::new(), [&[type_byte], names, values].concat());
        assert_eq!(node.restore(&sealed(&content, 15)), OK);
        let fields = ["a", "1", "b", "x"].map(|it| Value::Bulk(it.into()));
        assert_eq!(node.value("HGETALL k"), Value::Array(fields.into()));
        assert_eq!(rejection(&content, 14), "-ERR Bad data format");
        for len in 1..content.len() {
            assert_eq!(rejection(&content[..len], 15), "-ERR Bad data format");
        }
    }
}

#[test]
fn an_invalid_template_and_an_unknown_type_are_refused() {
    for (content, version, error) in [
        (&b"\x1f\x01\x02\x01a\x01a\x01x\x01y"[..], 15, "Bad data format"),
        (b"\x1f\x01\x00", 15, "Bad data format"),
        (b"\x1f\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a", 15, "Bad data format"),
        (b"\x20\x00\x01x", 15, "Bad data format"),
        (b"\x17\x00", 81, "a path hash"),
        (b"\x28\x00", 16, "newer than"),
        (b"\x18\x00", 82, "newer than"),
    ] {
        assert!(rejection(content, version).contains(error), "{}", content.escape_ascii());
    }
}
