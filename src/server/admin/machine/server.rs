//! The threads of a machine's endpoint. One serves the connections. Each path that needs the
//! members has a further one, so that scrapes and the page cannot delay a probe.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Instant;

use kvorum_http::{CONNECTIONS_MAX, Exchange, HttpServer, Request, Response};
use kvorum_protocol::shards::ROOT;

use super::fetch::Cache;
use super::{MachineMonitor, health, metrics, page};
use crate::admin::health::answer;
use crate::admin::pages::{self, parameter};
use crate::admin::server::ReadOnly;
use crate::listener::Listener;
use crate::threads;

const PATHS: [&str; 5] = ["/metrics", "/livez", "/readyz", "/status.json", "/history.json"];

impl MachineMonitor {
    /// Serves `listener` until the process exits.
    pub(crate) fn serve(&self, listener: Listener) -> io::Result<()> {
        let mut http = HttpServer::new(Some(listener), Arc::new(ReadOnly))?;
        let mut queues = BTreeMap::new();
        for path in PATHS {
            let (queue, requests) = sync_channel::<(Exchange, Instant)>(CONNECTIONS_MAX);
            let (monitor, mut cache) = (self.clone(), Cache::default());
            threads::spawn("kvorum-http", move || {
                for (exchange, arrived_at) in requests {
                    let response = monitor.answer(path, &exchange.request, arrived_at, &mut cache);
                    exchange.respond(response);
                }
            })?;
            queues.insert(path, queue);
        }
        let route = move || {
            for exchange in std::iter::from_fn(|| http.receive(None)).flatten() {
                let path = exchange.request.path.clone();
                match queues.get(path.as_str()) {
                    // If the queue is full, the dropped exchange responds with 503.
                    Some(queue) => drop(queue.try_send((exchange, Instant::now()))),
                    None => exchange.respond(pages::file(&path)),
                }
            }
        };
        threads::spawn("kvorum-http", route).map(drop)
    }

    fn answer(
        &self,
        path: &'static str,
        request: &Request,
        arrived_at: Instant,
        cache: &mut Cache,
    ) -> Response {
        let chosen = parameter(request, "group");
        let Ok(group) = chosen.map_or(Ok(ROOT), str::parse) else {
            return Response::text("400 Bad Request", "expected a number, as in ?group=2\n");
        };
        let machine = self.lock().clone();
        let is_partial = path.ends_with(".json") || path == "/readyz" && chosen.is_some();
        let groups = if is_partial { [ROOT, group].into() } else { machine.groups() };
        let queries = groups.into_iter().map(|group| {
            (group, if path == "/readyz" { health::ready_path(&machine, group) } else { path })
        });
        let replies = cache.fetch(&machine, queries, arrived_at);
        let is_verbose = parameter(request, "verbose").is_some();
        match path {
            "/metrics" => pages::exposition(metrics::print(&machine, &replies)),
            "/livez" => answer("livez", &health::live(&replies), is_verbose),
            "/readyz" => answer("readyz", &health::ready(&machine, &replies), is_verbose),
            "/status.json" => page::status(&machine, &replies, group),
            _ => {
                let (code, history) = page::of_member(&replies, group);
                Response::json(code, &history)
            }
        }
    }
}
