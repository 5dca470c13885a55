//! `/v1/kv/` and `/v1/txn`.

use std::ops::ControlFlow;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kvorum_commands::consul::{Operation, Verb};
use kvorum_protocol::limits::CONSUL_OPERATIONS_MAX;
use kvorum_state::consul::TxnResult;
use prost::Message;

use crate::action::{Action, Context, Listing, Need, Stage, entry};
use crate::fields::{self, Field};
use crate::request::Request;
use crate::response::{Checked, Response, object};
use crate::waits::Subject;

pub fn get(&Context { request, .. }: &Context<'_>) -> Checked<Action> {
    let key = || request.argument.clone();
    if request.has("recurse") || request.has("keys") {
        return Action::sliced(
            request,
            vec![Need::Listing(key())],
            Some(Subject::Prefix(key())),
            |context| Ok(Stage::Listing(Box::new(Listing::new(context)))),
        );
    }
    request.required("key name")?;
    Action::read(request, vec![Need::Key(key())], Some(Subject::Key(key())), |context| {
        let (keys, key) = (context.keys()?, &context.request.argument);
        Ok(match keys.get(key) {
            None => Response::text(404, ""),
            Some(item) if context.request.has("raw") => Response::text(200, item.value()),
            Some(item) => Response::json([entry(key, item.value(), &keys.facts(item))]),
        })
    })
}

/// Whether the key of a request exists, or any key with its prefix.
pub fn exist(context @ &Context { request, .. }: &Context<'_>) -> Checked<bool> {
    let keys = context.keys()?;
    let mut is_found = keys.get(&request.argument).is_some();
    if request.has("recurse") || request.has("keys") {
        keys.range(&request.argument, None, |_, _| {
            is_found = true;
            ControlFlow::Break(())
        });
    }
    Ok(is_found)
}

/// Returns the verb of the only one of these parameters that is present.
fn select(request: &Request, default: Verb, choices: &[(&'static str, Verb)]) -> Checked<Verb> {
    let mut present = choices.iter().filter(|(name, _)| request.has(name));
    match (present.next(), present.next()) {
        (Some((one, _)), Some((other, _))) => {
            Err(Response::invalid(format!("Conflicting flags: {one} and {other}")))
        }
        (choice, _) => Ok(choice.map_or(default, |(_, verb)| *verb)),
    }
}

pub fn put(context: &Context<'_>) -> Checked<Action> {
    let request = context.request;
    let choices = [("cas", Verb::Cas), ("acquire", Verb::Lock), ("release", Verb::Unlock)];
    let operation = Operation {
        verb: select(request, Verb::Set, &choices)?,
        value: request.body.as_slice().into(),
        flags: request.number("flags")?.unwrap_or(0),
        session: request.get("acquire").or(request.get("release")).unwrap_or_default().into(),
        ..Operation::default()
    };
    write_one(context, operation)
}

pub fn delete(context: &Context<'_>) -> Checked<Action> {
    let verb = select(
        context.request,
        Verb::Delete,
        &[("recurse", Verb::DeleteTree), ("cas", Verb::DeleteCas)],
    )?;
    write_one(context, Operation { verb, ..Operation::default() })
}

fn write_one(context: &Context<'_>, operation: Operation<'_>) -> Checked<Action> {
    let (key, index) =
        (context.request.argument.as_str().into(), context.request.number("cas")?.unwrap_or(0));
    let operation = Operation { key, index, ..operation };
    validate(context, &operation)?;
    write(context, &[operation], |mut outcome| match outcome.failures.pop() {
        Some(failure) if !failure.is_conflict => Response::text(500, failure.cause),
        failure => Response::json(failure.is_none()),
    })
}

fn validate(
    context: &Context<'_>,
    Operation { verb, key, value, .. }: &Operation<'_>,
) -> Checked<()> {
    let limits = context.settings.limits;
    for (what, bytes, limit) in
        [("key", key.len(), limits.key_bytes_max), ("value", value.len(), limits.value_bytes_max)]
    {
        if bytes > limit {
            return Err(Response::text(
                413,
                format!(
                    "a {what} is too large ({bytes} > {limit} bytes); raise --{what}-bytes-max"
                ),
            ));
        }
    }
    if key.is_empty() && !verb.is_tree() {
        Err(Response::invalid("Missing key name"))
    } else {
        Ok(())
    }
}

fn write(
    context: &Context<'_>,
    operations: &[Operation<'_>],
    respond: fn(TxnResult) -> Response,
) -> Checked<Action> {
    // In a divided store, the leader would reply with a redirect.
    context.keys()?;
    let names = operations.iter().map(|it| it.key.to_string()).collect();
    Action::write(
        Operation::encode_all(context.settings.database, operations),
        names,
        move |_, result| {
            TxnResult::decode(result)
                .map(respond)
                .map_err(|cause| Response::text(500, cause.to_string()))
        },
    )
}

pub fn transact(context: &Context<'_>) -> Checked<Action> {
    let body = fields::parse(&context.request.body)?;
    let count = body.as_array().ok_or_else(|| Field::root(&body).mismatch("an array"))?.len();
    if count > CONSUL_OPERATIONS_MAX {
        return Err(Response::text(
            413,
            format!("Transaction contains too many operations ({count} > {CONSUL_OPERATIONS_MAX})"),
        ));
    }
    let operations: Vec<_> =
        Field::root(&body).elements()?.map(operation).collect::<Checked<_>>()?;
    operations.iter().try_for_each(|it| validate(context, it))?;
    if operations.iter().any(|it| it.verb.writes()) {
        return write(context, &operations, describe);
    }
    let need = |it: &Operation<'_>| {
        if it.verb.is_tree() {
            Need::Tree(it.key.to_string())
        } else {
            Need::Key(it.key.to_string())
        }
    };
    Action::read(context.request, operations.iter().map(need).collect(), None, move |context| {
        context.keys()?.read(&operations).map(describe).map_err(Response::of_error)
    })
}

fn operation(element: Field<'_>) -> Checked<Operation<'static>> {
    let it = element.get("KV")?;
    if !it.exists() {
        return Err(Response::invalid("kvorum supports only KV operations in a transaction"));
    }
    let (verb, value) = (it.text("Verb")?, it.get("Value")?);
    // Tools such as base64(1) wrap their lines.
    let bytes = BASE64_STANDARD.decode(value.to_text()?.lines().collect::<String>());
    Ok(Operation {
        verb: Verb::parse(verb.as_bytes())
            .ok_or_else(|| Response::invalid(format!("unknown KV verb {verb:?}")))?,
        key: it.text("Key")?.into(),
        value: bytes.map_err(|_| value.mismatch("base64"))?.into(),
        flags: it.number("Flags")?,
        index: it.number("Index")?,
        session: it.text("Session")?.into(),
    })
}

fn describe(TxnResult { results, failures }: TxnResult) -> Response {
    if failures.is_empty() {
        let results = results.iter().map(|it| object! { KV: entry(&it.key, &it.value, &it.facts) });
        return Response::json(object! { Results: results.collect::<Vec<_>>(), Errors: () });
    }
    let errors = failures.iter().map(|it| object! { OpIndex: it.position, What: &it.cause });
    let mut response = Response::json(object! { Results: (), Errors: errors.collect::<Vec<_>>() });
    response.status = 409;
    response
}
