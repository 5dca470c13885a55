//! HTTP/1.1 on the Consul port: receives one request at a time, and sends its response.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use kvorum_consul::{Request, Response, Route};
use kvorum_core::Instant;
use kvorum_http::{Body, Refused};

use super::credentials::Credentials;
use super::exchange::Exchange;
use super::queue::Reply;
use super::scope::{Scope, Shared, Step};
use crate::service::{Access, Client, Freshness, Host, Pause};

/// A body must arrive in this time, plus one second for each of this many bytes.
const BODY_TIMEOUT: Duration = Duration::from_mins(1);
const BODY_BYTES_PER_SECOND: usize = 16 << 10;

/// One client of the port.
pub struct Connection {
    /// The address of its node.
    caller: IpAddr,
    credentials: Credentials,
    current: Option<Box<Current>>,
    /// When it must be served without an event.
    pub timer: Instant,
}

/// A request whose head has arrived.
struct Current {
    route: &'static Route,
    request: Request,
    body: Body,
    began: Instant,
    keeps_alive: bool,
    /// Whether the client waits for `100 Continue`.
    expects_continue: bool,
    /// The barrier that precedes the check of a new token, or a denial.
    users: Freshness,
    /// Its user, once the token is checked.
    access: Option<Access>,
    /// Present once the body is complete.
    exchange: Option<Exchange>,
    /// Its stamp for the latency metrics.
    stamp: Option<u32>,
}

fn malformed(refused: Refused) -> Response {
    match refused {
        Refused::TooLarge => {
            Response::text(413, "the URL and the headers exceed 16 KiB or 100 lines")
        }
        _ => Response::text(
            400,
            "malformed HTTP request; this port (--consul-listen) serves Consul clients only",
        ),
    }
}

/// Consumes the rest of an unused body. Returns false if it has not arrived.
fn skip(mut body: Body, input: &mut &[u8]) -> bool {
    body.decode(input, |_| {}).is_ok() && body.is_complete()
}

/// Sends a response. Returns the pause if no other response can follow at once.
fn respond(
    shared: &mut Shared,
    route: Option<&Route>,
    response: Response,
    keeps_alive: bool,
    out: &mut Vec<u8>,
) -> Result<(), Pause> {
    let (method, path) = route.map_or(("", ""), |route| (route.method, route.path));
    *shared.responses.entry((method, path, response.status)).or_default() += 1;
    let keeps_alive = keeps_alive && !shared.is_draining && !shared.is_evacuating;
    shared.pieces = response.encode(keeps_alive, out);
    match keeps_alive {
        true if shared.pieces.is_empty() => Ok(()),
        true => Err(Pause::Output),
        false => Err(Pause::Close),
    }
}

impl Connection {
    pub fn new(client: &Client<'_>, shared: &Shared) -> Connection {
        let source = client.endpoint.addresses[0].parse::<SocketAddr>();
        let caller =
            shared.settings.node_address(source.expect("the port has only TCP clients").ip());
        Connection {
            caller,
            credentials: Credentials::default(),
            current: None,
            timer: Instant::NEVER,
        }
    }

    /// Returns the memory of the current request's body, and of its incomplete response.
    pub fn held_bytes(&self) -> (usize, usize) {
        self.current.as_ref().map_or((0, 0), |it| {
            (it.request.body.capacity(), it.exchange.as_ref().map_or(0, Exchange::held_bytes))
        })
    }

    pub fn on_reply(&mut self, reply: Reply) {
        let Some(current) = &mut self.current else { return };
        match &mut current.exchange {
            Some(exchange) => exchange.on_reply(reply),
            // Without a quorum the applied users decide, so that stale reads still work.
            None => current.users = Freshness::Confirmed,
        }
    }

    pub fn close(self, shared: &mut Shared, id: u64) {
        self.current.and_then(|it| it.exchange).into_iter().for_each(|it| it.end(shared, id));
    }

    /// Begins or continues a request.
    ///
    /// # Errors
    /// The reason why the connection cannot go on now.
    pub fn serve(
        &mut self,
        host: &mut Host<'_>,
        client: &mut Client<'_>,
        shared: &mut Shared,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        self.timer = Instant::NEVER;
        let Some(mut current) = self.current.take() else {
            return if out.len() < client.output_end(host) {
                self.begin(host, client.id(), shared, input, out)
            } else {
                Err(Pause::Output)
            };
        };
        let mut response = match self.advance(&mut current, host, client, shared, input, out) {
            Ok(Step::Done(response)) | Err(response) => response,
            Ok(Step::Wait(pause, timer)) => {
                self.current = Some(current);
                self.timer = timer;
                return Err(pause);
            }
        };
        let Current { route, request, body, keeps_alive, exchange, stamp, .. } = *current;
        exchange.into_iter().for_each(|it| it.finish(host, shared, client.id()));
        stamp.into_iter().for_each(|stamp| host.end_timing(stamp));
        if request.has("pretty") {
            response.indent();
        }
        respond(shared, Some(route), response, keeps_alive && skip(body, input), out)
    }

    fn begin(
        &mut self,
        host: &mut Host<'_>,
        id: u64,
        shared: &mut Shared,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        let parsed = if input.is_empty() { Ok(None) } else { kvorum_http::Request::parse(input) };
        let (head, length) = match parsed {
            Ok(Some(parsed)) => parsed,
            Ok(None) if shared.is_draining && input.is_empty() => return Err(Pause::Close),
            Ok(None) => return Err(Pause::NeedMore { at_least: input.len() + 1 }),
            Err(refused) => return respond(shared, None, malformed(refused), false, out),
        };
        *input = &input[length..];
        host.count_request();
        let (body, settings) = (Body::of(&head), &shared.settings);
        let found = Route::find(&head, settings);
        let (route, request) = match found
            .and_then(|it| it.0.check_body(head.body_bytes, settings).map(|()| it))
        {
            Ok(found) => found,
            Err(response) => {
                // The client of a HEAD would take the body for the next response.
                let keeps_alive = head.keeps_alive && head.method != "HEAD" && skip(body, input);
                return respond(shared, None, response, keeps_alive, out);
            }
        };
        let awaits_users =
            !route.is_public() && self.credentials.needs_barrier(host, &request.token);
        if awaits_users {
            shared.queue.barrier(id);
        }
        self.current = Some(Box::new(Current {
            route,
            request,
            body,
            began: host.now(),
            keeps_alive: head.keeps_alive,
            expects_continue: head.lists("expect", "100-continue") && !head.is_http_1_0,
            users: if awaits_users { Freshness::Awaited } else { Freshness::Unknown },
            access: route.is_public().then(|| host.users().anonymous_access()),
            exchange: None,
            stamp: None,
        }));
        Ok(())
    }

    fn advance(
        &mut self,
        current: &mut Current,
        host: &mut Host<'_>,
        client: &mut Client<'_>,
        shared: &mut Shared,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Step, Response> {
        if current.users == Freshness::Awaited {
            return Ok(Step::Wait(Pause::Replies, Instant::NEVER));
        }
        if !current.route.is_public()
            && !current.exchange.as_ref().is_some_and(Exchange::is_submitted)
        {
            current.access = self.credentials.identify(host, client, &current.request.token)?;
        }
        if current.access.is_some()
            && !current.body.is_complete()
            && let Some(step) = current.receive(host, client, shared, input, out)?
        {
            return Ok(step);
        }
        let Current { route, request, access: Some(access), exchange, stamp, users, began, .. } =
            current
        else {
            return Ok(Step::Wait(Pause::Password, Instant::NEVER));
        };
        let mut scope = Scope { host, client, shared, route, request, access, caller: self.caller };
        let exchange = match exchange {
            Some(exchange) => exchange,
            None => {
                if route.uses_keys() {
                    let deadline = began.after(scope.host.node().config().quorum_timeout);
                    if !scope.shared.has_database && scope.host.now() < deadline {
                        return Ok(Step::Wait(Pause::Replies, deadline));
                    }
                    scope.check_database()?;
                }
                let action = route.plan(&scope.context())?;
                if *users == Freshness::Unknown
                    && scope.host.node().may_lag()
                    && !scope.permits(&action)
                {
                    *users = Freshness::Awaited;
                    scope.shared.queue.barrier(scope.client.id());
                    return Ok(Step::Wait(Pause::Replies, Instant::NEVER));
                }
                let new = exchange.insert(Exchange::new(&mut scope, action)?);
                *stamp = new.timed_class().map(|class| scope.host.start_timing(class));
                new
            }
        };
        exchange.advance(&mut scope)
    }
}

impl Current {
    /// Consumes the available part of the body. Returns the wait for the rest, if there is any.
    fn receive(
        &mut self,
        host: &Host<'_>,
        client: &Client<'_>,
        shared: &Shared,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<Step>, Response> {
        let (held, bytes) = (self.request.body.capacity(), &mut self.request.body);
        if let Err(refused) = self.body.decode(input, |data| bytes.extend_from_slice(data)) {
            self.keeps_alive = false;
            return Err(malformed(refused));
        }
        self.route.check_body(bytes.len(), &shared.settings)?;
        if self.body.is_complete() {
            return Ok(None);
        }
        if bytes.len() > client.input_bytes_max(host, held) {
            return Err(Response::text(
                429,
                "the memory limit for incomplete requests is reached; try again later",
            ));
        }
        if std::mem::take(&mut self.expects_continue) {
            out.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
        }
        let deadline = self.began.after(
            BODY_TIMEOUT + Duration::from_secs((bytes.len() / BODY_BYTES_PER_SECOND) as u64),
        );
        match host.now() < deadline {
            true => Ok(Some(Step::Wait(Pause::NeedMore { at_least: input.len() + 1 }, deadline))),
            false => Err(Response::text(408, "the body has not arrived in time")),
        }
    }
}
