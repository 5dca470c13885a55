//! Timeouts that are too long for the default test run.

use crate::harness::node;
use crate::support::PATIENCE;

mod slow {
    use super::*;

    #[test]
    fn a_slow_body_times_out_and_a_pipelined_request_does_not() {
        let (_server, api) = node(&[]);
        let mut waiting =
            api.open(&"GET /v1/session/list?index=1 HTTP/1.1\r\n\r\n".repeat(2)).unwrap();
        let mut slow = api.open("PUT /v1/kv/k HTTP/1.1\r\nContent-Length: 4\r\n\r\nsl").unwrap();
        slow.0.get_ref().set_read_timeout(Some(2 * PATIENCE)).unwrap();
        slow.assert_next(408, "in time");
        slow.assert_closed();
        assert_eq!(api.get("kv/k").status, 404);
        let session = api.session("");
        (0..2).for_each(|_| waiting.assert_next(200, &session));
    }
}
