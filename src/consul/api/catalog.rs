//! The reads of `/v1/catalog/` and `/v1/health/`.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use kvorum_state::consul::{Check, Node, Registry, Service, Status, Topic, Versioned};
use serde::Serialize;

use super::views;
use crate::action::{Action, Budget, Context, Need, Stage};
use crate::filter::Filter;
use crate::response::{Checked, Response, Sequence, object, to_json};
use crate::servers;
use crate::waits::Subject;

/// A snapshot of the registry, with the parameters that narrow the result of a read.
pub struct Query {
    pub registry: Registry,
    pub argument: String,
    filter: Option<Rc<Filter>>,
    tags: Vec<String>,
    node_labels: Vec<String>,
    datacenter: String,
    caller: IpAddr,
    budget: Rc<Budget>,
}

fn invalid_filter(cause: String) -> Response {
    Response::invalid(format!("Invalid filter: {cause}"))
}

/// Returns a registry with the members, unless clients have registered their own `consul`.
fn servers(context: &Context<'_>) -> Option<Registry> {
    let records = context.members.members().iter().flat_map(|member| {
        let (node, service) = servers::describe(member, context.settings.address);
        [node.serf_health().into(), node.into(), service.into()]
    });
    context.registry().instances(servers::NAME).next().is_none().then(|| Registry::of(records))
}

/// Returns a read whose result changes only with `topic`.
pub fn query(
    context: &Context<'_>,
    topic: Topic<'_>,
    run: impl AsyncFn(&Query) -> Checked + Copy + 'static,
) -> Checked<Action> {
    let filter = context.request.given("filter").map(Filter::parse).transpose();
    let (filter, subject) =
        (filter.map_err(invalid_filter)?.map(Rc::new), Subject::Topic(topic.name()));
    let lists_servers = matches!(topic, Topic::Service(servers::NAME));
    Action::sliced(context.request, vec![Need::Catalog], Some(subject), move |context| {
        let servers = lists_servers.then(|| servers(context)).flatten();
        let query = Query {
            registry: servers.unwrap_or_else(|| context.registry().snapshot()),
            argument: context.request.argument.clone(),
            filter: filter.clone(),
            tags: context
                .request
                .all("tag")
                .filter(|it| !it.is_empty())
                .map(String::from)
                .collect(),
            node_labels: context.request.all("node-meta").map(String::from).collect(),
            datacenter: context.settings.datacenter.clone(),
            caller: context.caller,
            budget: Rc::default(),
        };
        Ok(Stage::Encoding(Rc::clone(&query.budget), Box::pin(async move { run(&query).await })))
    })
}

impl Query {
    fn passes(&self, element: &impl Serialize) -> Checked<bool> {
        let Some(filter) = &self.filter else { return Ok(true) };
        filter.matches(&serde_json::to_value(element).unwrap_or_default()).map_err(invalid_filter)
    }

    /// Appends an element if it passes the filter. In an object, it has an id.
    pub async fn push(
        &self,
        sequence: &mut Sequence,
        id: Option<&str>,
        element: Option<impl Serialize>,
    ) -> Checked<()> {
        let mut json = Vec::new();
        if let Some(element) = element
            && self.passes(&element)?
        {
            json = to_json(element);
            if let Some(id) = id {
                json = [to_json(id), json].join(&b':');
            }
            sequence.push(&json)?;
        }
        self.budget.add(json.len()).await;
        Ok(())
    }

    /// Responds with an array. `None` stands for a record that was examined and omitted.
    pub async fn list(
        &self,
        elements: impl IntoIterator<Item = Option<impl Serialize>>,
    ) -> Checked {
        let mut array = Sequence::new("[");
        for element in elements {
            self.push(&mut array, None, element).await?;
        }
        Ok(array.finish("]"))
    }

    /// Returns the name of the client's node.
    pub fn agent(&self) -> String {
        self.registry.agent_at(&self.caller.to_string())
    }

    /// Returns a node if it has the labels in `node-meta`.
    fn node(&self, name: &str) -> Option<Versioned<&Node>> {
        let mut labels = self.node_labels.iter().map(|it| it.split_once(':').unwrap_or((it, "")));
        self.registry.node(name).filter(|node| {
            labels.all(|(name, value)| node.meta.get(name).is_some_and(|it| it == value))
        })
    }

    /// Returns the node of an instance, if both match `tag` and `node-meta`.
    fn node_of(&self, service: &Service) -> Option<Versioned<&Node>> {
        let has = |tag: &String| service.tags.iter().any(|it| it.eq_ignore_ascii_case(tag));
        self.node(&service.node).filter(|_| self.tags.iter().all(has))
    }

    fn check<'a>(&'a self, check: Versioned<&'a Check>) -> Option<impl Serialize> {
        self.node(&check.node).map(|_| views::check(check, &self.registry))
    }
}

fn named_service<'a>(context: &Context<'a>) -> Checked<Topic<'a>> {
    context.request.required("service name").map(Topic::Service)
}

fn named_node<'a>(context: &Context<'a>) -> Checked<Topic<'a>> {
    context.request.required("node name").map(Topic::Node)
}

pub fn nodes(context: &Context<'_>) -> Checked<Action> {
    query(context, Topic::Nodes, async |query| {
        let nodes = query.registry.all::<Node>().map(|it| query.node(&it.name));
        query.list(nodes.map(|it| Some(views::node(it?, &query.datacenter)))).await
    })
}

/// Returns a node with its instances: `by_id` in an object, or else in an array.
pub fn node(context: &Context<'_>, by_id: bool) -> Checked<Action> {
    query(context, named_node(context)?, async move |query| {
        let Some(node) = query.registry.node(&query.argument) else {
            return Ok(Response::json(()));
        };
        let node = to_json(views::node(node, &query.datacenter));
        let (start, end) = if by_id { (b"{", "}}") } else { (b"[", "]}") };
        let mut all =
            Sequence::new([br#"{"Node":"#, &node[..], br#","Services":"#, start].concat());
        for service in query.registry.on::<Service>(&query.argument) {
            query
                .push(&mut all, by_id.then_some(&service.id), Some(views::service(service)))
                .await?;
        }
        Ok(all.finish(end))
    })
}

pub fn services(context: &Context<'_>) -> Checked<Action> {
    query(context, Topic::Services, async |query| {
        let mut tags = BTreeMap::<_, BTreeSet<&String>>::new();
        for service in query.registry.all::<Service>() {
            if let Some(node) = query.node(&service.node)
                && query.passes(&views::instance(&node, service, &query.datacenter))?
            {
                tags.entry(&service.record.name).or_default().extend(&service.record.tags);
            }
            query.budget.spend(service.tags.iter().map(String::len).sum()).await;
        }
        Ok(Response::json(tags))
    })
}

pub fn instances(context: &Context<'_>) -> Checked<Action> {
    query(context, named_service(context)?, async |query| {
        let instances = query
            .registry
            .instances(&query.argument)
            .map(|it| Some(views::instance(query.node_of(&it)?.record, it, &query.datacenter)));
        query.list(instances).await
    })
}

pub fn health(context: &Context<'_>) -> Checked<Action> {
    let only_passing = context.request.boolean("passing")?.unwrap_or(false);
    query(context, named_service(context)?, async move |query| {
        let registry = &query.registry;
        let instances = registry.instances(&query.argument).map(|service| {
            let node = views::node(query.node_of(&service)?, &query.datacenter);
            let checks = registry.checks_of(&service).map(|it| {
                (!only_passing || it.status() == Status::Passing)
                    .then(|| views::check(it, registry))
            });
            let checks = checks.collect::<Option<Vec<_>>>()?;
            Some(object! { Node: node, Service: views::service(service), Checks: checks })
        });
        query.list(instances).await
    })
}

pub fn service_checks(context: &Context<'_>) -> Checked<Action> {
    query(context, named_service(context)?, async |query| {
        let mut sorted = BTreeMap::new();
        for service in query.registry.instances(&query.argument) {
            let checks = query.registry.checks_of(&service).filter(|it| !it.service.is_empty());
            sorted.extend(checks.map(|it| ((&it.record.node, &it.record.id), it)));
            query.budget.spend(0).await;
        }
        query.list(sorted.into_values().map(|it| query.check(it))).await
    })
}

pub fn node_checks(context: &Context<'_>) -> Checked<Action> {
    query(context, named_node(context)?, async |query| {
        query.list(query.registry.on(&query.argument).map(|it| query.check(it))).await
    })
}

pub fn checks_by_status(context: &Context<'_>) -> Checked<Action> {
    context.request.required("check state")?;
    query(context, Topic::Checks, async |query| {
        let has_status = |it: &Check| ["any", it.status().name()].contains(&&*query.argument);
        let checks = query.registry.all::<Check>();
        query.list(checks.map(|it| query.check(has_status(&it).then_some(it)?))).await
    })
}
