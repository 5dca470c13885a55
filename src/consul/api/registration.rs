//! The writes of `/v1/agent/` and `/v1/catalog/`.

use core::net::IpAddr;

use kvorum_protocol::command::Call;
use kvorum_state::consul::Action::{
    EndMaintenance, NameNode, RemoveCheck, RemoveNode, RemoveService, Renew, StartMaintenance,
};
use kvorum_state::consul::{
    Check, Node, Registration, SERF_HEALTH, Service, Status, TaggedAddress, Update,
};
use prost::Message;

use super::check_datacenter;
use super::checks::{active_check, listed_checks, status, stored_check};
use crate::action::{Action, Context};
use crate::fields::{self, Field, is_set, require};
use crate::response::{Checked, Response};
use crate::target::is_own_machine;

fn submit(subcommand: &[u8], message: &impl Message, caller: &str, name: &str) -> Checked<Action> {
    let is_agent = !caller.is_empty();
    let call = Call::encode_consul(&[b"CATALOG", subcommand, &message.encode_to_vec()]);
    Action::write(call, vec![name.into()], move |_, _| {
        Ok(if is_agent { Response::text(200, "") } else { Response::json(true) })
    })
}

fn submit_registration(context: &Context<'_>, it: Registration) -> Checked<Action> {
    let it = &Registration { user: context.user.to_owned(), ..it };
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
    let update =
        Update { action: action.into(), caller, id, user: context.user.to_owned(), ..update };
    submit(b"UPDATE", &update, &update.caller, &update.id)
}

fn of_agent(context: &Context<'_>, checks: Vec<Check>) -> Registration {
    Registration { caller: context.caller.to_string(), checks, ..Registration::default() }
}

/// Reads an instance, whose name is in the field `name`.
fn service(it: Field<'_>, name: &'static str) -> Checked<Service> {
    for name in ["Namespace", "Partition"] {
        let cause = "kvorum does not support namespaces or partitions";
        require(matches!(it.text(name)?.as_str(), "" | "default"), cause)?;
    }
    require(!is_set(it.get("Ports")?), "kvorum does not support Ports; use Port")?;
    let connect = it.get("Connect")?;
    let has_proxy = connect.get("SidecarService")?.exists() || connect.flag("Native")?;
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
        socket_path: it.text("SocketPath")?,
        callers: Vec::new(),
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
    // An instance that listens only on IPv6 cannot be reached at an IPv4 address.
    let is_other_family = service.address.contains(':') && context.caller.is_ipv4();
    if !service.address.is_empty() && is_own_machine(&service.address) && !is_other_family {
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
    submit_registration(
        context,
        Registration { service: Some(service), replaces_checks, ..of_agent(context, checks) },
    )
}

pub fn add_check(context: &Context<'_>) -> Checked<Action> {
    let body = fields::parse(&context.request.body)?;
    require(is_set(Field::root(&body).get("Name")?), "Missing check name")?;
    submit_registration(
        context,
        of_agent(context, vec![active_check(context, Field::root(&body))?]),
    )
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

/// Names the client's node, which in Consul is a setting of its agent.
pub fn name_node(context: &Context<'_>) -> Checked<Action> {
    let id = Field::root(&fields::parse(&context.request.body)?).text("NodeName")?;
    require(!id.is_empty(), r#"Missing NodeName: send {"NodeName": "NAME"}"#)?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |it: &str| (1..64).contains(&it.len()) && it.bytes().all(is_plain);
    require(id.split('.').all(is_label), "Invalid NodeName: use a DNS name, such as web1")?;
    let (caller, user) = (context.caller.to_string(), context.user.to_owned());
    let update = Update { action: NameNode.into(), caller, id, user, ..Update::default() };
    submit(b"UPDATE", &update, &update.caller, &update.id)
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
    submit_registration(
        context,
        Registration { node, keeps_node, service, checks, ..Registration::default() },
    )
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
    let user = context.user.to_owned();
    let update = Update { action: action.into(), node, id, user, ..Update::default() };
    submit(b"UPDATE", &update, "", if update.id.is_empty() { &update.node } else { &update.id })
}
