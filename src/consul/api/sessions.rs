//! `/v1/session/`.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use kvorum_protocol::command::Call;
use kvorum_state::consul::{Author, SERF_HEALTH, Session, SessionCheck, Topic, Versioned};
use prost::Message;
use serde::Serialize;

use super::catalog::query;
use super::uuid;
use crate::action::{Action, Context};
use crate::fields::{self, Field};
use crate::response::{Checked, Response, object};

const TTL_MS: RangeInclusive<u64> = 1000..=24 * 3_600_000;
const LOCK_DELAY_DEFAULT: Duration = Duration::from_secs(15);
const LOCK_DELAY_NS_MAX: u64 = 60_000_000_000;

fn view(session: Versioned<&Session>) -> impl Serialize {
    let it = session.record;
    let ids = |of_service| {
        it.checks.iter().filter(move |it| it.is_of_service == of_service).map(|it| &it.id)
    };
    let of_services: Vec<_> = ids(true).map(|id| object! { ID: id }).collect();
    object! {
        ID: &it.id,
        Name: &it.name,
        Node: &it.node,
        LockDelay: it.lock_delay_ns,
        Behavior: if it.deletes_keys { "delete" } else { "release" },
        TTL: &it.ttl,
        Checks: ids(false).collect::<Vec<_>>(),
        NodeChecks: ids(false).collect::<Vec<_>>(),
        ServiceChecks: Some(of_services).filter(|all| !all.is_empty()),
        CreateIndex: session.created,
        ModifyIndex: session.modified,
    }
}

pub fn create(context: &Context<'_>) -> Checked<Action> {
    let body = fields::parse(&context.request.body)?;
    let (it, id) = (Field::root(&body), uuid((context.random)()));
    let ttl = it.text("TTL")?;
    let Some(ttl_ms) =
        it.ms("TTL").ok().filter(|ms| *ms == 0 && !ttl.starts_with('-') || TTL_MS.contains(ms))
    else {
        return Err(Response::text(
            500,
            format!("Invalid Session TTL '{ttl}', must be between [1s=24h0m0s] and have a unit"),
        ));
    };
    let session = Session {
        id: id.clone(),
        name: it.text("Name")?,
        node: it.text("Node")?,
        ttl,
        // Patroni and libkv halve their TTL, because Consul waits twice as long.
        ttl_ms: if context.settings.has_exact_timers { ttl_ms } else { 2 * ttl_ms },
        owner: context.user.to_owned(),
        lock_delay_ns: lock_delay_ns(it)?,
        deletes_keys: match it.text("Behavior")?.as_str() {
            "" | "release" => false,
            "delete" => true,
            other => return Err(Response::invalid(format!("Invalid Behavior setting '{other}'"))),
        },
        checks: checks(it)?,
    };
    let (session, caller) = (session.encode_to_vec(), context.caller.to_string());
    let call = Call::encode_consul(&[b"CONSUL", b"CREATE", &session, caller.as_bytes()]);
    Action::write(call, vec![id.clone()], move |_, _| Ok(Response::json(object! { ID: &id })))
}

fn lock_delay_ns(body: Field<'_>) -> Checked<u64> {
    let delay = body.duration("LockDelay")?.unwrap_or(LOCK_DELAY_DEFAULT);
    let number = u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX);
    let means_seconds = number < 1000 && body.get("LockDelay")?.value.is_number();
    Ok(LOCK_DELAY_NS_MAX.min(if means_seconds { number * 1_000_000_000 } else { number }))
}

fn checks(body: Field<'_>) -> Checked<Vec<SessionCheck>> {
    let mut ids = match body.get("Checks")?.exists() || body.get("NodeChecks")?.exists() {
        true => [body.texts("Checks")?, body.texts("NodeChecks")?].concat(),
        false => vec![SERF_HEALTH.into()],
    };
    // A client for several releases of Consul sends both fields.
    let mut seen = BTreeSet::new();
    ids.retain(|id| seen.insert(id.clone()));
    let check = |id, is_of_service| Ok(SessionCheck { node: String::new(), id, is_of_service });
    let of_services = body.get("ServiceChecks")?.elements()?.map(|it| check(it.text("ID")?, true));
    ids.into_iter().map(|id| check(id, false)).chain(of_services).collect()
}

pub fn destroy(context: &Context<'_>) -> Checked<Action> {
    let id = context.request.required("session")?;
    let call =
        Call::encode_consul(&[b"CONSUL", b"DESTROY", id.as_bytes(), context.user.as_bytes()]);
    Action::write(call, vec![id.into()], |_, _| Ok(Response::json(true)))
}

pub fn renew(context: &Context<'_>) -> Checked<Action> {
    let id = context.request.required("session")?;
    // Another user's renewals would keep the lock of a dead holder.
    if let Some(session) = context.rules.and(context.registry().session(id)) {
        let author = Author::new(&context.state.store, &context.state.metadata, context.user);
        author.and_then(|it| it.may_control(&session)).map_err(Response::of_error)?;
    }
    Action::write(
        Call::encode_consul(&[b"CONSUL", b"RENEW", id.as_bytes()]),
        vec![id.into()],
        |context, _| {
            let id = &context.request.argument;
            let session = context.registry().session(id).map(|it| Response::json([view(it)]));
            session.ok_or_else(|| Response::text(404, format!("Session id '{id}' not found")))
        },
    )
}

pub fn info(context: &Context<'_>) -> Checked<Action> {
    query(context, Topic::Session(context.request.required("session")?), async |query| {
        query.list([query.registry.session(&query.argument).map(view)]).await
    })
}

/// Lists all sessions, or those of the node in the argument.
pub fn list(context: &Context<'_>) -> Checked<Action> {
    query(context, Topic::Sessions, async |query| {
        let (all, node) = (query.registry.all::<Session>(), &query.argument);
        query.list(all.map(|it| (node.is_empty() || it.node == *node).then(|| view(it)))).await
    })
}
