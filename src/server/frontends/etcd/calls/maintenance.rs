//! The Maintenance service.

use bytes::Bytes;
use kvorum_commands::acl::EtcdUse;
use kvorum_core::Instant;
use kvorum_etcd::messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentResponse,
    HashKvRequest, HashKvResponse, RangeRequest, SnapshotResponse, StatusResponse,
};
use kvorum_etcd::{Code, Error, Scan};
use kvorum_protocol::limits::SNAPSHOT_CHUNK_BYTES_MAX;
use kvorum_protocol::{Request, SnapshotRead};
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::frontends::etcd::queue::Reply;
use crate::frontends::etcd::status::Status;
use crate::frontends::etcd::task::{Advanced, Context, Step, Task, task, view};
use crate::service::EtcdNeed;

/// The release of etcd whose API this is. Clients parse it as three numbers.
pub const VERSION: &str = "3.6.0";

const READS_ALL: EtcdNeed<'_> = EtcdNeed::All(EtcdUse::Read);

pub fn status(context: &mut Context<'_, '_>) -> Advanced {
    let (node, stats) = (context.host.node(), view(context.host).stats());
    let (status, signed) = (node.status(), |bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
    let no_leader = node.leader().is_none().then(|| Error::NoLeader.to_string());
    let no_space = context.host.full_members().map(|id| format!("memberID:{id} alarm:NOSPACE "));
    let errors = no_leader.into_iter().chain(no_space).collect();
    context.respond(StatusResponse {
        header: None,
        version: VERSION.into(),
        // Tools divide by the size.
        db_size: signed(stats.bytes.max(1)),
        db_size_in_use: signed(stats.live_bytes.max(1)),
        db_size_quota: signed(node.config().memory_max.unwrap_or_default()),
        leader: node.leader().map_or(0, |leader| leader.0.into()),
        raft_index: status.committed.0,
        raft_term: status.term.0,
        raft_applied_index: node.applied().0,
        errors,
        is_learner: !node.raft().voters().contains(&node.config().id),
        storage_version: VERSION.into(),
    })
}

/// Lists NOSPACE for each member that is at its memory limit. The alarm needs no disarming.
pub fn alarm(context: &mut Context<'_, '_>, request: &AlarmRequest) -> Advanced {
    if request.action() == AlarmAction::Activate {
        let message = "kvorum does not implement raising an alarm; NOSPACE follows --memory-max";
        return Err(Status::fixed(Code::Unimplemented, message));
    }
    let is_listed = request.action() == AlarmAction::Get && request.alarm() != AlarmType::Corrupt;
    let (members, alarm) = (context.host.full_members().filter(|_| is_listed), AlarmType::NoSpace);
    let alarms =
        members.map(|id| AlarmMember { member_id: id.0.into(), alarm: alarm.into() }).collect();
    context.respond(AlarmResponse { header: None, alarms })
}

/// Responds once the memory of the last compaction is free, which needs no other work.
pub fn defragment(context: &mut Context<'_, '_>) -> Advanced {
    let wait = task(|context| {
        if view(context.host).needs_purge() && context.host.node().leader().is_some() {
            return context.poll_until(Instant::NEVER);
        }
        context.respond(DefragmentResponse::default())
    });
    catch_up(context, wait)
}

/// Continues after a barrier, or at once if there is no leader.
fn catch_up(context: &mut Context<'_, '_>, next: Box<dyn Task>) -> Advanced {
    context.read(context.host.node().leader().is_none(), next)
}

/// Hashes the keys at a revision with their values and metadata. Members agree on the result, but
/// etcd computes another one.
pub fn hash(context: &mut Context<'_, '_>, request: HashKvRequest) -> Advanced {
    context.authorize(&[READS_ALL])?;
    let begin = task(move |context| {
        let (all, current) = (Bytes::from_static(b"\0"), view(context.host));
        let (key, range_end, revision) = (all.clone(), all, request.revision);
        let range = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
        let mut scan = Scan::new(current, range)?.again();
        let compact_revision = Some(current.compacted()).filter(|it| *it > 0).unwrap_or(-1);
        let (retained, mut hasher) = (context.retain(scan.revision()), crc32fast::Hasher::new());
        Ok(Step::Continue(task(move |context| {
            context.check_again([READS_ALL])?;
            let kvs = scan.next(view(context.host))?.kvs;
            kvs.iter().for_each(|kv| hasher.update(&kv.encode_length_delimited_to_vec()));
            if !scan.is_done() {
                return Ok(Step::Yield);
            }
            let (hash, hash_revision) = (hasher.clone().finalize(), *retained);
            context.respond(HashKvResponse { header: None, hash, compact_revision, hash_revision })
        })))
    });
    catch_up(context, begin)
}

fn check_backup(context: &mut Context<'_, '_>) -> Result<(), Status> {
    context.check_request(&Request::Snapshot)?;
    context.check([READS_ALL])?;
    match context.host.is_split() {
        true => Err(Status::refused("a snapshot would lack the other groups; use `kvorum backup`")),
        false => Ok(()),
    }
}

/// Sends a new snapshot, which has every write that was acknowledged before the call, and then its
/// SHA-256 digest.
pub fn snapshot(context: &mut Context<'_, '_>) -> Advanced {
    let result = check_backup(context);
    context.audit_check(&[], result)?;
    if context.shared.is_leaderless {
        let reason = "this member has no leader, so its data may be outdated; try another member, \
                      or stop this one and use `kvorum restore` with its data directory";
        return Err(Status::refused(reason));
    }
    context.after_barrier(task(|context| {
        context.shared.queue.snapshot(context.host, context.id, None);
        Ok(Step::Continue(Box::new(Backup::default())))
    }))
}

/// A call of Snapshot, which has at most one part in memory.
#[derive(Default)]
struct Backup {
    /// The next part; `None` until the snapshot is taken.
    next: Option<SnapshotRead>,
    /// Whether that part is yet to be requested.
    is_idle: bool,
    digest: Sha256,
}

impl Task for Backup {
    fn advance(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        check_backup(context)?;
        let mut reply = context.take_reply()?;
        self.is_idle |= reply.is_some();
        if let Some(Reply::Snapshot(index)) = reply {
            let bytes_max = SNAPSHOT_CHUNK_BYTES_MAX.try_into().expect("a part is small");
            self.next = Some(SnapshotRead { index, offset: 0, bytes_max });
            reply = None;
        }
        if let (Some(Reply::Part(blob, total_bytes)), Some(next)) = (reply, &mut self.next) {
            let part = |blob, remaining_bytes| SnapshotResponse {
                header: None,
                remaining_bytes,
                blob,
                version: VERSION.into(),
            };
            self.digest.update(&blob);
            next.offset += blob.len() as u64;
            context.send(part(blob, total_bytes.saturating_sub(next.offset)));
            if next.offset >= total_bytes {
                return context.respond(part(self.digest.finalize_reset().to_vec().into(), 0));
            }
        }
        if self.is_idle && !context.channel.is_full() {
            context.shared.queue.snapshot(context.host, context.id, self.next);
            self.is_idle = false;
        }
        Ok(Step::Wait)
    }
}
