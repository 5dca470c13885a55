//! The Lock and Election services, with the recipes of etcd's clients.
//!
//! Each candidate has the key `name/<lease in hex>`. The key with the lowest `create_revision`
//! holds the lock or is the leader. A waiting candidate watches only the key before its own.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_commands::acl::EtcdUse;
use kvorum_core::Instant;
use kvorum_etcd::messages::{
    CampaignRequest, CampaignResponse, Candidacy, Compare, CompareTarget, DeleteRangeRequest,
    DeleteRangeResponse, KeyValue, LeaderKey, LeaderRequest, LeaderResponse, LeaseGrantRequest,
    LeaseGrantResponse, LockRequest, LockResponse, Operand, Operation, ProclaimRequest,
    ProclaimResponse, PutRequest, RangeRequest, RequestOp, ResignRequest, ResignResponse,
    ResponseHeader, SortOrder, SortTarget, TxnRequest, TxnResponse, UnlockRequest, UnlockResponse,
};
use kvorum_etcd::{Code, Error, Scan, View, Write};

use crate::frontends::etcd::status::Status;
use crate::frontends::etcd::task::{
    Advanced, Context, Shared, Step, Submission, Task, task, view, write,
};
use crate::frontends::etcd::watch::{Inbox, Watcher};
use crate::service::EtcdNeed;

/// The TTL of the lease of a candidate that names none, as in etcd.
const LEASE_SECONDS: i64 = 60;

/// The pause after a barrier that has failed, as during an election.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The keys of the candidates for one name.
#[derive(Clone)]
struct Candidates {
    start: Bytes,
    end: Bytes,
}

impl Candidates {
    fn of(name: &[u8]) -> Candidates {
        Candidates { start: [name, b"/"].concat().into(), end: [name, b"0"].concat().into() }
    }

    fn need(&self, usage: EtcdUse) -> EtcdNeed<'_> {
        EtcdNeed::Range(usage, &self.start, &self.end)
    }

    /// Returns the request for the oldest candidate.
    fn first(&self) -> RangeRequest {
        RangeRequest {
            key: self.start.clone(),
            range_end: self.end.clone(),
            limit: 1,
            sort_target: SortTarget::Create.into(),
            sort_order: SortOrder::Ascend.into(),
            ..RangeRequest::default()
        }
    }
}

/// Searches a range for one key, in slices.
struct Lookup {
    scan: Scan,
    revision: i64,
    found: Option<KeyValue>,
}

impl Lookup {
    fn new(view: View<'_>, request: RangeRequest, revision: i64) -> Result<Lookup, Error> {
        let scan = Scan::new(view, RangeRequest { revision, ..request })?;
        Ok(Lookup { scan, revision, found: None })
    }

    /// Searches one slice, and returns whether the search is complete.
    fn advance(&mut self, view: View<'_>) -> Result<bool, Error> {
        self.found = self.scan.next(view)?.kvs.pop().or(self.found.take());
        Ok(self.scan.is_done())
    }
}

/// Returns the Txn that runs `then` if `key` was created at `revision`, or is absent for 0.
fn if_created(key: &Bytes, revision: i64, then: Operation) -> TxnRequest {
    let compare = Compare {
        key: key.clone(),
        target: CompareTarget::Create.into(),
        operand: Some(Operand::CreateRevision(revision)),
        ..Compare::default()
    };
    let success = vec![RequestOp { request: Some(then) }];
    TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}

fn put(key: &Bytes, value: Bytes, lease: i64) -> Operation {
    Operation::Put(PutRequest { key: key.clone(), value, lease, ..PutRequest::default() })
}

fn without_value(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() }
}

fn delete(key: &Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() }
}

/// etcd's services use its client, and pass on the errors of the keyspace without their codes.
fn without_code(status: Status) -> Status {
    if status.code == Code::NotFound { Status { code: Code::Unknown, ..status } } else { status }
}

pub fn lock(context: &mut Context<'_, '_>, request: LockRequest) -> Advanced {
    compete(context, request.name, request.lease, None)
}

pub fn campaign(context: &mut Context<'_, '_>, request: CampaignRequest) -> Advanced {
    compete(context, request.name, request.lease, Some(request.value))
}

/// Begins a Campaign with its `value`, or a Lock.
fn compete(
    context: &mut Context<'_, '_>,
    name: Bytes,
    lease: i64,
    value: Option<Bytes>,
) -> Advanced {
    let all = Candidates::of(&name);
    context.authorize(&[all.need(EtcdUse::Write), all.need(EtcdUse::Read)])?;
    if lease != 0 {
        return Candidate::enter(context, name, lease, value);
    }
    let grant = Write::Grant(LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 });
    write(context, grant, move |context, granted: LeaseGrantResponse| {
        Candidate::enter(context, name.clone(), granted.id, value.clone())
    })
}

/// A call of Lock or Campaign.
struct Candidate {
    /// Its `rev` is 0 until the key is written.
    own: LeaderKey,
    /// The candidacy to withdraw if the call is abandoned.
    withdrawal: Option<Candidacy>,
    is_campaign: bool,
    state: State,
}

#[expect(clippy::large_enum_variant, reason = "a candidate is in a box already")]
enum State {
    Entering(Submission),
    /// It looks for the key before its own.
    Searching(Option<Lookup>),
    Waiting(Rc<Watcher>),
    /// Its key is the first. It waits for a barrier, because this node may lag so far that the
    /// lease has ended, and another client has the lock.
    Confirming,
    /// The barrier has failed, and is repeated at this time.
    Retrying(Instant),
}

impl Candidate {
    fn enter(context: &Context<'_, '_>, name: Bytes, lease: i64, value: Option<Bytes>) -> Advanced {
        // Go prints a negative number with a sign.
        let (sign, digits) = (if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        let key = Bytes::from([&name, format!("/{sign}{digits:x}").as_bytes()].concat());
        let mut txn = if_created(&key, 0, put(&key, value.clone().unwrap_or_default(), lease));
        if let Some(value) = &value {
            // A second Campaign with another value proclaims that value.
            let mut proclaim = if_created(&key, 0, put(&key, value.clone(), lease));
            proclaim.compare[0].target = CompareTarget::Value.into();
            proclaim.compare[0].operand = Some(Operand::Value(value.clone()));
            std::mem::swap(&mut proclaim.success, &mut proclaim.failure);
            txn.failure.push(RequestOp { request: Some(Operation::Txn(proclaim)) });
        }
        let read = RequestOp { request: Some(Operation::Range(without_value(&key))) };
        txn.success.push(read.clone());
        txn.failure.push(read);
        let state = State::Entering(Submission::new(context, Write::Enter(txn))?);
        let (own, is_campaign) = (LeaderKey { name, key, rev: 0, lease }, value.is_some());
        Ok(Step::Continue(Box::new(Candidate { own, withdrawal: None, is_campaign, state })))
    }

    /// Checks that the candidate's key is still the one with which it has entered.
    ///
    /// # Errors
    /// The key has been deleted, as when its lease ends.
    fn check_key(&self, view: View<'_>) -> Result<(), Error> {
        match view.range(&without_value(&self.own.key))?.kvs.first() {
            Some(kv) if kv.create_revision == self.own.rev => Ok(()),
            _ => Err(Error::SessionExpired),
        }
    }

    fn step(&mut self, context: &mut Context<'_, '_>) -> Result<Option<Step>, Status> {
        match &mut self.state {
            State::Entering(submission) => {
                let response: TxnResponse = match submission.poll(context).map_err(without_code)? {
                    Ok(response) => response,
                    Err(step) => return Ok(Some(step)),
                };
                let candidacy = response.candidacy().ok_or(Error::SessionExpired)?;
                self.own.rev = candidacy.create_revision;
                self.withdrawal = Some(candidacy);
                context.channel.hold(2 * self.own.key.len());
            }
            State::Waiting(watcher) if !watcher.is_behind() => return Ok(Some(Step::Wait)),
            State::Waiting(watcher) => context.shared.watches.remove(watcher),
            State::Confirming => match context.take_reply() {
                Ok(None) => return Ok(Some(Step::Wait)),
                Ok(Some(_)) => {
                    self.check_key(view(context.host))?;
                    return self.win(context).map(Some);
                }
                Err(_) => {
                    self.state = State::Retrying(context.host.now().after(RETRY_INTERVAL));
                    return Ok(None);
                }
            },
            State::Retrying(at) if context.host.now() < *at => {
                context.timer = *at;
                return Ok(Some(Step::Wait));
            }
            State::Retrying(_) => {}
            State::Searching(None) => {
                let view = view(context.host);
                self.check_key(view)?;
                let previous = RangeRequest {
                    max_create_revision: self.own.rev - 1,
                    sort_order: SortOrder::Descend.into(),
                    keys_only: true,
                    ..Candidates::of(&self.own.name).first()
                };
                self.state = State::Searching(Some(Lookup::new(view, previous, view.revision())?));
                return Ok(None);
            }
            State::Searching(Some(lookup)) => {
                let view = view(context.host);
                match (lookup.advance(view), lookup.found.take(), lookup.revision) {
                    (Ok(false), found, _) => {
                        lookup.found = found;
                        return Ok(Some(Step::Yield));
                    }
                    (Ok(true), Some(previous), revision) => {
                        let watcher = Watcher::new(&Inbox::new(context.id), 0, &previous.key, &[]);
                        let watcher = context.shared.watches.add(watcher, revision + 1, view)?;
                        self.state = State::Waiting(watcher);
                        return Ok(None);
                    }
                    // At its own revision, the entry has won the lock, and needs no barrier.
                    (Ok(true), None, revision) if revision > self.own.rev => {
                        self.check_key(view)?;
                        context.shared.queue.barrier(context.id);
                        self.state = State::Confirming;
                        return Ok(None);
                    }
                    (Ok(true), None, _) => {
                        self.check_key(view)?;
                        return self.win(context).map(Some);
                    }
                    (Err(Error::Compacted), ..) => {}
                    (Err(error), ..) => return Err(error.into()),
                }
            }
        }
        self.state = State::Searching(None);
        Ok(None)
    }

    fn win(&self, context: &mut Context<'_, '_>) -> Advanced {
        match self.is_campaign {
            true => {
                context.respond(CampaignResponse { header: None, leader: Some(self.own.clone()) })
            }
            false => context.respond(LockResponse { header: None, key: self.own.key.clone() }),
        }
    }
}

impl Task for Candidate {
    fn advance(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        if context.has_new_permissions {
            context.check([Candidates::of(&self.own.name).need(EtcdUse::Read)])?;
        }
        loop {
            if let Some(step) = self.step(context)? {
                return Ok(step);
            }
        }
    }

    /// Withdraws the key, which would block later candidates until its lease ends. If the node is
    /// stopping, the client repeats the call elsewhere, and must keep its place.
    fn abandon(&mut self, shared: &mut Shared) {
        if let State::Waiting(watcher) = &self.state {
            shared.watches.remove(watcher);
        }
        let keeps_key = shared.is_draining;
        if let Some(candidacy) = self.withdrawal.take() {
            shared.queue.clean_up(Write::Withdraw(Candidacy { keeps_key, ..candidacy }));
        }
    }
}

pub fn unlock(context: &mut Context<'_, '_>, request: UnlockRequest) -> Advanced {
    context.authorize(&[EtcdNeed::Range(EtcdUse::Write, &request.key, &[])])?;
    write(
        context,
        Write::DeleteRange(delete(&request.key)),
        |context, deleted: DeleteRangeResponse| {
            context.respond(UnlockResponse { header: deleted.header })
        },
    )
}

/// Returns the leader that a request names, after checking the permissions for its key.
fn named(context: &mut Context<'_, '_>, leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    let leader = leader.ok_or(Error::MissingLeaderKey)?;
    let needs = [EtcdUse::Write, EtcdUse::Read].map(|it| EtcdNeed::Range(it, &leader.key, &[]));
    context.authorize(&needs)?;
    Ok(leader)
}

pub fn proclaim(context: &mut Context<'_, '_>, request: ProclaimRequest) -> Advanced {
    let LeaderKey { key, rev, lease, .. } = named(context, request.leader)?;
    let txn = if_created(&key, rev, put(&key, request.value, lease));
    write(context, Write::Txn(txn), |context, response: TxnResponse| match response.succeeded {
        true => context.respond(ProclaimResponse { header: response.header }),
        false => Err(Error::ElectionNotLeader.into()),
    })
}

pub fn resign(context: &mut Context<'_, '_>, request: ResignRequest) -> Advanced {
    let LeaderKey { key, rev, .. } = named(context, request.leader)?;
    let txn = if_created(&key, rev, Operation::DeleteRange(delete(&key)));
    write(context, Write::Txn(txn), |context, response: TxnResponse| {
        context.respond(ResignResponse { header: response.header })
    })
}

pub fn leader(context: &mut Context<'_, '_>, request: LeaderRequest) -> Advanced {
    let all = Candidates::of(&request.name);
    context.authorize(&[all.need(EtcdUse::Read)])?;
    context.after_barrier(task(move |context| {
        context.check_again([all.need(EtcdUse::Read)])?;
        let current = view(context.host);
        let mut lookup = Lookup::new(current, all.first(), current.revision())?;
        let mut retained = None;
        Ok(Step::Continue(task(move |context| {
            if !lookup.advance(view(context.host))? {
                retained.get_or_insert_with(|| context.retain(lookup.revision));
                return Ok(Step::Yield);
            }
            let kv = Some(lookup.found.take().ok_or(Error::ElectionNoLeader)?);
            context.respond(LeaderResponse { header: ResponseHeader::at(lookup.revision), kv })
        })))
    }))
}

pub fn observe(context: &mut Context<'_, '_>, request: LeaderRequest) -> Advanced {
    let all = Candidates::of(&request.name);
    context.authorize(&[all.need(EtcdUse::Read)])?;
    context.after_barrier(task(move |context| {
        context.check([all.need(EtcdUse::Read)])?;
        let (inbox, view) = (Inbox::new(context.id), view(context.host));
        let watcher = Watcher::new(&inbox, 0, &all.start, &all.end);
        let watcher = context.shared.watches.add(watcher, view.revision(), view)?;
        Ok(Step::Continue(Box::new(Observer { all: all.clone(), watcher, lookup: None, sent: 0 })))
    }))
}

/// A call of Observe. It finds the leader at each revision that may have changed a candidate.
struct Observer {
    all: Candidates,
    watcher: Rc<Watcher>,
    lookup: Option<Lookup>,
    /// The `mod_revision` of the last leader that was sent.
    sent: i64,
}

impl Task for Observer {
    fn advance(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        if context.has_new_permissions {
            context.check([self.all.need(EtcdUse::Read)])?;
        }
        self.watcher.inbox.clear();
        if !self.watcher.is_behind() || context.channel.is_full() {
            return Ok(Step::Wait);
        }
        let view = view(context.host);
        let mut lookup = match self.lookup.take() {
            Some(lookup) if lookup.revision >= view.compacted() => lookup,
            _ => Lookup::new(view, self.all.first(), self.watcher.next().max(view.compacted()))?,
        };
        if !lookup.advance(view)? {
            self.lookup = Some(lookup);
            return Ok(Step::Yield);
        }
        self.watcher.pass(lookup.revision);
        if let Some(kv) = lookup.found.filter(|kv| kv.mod_revision != self.sent) {
            self.sent = kv.mod_revision;
            context
                .send(LeaderResponse { header: ResponseHeader::at(lookup.revision), kv: Some(kv) });
        }
        Ok(Step::Yield)
    }

    fn abandon(&mut self, shared: &mut Shared) {
        shared.watches.remove(&self.watcher);
    }
}
