//! Reads the definitions of checks.

use http::{HeaderName, HeaderValue, Method};
use kvorum_protocol::limits::{CONSUL_CHECKS_MAX, CONSUL_OUTPUT_BYTES_MAX};
use kvorum_state::consul::{Check, Probe, Status};
use serde_json::{Map, Value};

use super::views;
use crate::action::Context;
use crate::fields::{Field, is_set, require};
use crate::response::{Checked, Response};
use crate::target::Target;

/// Consul's shortest interval, and its default timeout.
const INTERVAL_MS_MIN: u64 = 1000;
const TIMEOUT_MS_DEFAULT: u64 = 10_000;

/// Consul keeps a critical instance for at least this long.
const CONSUL_DEREGISTER_MS_MIN: u64 = 60_000;

/// The fields of the checks that need an agent on the client's machine, or another protocol.
const UNSUPPORTED_CHECKS: [&str; 9] = [
    "Script",
    "Args",
    "ScriptArgs",
    "DockerContainerID",
    "H2PING",
    "UDP",
    "OSService",
    "AliasNode",
    "AliasService",
];

pub fn status(name: &str) -> Checked<i32> {
    let invalid = || {
        Response::invalid(format!(
            "Invalid check status: '{name}'; use passing, warning or critical"
        ))
    };
    Status::parse(name).map(i32::from).ok_or_else(invalid)
}

/// Returns the objects in `Check` and `Checks`, except for empty ones.
pub fn listed_checks(body: Field<'_>) -> Checked<Vec<Field<'_>>> {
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
pub fn stored_check(it: Field<'_>) -> Checked<Check> {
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
        definition: definition(it.get("Definition")?)?,
        ..Check::default()
    })
}

/// Returns the JSON of a stored check's definition. It has only valid values, because one that Go's
/// client cannot decode would fail every list of checks.
fn definition(it: Field<'_>) -> Checked<String> {
    let mut all = Map::new();
    let mut put = |name: &'static str, value: Value| {
        all.extend(is_set(Field { name, value: &value }).then(|| (name.into(), value)));
    };
    for name in ["HTTP", "Method", "Body", "TCP", "GRPC", "TLSServerName"] {
        put(name, it.text(name)?.into());
    }
    for name in ["TLSSkipVerify", "TCPUseTLS", "GRPCUseTLS"] {
        put(name, it.flag(name)?.into());
    }
    for name in ["Interval", "Timeout", "DeregisterCriticalServiceAfter"] {
        let ms = it.ms(name)?.min(u32::MAX.into());
        put(name, (ms > 0).then(|| views::duration(ms)).into());
    }
    let header = it.get("Header")?;
    put("Header", headers(header).map(|_| header.value.clone())?);
    Ok(if all.is_empty() { String::new() } else { Value::from(all).to_string() })
}

/// Reads a TTL, HTTP, TCP or gRPC check.
pub fn active_check(context: &Context<'_>, it: Field<'_>) -> Checked<Check> {
    for name in UNSUPPORTED_CHECKS {
        if is_set(it.get(name)?) {
            return Err(Response::invalid(format!(
                "Invalid check: kvorum does not support {name}; use TTL, HTTP, TCP or GRPC"
            )));
        }
    }
    let (ttl_ms, probe) = (it.ms("TTL")?, probe(context, it)?);
    require(
        ttl_ms > 0 || probe.is_some(),
        "Invalid check: TTL must be > 0 for TTL checks; set one of TTL, HTTP, TCP and GRPC",
    )?;
    require(
        ttl_ms == 0 || probe.is_none(),
        "Invalid check: Interval and TTL cannot both be specified",
    )?;
    let deregister_ms = match (it.ms("DeregisterCriticalServiceAfter")?, &probe) {
        // Clients rely on Consul's minimum, and send a few seconds.
        (ms @ 1.., _) if !context.settings.has_exact_timers => ms.max(CONSUL_DEREGISTER_MS_MIN),
        // A single failure, as during the client's startup, must not remove it.
        (ms @ 1.., Some(probe)) => {
            let attempts = 2 + u64::from(probe.successes_before_passing.max(1));
            ms.max(CONSUL_DEREGISTER_MS_MIN.min(attempts * probe.interval_ms))
        }
        (ms, _) => ms,
    };
    // As in Consul, a check can only lower the limit.
    let output_bytes_max = it.number("OutputMaxSize")?.min(CONSUL_OUTPUT_BYTES_MAX as u64);
    let output_bytes_max = output_bytes_max.try_into().expect("the limit is small");
    Ok(Check { ttl_ms, probe, deregister_ms, output_bytes_max, ..stored_check(it)? })
}

fn probe(context: &Context<'_>, it: Field<'_>) -> Checked<Option<Probe>> {
    let target = it.first_text(&["HTTP", "TCP", "GRPC"])?;
    if target.is_empty() {
        return Ok(None);
    }
    require(it.ms("Interval")? > 0, "Invalid check: Interval must be > 0 for HTTP or TCP checks")?;
    let is_grpc = it.first_text(&["HTTP", "TCP"])?.is_empty();
    let probe = Probe {
        is_grpc,
        uses_tls: it.flag(if is_grpc { "GRPCUseTLS" } else { "TCPUseTLS" })?,
        failures_before_warning: it.short("FailuresBeforeWarning")?,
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
        Response::invalid("Invalid check: HTTP must be a URL, and TCP and GRPC must be HOST:PORT")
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
