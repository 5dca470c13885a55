//! The reads of `/v1/agent/`, which cover the client's own host.
//!
//! Clients register what these lists lack. So they omit an imported check, which does not run, and
//! its instance.

use kvorum_state::consul::{
    Check, Registry, SERF_HEALTH, Service, Status, Topic, Versioned, resolve_service,
};
use serde::Serialize;

use super::catalog::query;
use super::views;
use crate::action::{Action, Context, Need};
use crate::response::{Checked, Response, Sequence, object};
use crate::waits::Subject;

/// Returns the instance whose id is the argument.
fn instance<'a>(context: &Context<'a>) -> Option<Versioned<&'a Service>> {
    let Context { state, caller, request, .. } = *context;
    let found = resolve_service(
        &state.store,
        state.metadata.rules(),
        &caller.to_string(),
        &request.argument,
    );
    found.filter(|it| !context.registry().is_frozen(it))
}

pub fn services(context: &Context<'_>) -> Checked<Action> {
    query(context, Topic::Checks, async |query| {
        let mut object = Sequence::new("{");
        for service in query.registry.on::<Service>(&query.agent()) {
            let view = (!query.registry.is_frozen(&service)).then(|| views::service(service));
            query.push(&mut object, Some(&service.id), view).await?;
        }
        Ok(object.finish("}"))
    })
}

pub fn service(context: &Context<'_>) -> Checked<Action> {
    context.request.required("service ID")?;
    let subject = Subject::Topic(Topic::Services.name());
    Action::read(context.request, vec![Need::Catalog], Some(subject), |context| {
        let id = &context.request.argument;
        let unknown = || Response::text(404, format!("unknown service ID: {id}"));
        let mut response = Response::json(views::service(instance(context).ok_or_else(unknown)?));
        let hash = context.registry().index_of(&Topic::Services.name());
        response.header = Some(format!("X-Consul-ContentHash: {hash}").into());
        Ok(response)
    })
}

pub fn checks(context: &Context<'_>) -> Checked<Action> {
    query(context, Topic::Checks, async |query| {
        let mut object = Sequence::new("{");
        for check in query.registry.on::<Check>(&query.agent()) {
            let is_listed = check.id != SERF_HEALTH && !check.is_frozen();
            let view = is_listed.then(|| views::check(check, &query.registry));
            query.push(&mut object, Some(&check.id), view).await?;
        }
        Ok(object.finish("}"))
    })
}

fn checks_of<'r>(registry: &'r Registry, service: &Service) -> Vec<Versioned<&'r Check>> {
    registry.checks_of(service).filter(|it| it.id != SERF_HEALTH).collect()
}

/// Returns the worst status of some checks, with its HTTP status.
fn aggregate(checks: &[Versioned<&Check>]) -> (&'static str, u16) {
    let status = checks.iter().map(|it| it.status()).min().unwrap_or(Status::Passing);
    let name =
        if checks.iter().any(|it| it.is_maintenance()) { "maintenance" } else { status.name() };
    (name, [503, 429, 200][status as usize])
}

fn health<'r>(registry: &'r Registry, service: Versioned<&'r Service>) -> impl Serialize {
    let checks = checks_of(registry, &service);
    object! {
        AggregatedStatus: aggregate(&checks).0,
        Service: views::service(service),
        Checks: Vec::from_iter(checks.into_iter().map(|it| views::check(it, registry))),
    }
}

/// Responds with the status of some instances, as a word or with `json`.
fn respond(context: &Context<'_>, all: &[Versioned<&Service>], json: impl Serialize) -> Checked {
    if all.is_empty() {
        return Err(Response::text(404, format!("Service {} not found", context.request.argument)));
    }
    let checks = Vec::from_iter(all.iter().flat_map(|it| checks_of(context.registry(), it)));
    let (word, status) = aggregate(&checks);
    let mut response =
        if context.request.wants_text { Response::text(0, word) } else { Response::json(json) };
    response.status = status;
    Ok(response)
}

pub fn health_by_id(context: &Context<'_>) -> Checked<Action> {
    context.request.required("service ID")?;
    Action::read(context.request, vec![Need::Catalog], None, |context| {
        let found = instance(context);
        respond(context, found.as_slice(), found.map(|it| health(context.registry(), it)))
    })
}

pub fn health_by_name(context: &Context<'_>) -> Checked<Action> {
    context.request.required("service name")?;
    Action::read(context.request, vec![Need::Catalog], None, |context| {
        let (registry, name) = (context.registry(), &context.request.argument);
        let own = registry.on::<Service>(&context.node());
        let all = Vec::from_iter(
            own.filter(|it| it.name.eq_ignore_ascii_case(name) && !registry.is_frozen(it)),
        );
        respond(context, &all, Vec::from_iter(all.iter().map(|it| health(registry, *it))))
    })
}
