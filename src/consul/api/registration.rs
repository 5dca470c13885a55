//! The writes of `/v1/agent/` and `/v1/catalog/`.

use core::net::IpAddr;

use http::{HeaderName, HeaderValue, Method};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::CONSUL_CHECKS_MAX;
use kvorum_state::consul::Action::{
    EndMaintenance, RemoveCheck, RemoveNode, RemoveService, Renew, StartMaintenance,
};
use kvorum_state::consul::{
    Check, Node, Probe, Registration, SERF_HEALTH, Service, Status, TaggedAddress, Update,
};
use prost::Message;
use serde_json::Value;

use super::check_datacenter;
use crate::action::{Action, Context};
use crate::fields::{self, Field};
use crate::response::{Checked, Response};
use crate::target::{Target, is_own_machine};

/// Consul's shortest interval, and its default timeout.
const INTERVAL_MS_MIN: u64 = 1000;
const TIMEOUT_MS_DEFAULT: u64 = 10_000;

/// Consul keeps a critical instance for at least this long.
const CONSUL_DEREGISTER_MS_MIN: u64 = 60_000;

/// The fields of the checks that need an agent on the client's machine, or another protocol.
const UNSUPPORTED_CHECKS: [&str; 10] = [
    "Script",
    "Args",
    "ScriptArgs",
    "DockerContainerID",
    "GRPC",
    "H2PING",
    "UDP",
    "OSService",
    "AliasNode",
    "AliasService",
];

fn require(holds: bool, cause: &str) -> Checked<()> {
    if holds { Ok(()) } else { Err(Response::invalid(cause)) }
}

fn submit(subcommand: &[u8], message: &impl Message, caller: &str, name: &str) -> Checked<Action> {
    let is_agent = !caller.is_empty();
    let call = Call::encode_consul(&[b"CATALOG", subcommand, &message.encode_to_vec()]);
    Action::write(call, vec![name.into()], move |_, _| {
        Ok(if is_agent { Response::text(200, "") } else { Response::json(true) })
    })
}

fn submit_registration(it: &Registration) -> Checked<Action> {
    let id = it.service.as_ref().map(|it| &it.id).or(it.checks.first().map(|it| &it.id));
    let is_reserved = !it.caller.is_empty() && it.checks.iter().any(|it| it.id == SERF_HEALTH);
    require(!is_reserved, "Invalid check: the id serfHealth is reserved")?;
    submit(b"REGISTER", it, &it.caller, id.unwrap_or(&it.node.name))
}

/// Submits an update of the client's node, whose id is the argument.
fn submit_update(
    context: &Context<'_>,
    action: kvorum_state::consul::Action,
    update: Update,
) -> Checked<Action> {
    let (caller, id) = (context.caller.to_string(), context.request.argument.clone());
    let update = Update { action: action.into(), caller, id, ..update };
    submit(b"UPDATE", &update, &update.caller, &update.id)
}

fn of_agent(context: &Context<'_>, checks: Vec<Check>) -> Registration {
    Registration { caller: context.caller.to_string(), checks, ..Registration::default() }
}

/// Reads an instance, whose name is in the field `name`.
fn service(it: Field<'_>, name: &'static str) -> Checked<Service> {
    let has_proxy = it.get("Connect")?.get("SidecarService")?.exists();
    require(
        !has_proxy && matches!(it.text("Kind")?.as_str(), "" | "typical"),
        "kvorum does not support Connect",
    )?;
    let weights = it.get("Weights")?;
    let weight = |name| if weights.exists() { weights.short(name) } else { Ok(1) };
    let tagged = |it: Field<'_>| {
        Ok(TaggedAddress {
            tag: it.name.into(),
            address: it.text("Address")?,
            port: it.short("Port")?,
        })
    };
    let service = Service {
        node: String::new(),
        id: it.first_text(&["ID", name])?,
        name: it.text(name)?,
        address: it.text("Address")?,
        port: it.short("Port")?,
        tags: it.texts("Tags")?,
        meta: it.labels("Meta")?,
        // Go's client sends zeros for the weights that its caller has not set.
        passing_weight: weight("Passing")?.max(1),
        warning_weight: if weight("Passing")? == 0 { 1 } else { weight("Warning")? },
        enables_tag_override: it.flag("EnableTagOverride")?,
        tagged_addresses: it
            .get("TaggedAddresses")?
            .fields()?
            .map(tagged)
            .collect::<Checked<_>>()?,
    };
    require(!service.name.is_empty(), "Missing service name")?;
    require(
        !matches!(service.address.as_str(), "0.0.0.0" | "::" | "[::]"),
        "Invalid service address",
    )?;
    Ok(service)
}

fn status(name: &str) -> Checked<i32> {
    let invalid = || {
        Response::invalid(format!(
            "Invalid check status: '{name}'; use passing, warning or critical"
        ))
    };
    Status::parse(name).map(i32::from).ok_or_else(invalid)
}

/// Whether a field has anything but Go's zero values.
fn is_set(it: Field<'_>) -> bool {
    match it.value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_u64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(elements) => !elements.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    }
}

/// Returns the objects in `Check` and `Checks`, except for empty ones.
fn listed_checks(body: Field<'_>) -> Checked<Vec<Field<'_>>> {
    if body.get("Checks")?.elements()?.nth(CONSUL_CHECKS_MAX).is_some() {
        return Err(Response::text(
            413,
            format!("the body has more than {CONSUL_CHECKS_MAX} checks"),
        ));
    }
    let all = [body.get("Check")?].into_iter().chain(body.get("Checks")?.elements()?);
    Ok(all.filter(|it| it.fields().map_or(true, |mut fields| fields.any(is_set))).collect())
}

/// Reads a check whose status is only stored.
fn stored_check(it: Field<'_>) -> Checked<Check> {
    Ok(Check {
        id: it.first_text(&["CheckID", "ID", "Name"])?,
        name: it.text("Name")?,
        service: it.text("ServiceID")?,
        status: match it.text("Status")?.as_str() {
            "" => Status::Critical.into(),
            name => status(name)?,
        },
        output: it.text("Output")?,
        notes: it.text("Notes")?,
        ..Check::default()
    })
}

/// Reads a TTL, HTTP or TCP check.
fn active_check(context: &Context<'_>, it: Field<'_>) -> Checked<Check> {
    for name in UNSUPPORTED_CHECKS {
        if is_set(it.get(name)?) {
            return Err(Response::invalid(format!(
                "Invalid check: kvorum does not support {name}; use TTL, HTTP or TCP"
            )));
        }
    }
    let (ttl_ms, probe) = (it.ms("TTL")?, probe(context, it)?);
    require(
        ttl_ms > 0 || probe.is_some(),
        "Invalid check: TTL must be > 0 for TTL checks; set one of TTL, HTTP and TCP",
    )?;
    require(
        ttl_ms == 0 || probe.is_none(),
        "Invalid check: Interval and TTL cannot both be specified",
    )?;
    let deregister_ms = match (it.ms("DeregisterCriticalServiceAfter")?, &probe) {
        // Clients rely on Consul's minimum, and send less than the interval. A single failure, as
        // during their startup, must not remove them.
        (ms @ 1.., Some(probe)) => {
            let attempts = 2 + u64::from(probe.successes_before_passing.max(1));
            ms.max(CONSUL_DEREGISTER_MS_MIN.min(attempts * probe.interval_ms))
        }
        (ms, _) => ms,
    };
    Ok(Check { ttl_ms, probe, deregister_ms, ..stored_check(it)? })
}

fn probe(context: &Context<'_>, it: Field<'_>) -> Checked<Option<Probe>> {
    let target = it.first_text(&["HTTP", "TCP"])?;
    if target.is_empty() {
        return Ok(None);
    }
    require(it.ms("Interval")? > 0, "Invalid check: Interval must be > 0 for HTTP or TCP checks")?;
    let probe = Probe {
        target,
        is_http: is_set(it.get("HTTP")?),
        source: context.caller.to_string(),
        interval_ms: it.ms("Interval")?.max(INTERVAL_MS_MIN),
        timeout_ms: Some(it.ms("Timeout")?).filter(|ms| *ms > 0).unwrap_or(TIMEOUT_MS_DEFAULT),
        method: Some(it.text("Method")?).filter(|it| !it.is_empty()).unwrap_or("GET".into()),
        headers: headers(it.get("Header")?)?,
        body: it.text("Body")?,
        skips_verification: it.flag("TLSSkipVerify")?,
        server_name: it.text("TLSServerName")?,
        successes_before_passing: it.short("SuccessBeforePassing")?,
        failures_before_critical: it.short("FailuresBeforeCritical")?,
        ignores_redirects: it.flag("DisableRedirects")?,
    };
    require(probe.method.parse::<Method>().is_ok(), "Invalid check: Method is not an HTTP method")?;
    let target = Target::of(&probe).ok_or_else(|| {
        Response::invalid("Invalid check: HTTP must be a URL, and TCP must be HOST:PORT")
    })?;
    // The addresses of a host name are checked before each connection.
    if let Some(address) = target.address(context.caller) {
        let permitted = context.settings.check_networks.permit(context.caller, address);
        permitted.map_err(|cause| Response::invalid(format!("Invalid check: {cause}")))?;
    }
    Ok(Some(probe))
}

fn headers(all: Field<'_>) -> Checked<Vec<String>> {
    let mut lines = Vec::new();
    for header in all.fields()? {
        for value in header.elements()? {
            let (name, value) = (header.name, value.to_text()?);
            let is_valid =
                name.parse::<HeaderName>().is_ok() && value.parse::<HeaderValue>().is_ok();
            require(
                is_valid && lines.len() < 100,
                "Invalid check: a header is malformed, or there are more than 100",
            )?;
            lines.push(format!("{name}: {value}"));
        }
    }
    Ok(lines)
}

/// Adds the tagged addresses that Consul's agent derives from an IP address.
fn tag_address(service: &mut Service) {
    let tags = match service.address.parse() {
        Ok(IpAddr::V4(_)) => ["lan_ipv4", "wan_ipv4"],
        Ok(IpAddr::V6(_)) => ["lan_ipv6", "wan_ipv6"],
        Err(_) => return,
    };
    for tag in tags {
        if service.tagged_addresses.iter().all(|it| it.tag != tag) {
            let (address, port) = (service.address.clone(), service.port);
            service.tagged_addresses.push(TaggedAddress { tag: tag.into(), address, port });
        }
    }
}

pub fn add_service(context: &Context<'_>) -> Checked<Action> {
    let body = fields::parse(&context.request.body)?;
    let (mut service, listed) =
        (service(Field::root(&body), "Name")?, listed_checks(Field::root(&body))?);
    if !service.address.is_empty() && is_own_machine(&service.address) {
        service.address = context.caller.to_string();
    }
    tag_address(&mut service);
    let mut checks = Vec::new();
    for (number, it) in (1..).zip(&listed) {
        let id = match it.text("CheckID")? {
            id if !id.is_empty() => id,
            _ if listed.len() == 1 => format!("service:{}", service.id),
            _ => format!("service:{}:{number}", service.id),
        };
        let mut check = Check { id, service: service.id.clone(), ..active_check(context, *it)? };
        if check.name.is_empty() {
            check.name = format!("Service '{}' check", service.name);
        }
        checks.push(check);
    }
    let replaces_checks = context.request.boolean("replace-existing-checks")?.unwrap_or(false);
    submit_registration(&Registration {
        service: Some(service),
        replaces_checks,
        ..of_agent(context, checks)
    })
}

pub fn add_check(context: &Context<'_>) -> Checked<Action> {
    let body = fields::parse(&context.request.body)?;
    require(is_set(Field::root(&body).get("Name")?), "Missing check name")?;
    submit_registration(&of_agent(context, vec![active_check(context, Field::root(&body))?]))
}

pub fn remove(context: &Context<'_>, action: kvorum_state::consul::Action) -> Checked<Action> {
    context.request.required("ID")?;
    submit_update(context, action, Update::default())
}

pub fn renew(context: &Context<'_>, status: Status) -> Checked<Action> {
    let output = context.request.get("note").unwrap_or_default().to_owned();
    submit_update(context, Renew, Update { status: status.into(), output, ..Update::default() })
}

pub fn update_check(context: &Context<'_>) -> Checked<Action> {
    let body = fields::parse(&context.request.body)?;
    let it = Field::root(&body);
    submit_update(
        context,
        Renew,
        Update {
            status: status(&it.text("Status")?)?,
            output: it.text("Output")?,
            ..Update::default()
        },
    )
}

/// Starts or ends the maintenance of the instance in the argument, or else of the client's node.
pub fn maintain(context: &Context<'_>) -> Checked<Action> {
    let request = context.request;
    require(request.given("enable").is_some(), "Missing value for enable")?;
    if request.boolean("enable")? == Some(false) {
        return submit_update(context, EndMaintenance, Update::default());
    }
    let kind = if request.argument.is_empty() { "node" } else { "service" };
    let default = format!(
        "Maintenance mode is enabled for this {kind}, but no reason was provided. This is a \
         default message."
    );
    let output = request.given("reason").map_or(default, str::to_owned);
    submit_update(context, StartMaintenance, Update { output, ..Update::default() })
}

fn node_name(context: &Context<'_>, body: Field<'_>) -> Checked<String> {
    check_datacenter(&body.text("Datacenter")?, context.settings)?;
    require(is_set(body.get("Node")?), "Must provide node")?;
    body.text("Node")
}

pub fn register(context: &Context<'_>) -> Checked<Action> {
    let body = fields::parse(&context.request.body)?;
    let it = Field::root(&body);
    let node = Node {
        name: node_name(context, it)?,
        address: it.text("Address")?,
        id: it.text("ID")?,
        tagged_addresses: it.labels("TaggedAddresses")?,
        meta: it.labels("NodeMeta")?,
        is_agent: false,
    };
    let keeps_node = it.flag("SkipNodeUpdate")?;
    require(
        keeps_node || !node.address.is_empty(),
        "Must provide address if SkipNodeUpdate is not set",
    )?;
    let service = Some(it.get("Service")?)
        .filter(|it| it.exists())
        .map(|it| service(it, "Service"))
        .transpose()?;
    let mut checks = Vec::new();
    for listed in listed_checks(it)? {
        let (check, owner) = (stored_check(listed)?, listed.text("Node")?);
        require(!check.id.is_empty(), "Missing check name")?;
        require(owner.is_empty() || owner == node.name, "Invalid check: Node names another node")?;
        checks.push(check);
    }
    submit_registration(&Registration {
        node,
        keeps_node,
        service,
        checks,
        ..Registration::default()
    })
}

pub fn deregister(context: &Context<'_>) -> Checked<Action> {
    let body = fields::parse(&context.request.body)?;
    let it = Field::root(&body);
    let (node, id) = (node_name(context, it)?, it.first_text(&["ServiceID", "CheckID"])?);
    let action = match is_set(it.get("ServiceID")?) {
        true => RemoveService,
        false if id.is_empty() => RemoveNode,
        false => RemoveCheck,
    };
    // A misnamed id must not remove the whole node.
    for name in ["Service", "ServiceName", "Check", "Checks"] {
        let cause = format!("{name} selects nothing; use ServiceID or CheckID, or only Node");
        require(!id.is_empty() || !is_set(it.get(name)?), &cause)?;
    }
    let update = Update { action: action.into(), node, id, ..Update::default() };
    submit(b"UPDATE", &update, "", if update.id.is_empty() { &update.node } else { &update.id })
}
