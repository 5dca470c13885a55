//! Health checks and metrics.

use kvorum_etcd::messages::*;

use super::{Node, code};
use crate::harness::{Kvorum, Unary as _, delete, put};
use crate::support::http::{get, metric};
use crate::support::until;

const LIVENESS: &str = "/health?exclude=NOSPACE&serializable=true";
const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";

fn statuses(endpoint: &str) -> [u16; 4] {
    ["/health", "/readyz", "/livez", LIVENESS].map(|path| get(endpoint, path).status)
}

#[test]
fn a_full_store_raises_the_alarm() {
    let node = Node::start(&["--memory-max=2mb"]);
    let (client, value) = (node.client(), "v".repeat(60_000));
    assert_eq!(statuses(&node.endpoint), [200; 4]);
    assert!((0..100).any(|key| code(put(&key.to_string(), &value).try_send(&client)) == 8));
    assert_eq!(statuses(&node.endpoint), [503, 200, 200, 200]);
    assert!(get(&node.endpoint, "/health").body.contains("ALARM NOSPACE"));
    let status: StatusResponse = client.call("/etcdserverpb.Maintenance/Status", &()).unwrap();
    assert_eq!(status.errors, ["memberID:1 alarm:NOSPACE "]);
    assert_eq!(metric(&node.endpoint, "etcd_server_quota_backend_bytes"), Some(2_097_152.0));
}

#[test]
fn an_unfinished_import_is_not_ready() {
    let node = Node::start(&[]);
    for (last, expected) in [(false, [503, 503, 200, 200]), (true, [200; 4])] {
        let batch = ImportRequest { revision: 5, first: true, last, ..ImportRequest::default() };
        node.client().call::<_, ImportResponse>("/kvorum.Migration/Import", &batch).unwrap();
        assert_eq!(statuses(&node.endpoint), expected);
    }
    let checks = get(&node.endpoint, "/readyz?verbose").body;
    assert_eq!(checks, "[+]serializable_read ok\n[+]linearizable_read ok\nok\n");
}

#[test]
fn a_member_without_a_quorum_is_alive_and_reports_that() {
    let mut kvorum = Kvorum::start(2);
    let (client, endpoint) = (kvorum.client(1), kvorum.endpoint(1).to_owned());
    put("k", "v").send(&client);
    let puts = concat!(
        r#"grpc_server_handled_total{grpc_code="OK",grpc_method="Put","#,
        r#"grpc_service="etcdserverpb.KV",grpc_type="unary"}"#
    );
    for name in [puts, "etcd_server_has_leader", "etcd_debugging_mvcc_keys_total"] {
        assert_eq!(metric(&endpoint, name), Some(1.0), "{name}");
    }
    assert!(metric(&endpoint, "etcd_disk_wal_fsync_duration_seconds_count") > Some(0.0));

    kvorum.cluster.kill(2);
    until("the leader is lost", || {
        (metric(&endpoint, "etcd_server_has_leader")? == 0.0).then_some(())
    });
    assert_eq!(statuses(&endpoint), [503, 503, 200, 200]);
    let check = |service: &str| {
        let request = HealthCheckRequest { service: service.into() };
        client.call::<_, HealthCheckResponse>(HEALTH_CHECK, &request)
    };
    assert_eq!((check("").unwrap().status, code(check("other"))), (1, 5));
}

mod slow {
    use super::*;

    #[test]
    fn each_member_lists_the_alarms_of_all_reachable_members() {
        let mut kvorum = Kvorum::prepare(3, &["--memory-max=2mb"]);
        kvorum.start_all();
        let (client, value) = (kvorum.client(1), "v".repeat(60_000));
        let await_alarms = |members: &[u64]| {
            until("the alarms are listed", || {
                let listed: AlarmResponse =
                    client.call("/etcdserverpb.Maintenance/Alarm", &()).ok()?;
                listed.alarms.iter().map(|alarm| &alarm.member_id).eq(members).then_some(())
            });
        };
        assert!((0..100).any(|key| code(put(&key.to_string(), &value).try_send(&client)) == 8));
        await_alarms(&[1, 2, 3]);
        kvorum.cluster.kill(3);
        await_alarms(&[1, 2]);
        until("a key is deleted", || delete("0").try_send(&client).ok());
        await_alarms(&[]);
    }
}
