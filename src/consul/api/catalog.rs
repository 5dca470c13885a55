//! The reads of `/v1/catalog/`, `/v1/health/` and `/v1/agent/`.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_state::consul::{
    Check, Node, Registry, SERF_HEALTH, Service, Status, Topic, Versioned, resolve_service,
};
use serde::Serialize;

use super::views;
use crate::action::{Action, Context, Need};
use crate::filter::Filter;
use crate::response::{Array, Checked, Response, object};
use crate::waits::Subject;

/// A read of the registry, with the parameters that narrow its result.
pub struct Query<'a> {
    context: &'a Context<'a>,
    filter: Option<&'a Filter>,
    datacenter: &'a str,
    pub registry: &'a Registry,
    pub argument: &'a str,
}

fn invalid_filter(cause: String) -> Response {
    Response::invalid(format!("Invalid filter: {cause}"))
}

/// Returns a read whose result changes only with `topic`.
pub fn query(
    context: &Context<'_>,
    topic: Topic<'_>,
    run: impl Fn(&Query<'_>) -> Checked + 'static,
) -> Checked<Action> {
    let filter =
        context.request.given("filter").map(Filter::parse).transpose().map_err(invalid_filter)?;
    Action::read(
        context.request,
        vec![Need::Catalog],
        Some(Subject::Topic(topic.name())),
        move |context| {
            let (datacenter, argument) = (&context.settings.datacenter, &context.request.argument);
            run(&Query {
                context,
                filter: filter.as_ref(),
                datacenter,
                registry: context.registry(),
                argument,
            })
        },
    )
}

impl<'a> Query<'a> {
    fn passes(&self, element: &impl Serialize) -> Checked<bool> {
        let Some(filter) = self.filter else { return Ok(true) };
        filter.matches(&serde_json::to_value(element).unwrap_or_default()).map_err(invalid_filter)
    }

    /// Responds with the elements that pass the filter.
    pub fn list(&self, elements: impl IntoIterator<Item = impl Serialize>) -> Checked {
        let mut array = Array::default();
        for element in elements {
            if self.passes(&element)? {
                array.push(element)?;
            }
        }
        Ok(array.finish())
    }

    /// Returns the elements that pass the filter, by id.
    fn map<T: Serialize>(
        &self,
        elements: impl Iterator<Item = (&'a String, T)>,
    ) -> Checked<BTreeMap<&'a String, T>> {
        elements
            .filter_map(|it| self.passes(&it.1).map(|passes| passes.then_some(it)).transpose())
            .collect()
    }

    /// Returns a node if it has the labels in `node-meta`.
    fn node(&self, name: &str) -> Option<Versioned<&'a Node>> {
        let mut labels =
            self.context.request.all("node-meta").map(|it| it.split_once(':').unwrap_or((it, "")));
        self.registry.node(name).filter(|node| {
            labels.all(|(name, value)| node.meta.get(name).is_some_and(|it| it == value))
        })
    }

    /// Returns the instances of the service in the argument that have each `tag`, with their nodes.
    fn instances(&self) -> impl Iterator<Item = (Versioned<&'a Node>, Versioned<&'a Service>)> {
        self.registry.instances(self.argument).filter_map(|service| {
            let has = |tag: &str| {
                tag.is_empty() || service.tags.iter().any(|it| it.eq_ignore_ascii_case(tag))
            };
            Some((
                self.node(&service.node).filter(|_| self.context.request.all("tag").all(has))?,
                service,
            ))
        })
    }

    fn services_on(&self, node: &str) -> Checked<impl Serialize + use<'a>> {
        self.map(self.registry.on::<Service>(node).map(|it| (&it.record.id, views::service(it))))
    }

    fn checks(&self, checks: impl Iterator<Item = Versioned<&'a Check>>) -> Checked {
        self.list(
            checks
                .filter(|it| self.node(&it.node).is_some())
                .map(|it| views::check(it, self.registry)),
        )
    }
}

fn named_service<'a>(context: &Context<'a>) -> Checked<Topic<'a>> {
    context.request.required("service name").map(Topic::Service)
}

fn named_node<'a>(context: &Context<'a>) -> Checked<Topic<'a>> {
    context.request.required("node name").map(Topic::Node)
}

pub fn nodes(context: &Context<'_>) -> Checked<Action> {
    query(context, Topic::Nodes, |query| {
        let nodes = query.registry.all::<Node>().filter_map(|it| query.node(&it.name));
        query.list(nodes.map(|it| views::node(it, query.datacenter)))
    })
}

pub fn node(context: &Context<'_>) -> Checked<Action> {
    query(context, named_node(context)?, |query| {
        let services = query.services_on(query.argument)?;
        let node = query.registry.node(query.argument).map(|it| views::node(it, query.datacenter));
        Ok(Response::json(node.map(|node| object! { Node: node, Services: services })))
    })
}

pub fn services(context: &Context<'_>) -> Checked<Action> {
    query(context, Topic::Services, |query| {
        let mut tags = BTreeMap::<_, BTreeSet<&str>>::new();
        for service in query.registry.all::<Service>() {
            if let Some(node) = query.node(&service.node)
                && query.passes(&views::instance(&node, service, query.datacenter))?
            {
                tags.entry(&service.record.name)
                    .or_default()
                    .extend(service.record.tags.iter().map(String::as_str));
            }
        }
        Ok(Response::json(tags))
    })
}

pub fn instances(context: &Context<'_>) -> Checked<Action> {
    query(context, named_service(context)?, |query| {
        query.list(
            query.instances().map(|(node, it)| views::instance(node.record, it, query.datacenter)),
        )
    })
}

pub fn health(context: &Context<'_>) -> Checked<Action> {
    let only_passing = context.request.boolean("passing")?.unwrap_or(false);
    query(context, named_service(context)?, move |query| {
        let registry = query.registry;
        let instances = query
            .instances()
            .filter(|(_, it)| !only_passing || registry.status_of(it) == Status::Passing);
        query.list(instances.map(|(node, service)| {
            let checks: Vec<_> =
                registry.checks_of(&service).map(|it| views::check(it, registry)).collect();
            let (node, service) = (views::node(node, query.datacenter), views::service(service));
            object! { Node: node, Service: service, Checks: checks }
        }))
    })
}

pub fn service_checks(context: &Context<'_>) -> Checked<Action> {
    query(context, named_service(context)?, |query| {
        let checks =
            query.registry.instances(query.argument).flat_map(|it| query.registry.checks_of(&it));
        let mut checks: Vec<_> = checks.filter(|check| !check.service.is_empty()).collect();
        checks.sort_by_key(|it| (&it.record.node, &it.record.id));
        query.checks(checks.into_iter())
    })
}

pub fn node_checks(context: &Context<'_>) -> Checked<Action> {
    query(context, named_node(context)?, |query| query.checks(query.registry.on(query.argument)))
}

pub fn checks_by_status(context: &Context<'_>) -> Checked<Action> {
    context.request.required("check state")?;
    query(context, Topic::Checks, |query| {
        query.checks(
            query
                .registry
                .all::<Check>()
                .filter(|it| ["any", it.status().name()].contains(&query.argument)),
        )
    })
}

pub fn agent_services(context: &Context<'_>) -> Checked<Action> {
    query(context, Topic::Services, |query| {
        query.services_on(&query.context.node()).map(Response::json)
    })
}

pub fn agent_service(context: &Context<'_>) -> Checked<Action> {
    context.request.required("service ID")?;
    query(context, Topic::Services, |query| {
        let service =
            resolve_service(&query.context.state.store, &query.context.node(), query.argument);
        let unknown = || Response::text(404, format!("unknown service ID: {}", query.argument));
        service.map(views::service).map(Response::json).ok_or_else(unknown)
    })
}

pub fn agent_checks(context: &Context<'_>) -> Checked<Action> {
    query(context, Topic::Checks, |query| {
        let checks =
            query.registry.on::<Check>(&query.context.node()).filter(|it| it.id != SERF_HEALTH);
        query
            .map(checks.map(|it| (&it.record.id, views::check(it, query.registry))))
            .map(Response::json)
    })
}
