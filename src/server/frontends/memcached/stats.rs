//! The `stats` command, which describes this node under memcached's names.

use kvorum_commands::acl::User;
use kvorum_commands::keyspace::Keyspace;
use kvorum_memcached::{Encoder, Failure, Keys, RequestResult, VERSION};
use kvorum_protocol::command::CallBuilder;
use kvorum_protocol::limits::KEYS_PER_REQUEST_MAX;
use kvorum_protocol::request::Read;
use kvorum_protocol::resp::parse_integer;
use kvorum_protocol::{ErrorCode, Request};

use super::{Exchange, MemcachedFrontend};
use crate::request::{Pause, TurnContext, refusal_response};

/// The size at which `stats cachedump` ends, as in memcached.
const DUMP_BYTES_SOFT: usize = 2 << 20;

impl MemcachedFrontend {
    /// Lists a group of statistics, which needs the permission for `INFO`, or for `SCAN` if it
    /// has keys. No request is pending.
    #[cold]
    pub(super) fn stats(
        &mut self,
        exchange: &mut Exchange<'_, '_>,
        mut words: Keys<'_>,
        scratch: &mut Vec<u8>,
    ) -> Result<(), Pause> {
        let group = words.next().unwrap_or_default();
        let mut call = CallBuilder::new(
            self.port.database,
            if group == b"cachedump" { b"SCAN" } else { b"INFO" },
            scratch,
        );
        call.push(b"0");
        let request = Request::Read(Read::Call(call.finish()));
        let mut message = String::new();
        let (turn, client) = (&mut *exchange.turn, &mut *exchange.client);
        let is_denied = !client.access.needs_login() && !client.permits(&request);
        if is_denied && !client.has_fresh_state(turn) {
            return Err(Pause::Password);
        }
        if let Some(denial) =
            client.access.is_restricted.then(|| client.authorize_request(turn, &request)).flatten()
        {
            refusal_response(&denial, &mut message);
            return self.refuse(exchange, ErrorCode::Denied, &message);
        }
        let mut encoder = Encoder { style: exchange.style, echo: b"", out: exchange.out };
        let mut outcome = RequestResult::Done(0);
        match group {
            b"" => self.describe_node(turn, &mut encoder),
            b"settings" => {
                encoder.statistic("maxbytes", self.memory_max(turn));
                encoder.statistic("maxconns", turn.server.config.connections_max);
                encoder.statistic("item_size_max", turn.server.limits().value_bytes_max);
                encoder.statistic("cas_enabled", "yes");
            }
            // All items are in the first slab class.
            b"items" if self.item_count(turn) > 0 => {
                encoder.statistic("items:1:number", self.item_count(turn));
                encoder.statistic("items:1:age", 0);
                encoder.statistic("items:1:evicted", turn.node.status().evicted);
            }
            b"slabs" if self.item_count(turn) > 0 => {
                encoder.statistic("1:used_chunks", self.item_count(turn));
                encoder.statistic("active_slabs", 1);
            }
            b"cachedump" if words.next() == Some(b"1") => {
                let count = words.next().and_then(parse_integer).filter(|count| *count > 0);
                self.list_keys(
                    turn,
                    client.access.rules(),
                    count.unwrap_or(i64::MAX),
                    &mut encoder,
                );
            }
            b"reset" => self.port.statistics.reset(),
            b"items" | b"slabs" | b"sizes" | b"conns" | b"extstore" | b"detail" | b"cachedump" => {}
            _ => outcome = RequestResult::Failed(Failure::UnknownCommand),
        }
        self.reply(exchange, outcome);
        Ok(())
    }

    fn list_keys(
        &self,
        turn: &TurnContext<'_>,
        user: Option<&User>,
        mut count: i64,
        encoder: &mut Encoder<'_>,
    ) {
        let (view, end) =
            (turn.node.state().view(self.port.database), encoder.out.len() + DUMP_BYTES_SOFT);
        view.scan(0, KEYS_PER_REQUEST_MAX, &mut |key, found| {
            if let Some(len) = found.value.string_len()
                && count > 0
                && user.is_some_and(|user| user.may_read(self.port.database, key))
                && encoder.out.len() < end
            {
                encoder.listed_key(key, len, found.deadline.map_or(0, |it| it.0 / 1000));
                count -= 1;
            }
        });
    }

    fn describe_node(&self, turn: &TurnContext<'_>, encoder: &mut Encoder<'_>) {
        let (status, database) = (turn.node.status(), self.port.database);
        encoder.statistic("pid", std::process::id());
        encoder.statistic("uptime", self.port.statistics.uptime_s.get());
        encoder.statistic("time", turn.now.wall_ms / 1000);
        encoder.statistic("version", VERSION);
        encoder.statistic("kvorum_version", env!("CARGO_PKG_VERSION"));
        encoder.statistic("pointer_size", usize::BITS);
        encoder.statistic("threads", 1);
        encoder.statistic("max_connections", turn.server.config.connections_max);
        self.port.statistics.list(|name, count| encoder.statistic(name, count));
        encoder.statistic("bytes_read", turn.server.counters.input_bytes);
        encoder.statistic("bytes_written", turn.server.counters.output_bytes);
        encoder.statistic("limit_maxbytes", self.memory_max(turn));
        let own = turn.node.replicated().gauges().database(database);
        let bytes = own.limit.bytes_max.map_or(status.memory_bytes as u64, |_| own.bytes);
        encoder.statistic("bytes", bytes);
        encoder.statistic("curr_items", self.item_count(turn));
        encoder.statistic("evictions", status.evicted);
    }

    fn item_count(&self, turn: &TurnContext<'_>) -> usize {
        turn.node.state().reported_count(self.port.database).keys
    }

    fn memory_max(&self, turn: &TurnContext<'_>) -> u64 {
        let own = turn.node.replicated().gauges().database(self.port.database).limit.bytes_max;
        own.or(turn.node.config().memory_total()).unwrap_or_default()
    }
}
