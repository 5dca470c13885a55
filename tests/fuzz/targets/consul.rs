//! Two replicas agree on the writes of Consul's HTTP API. DNS replies are well-formed and fit their
//! transport, and a zone that follows the journal equals one that is rebuilt.
//!
//! Each line of the input is tried as a DNS message, a filter, a duration, and a request of the
//! form `METHOD PATH BODY`.
#![no_main]

use kvorum_consul::dns::{Code, Feed, Responder, Transport};
use kvorum_consul::filter::Filter;
use kvorum_consul::{Action, Context, Rendering, Response, Route, Settings, Slice, parse_duration};
use kvorum_core::state::consul::Registry;
use kvorum_core::state::store::Store;
use kvorum_core::state::store::tier::Waiter;
use kvorum_fuzz::cluster::Cluster;
use kvorum_fuzz::{LIMITS, bounded, decoder_bytes};
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::{MemberList, NodeId};
use libfuzzer_sys::fuzz_target;
use serde_json::json;
use simple_dns::{Packet, TYPE};

fuzz_target!(|input: &[u8]| {
    bounded((16 << 20) + 64 * decoder_bytes(input), || run(input));
});

fn run(input: &[u8]) {
    let (mut cluster, mut feed) = (Cluster::new(NEWEST), Feed::default());
    let [mut following, mut rebuilt] = [1, 2].map(|seed| Responder::new("dc1".into(), seed));
    let instance = json!({ "Service": { "Port": 80, "Tags": ["a"], "Meta": { "a": "b" } } });
    for line in input.split(|byte| *byte == b'\n').take(64) {
        let text = String::from_utf8_lossy(line);
        _ = parse_duration(&text);
        _ = Filter::parse(&text).map(|filter| filter.matches(&instance));
        if let Some(response) = serve(&mut cluster, line) {
            response.encode(true, &mut Vec::new());
            cluster.time.0 += 400;
            cluster.expire();
        }
        let store = &cluster.state().store;
        follow(&mut feed, store, &mut following);
        if let Some((_, reply)) = following.answer(line, Transport::Udp([192, 0, 2, 1].into())) {
            assert!(reply.len() <= 4 * line.len());
            assert!(rebuilt.answer(reply, Transport::Tcp).is_none(), "a response is ignored");
            assert!(Registry::load(store).is_some(), "a snapshot of this state can be loaded");
            follow(&mut Feed::default(), store, &mut rebuilt);
            assert_eq!(resolve(&mut following, line), resolve(&mut rebuilt, line));
        }
    }
    cluster.compare_contents();
}

fn follow(feed: &mut Feed, store: &Store, responder: &mut Responder) {
    while let Some(update) = feed.poll(store) {
        responder.update(update);
    }
}

/// Returns the code of a reply, and its sorted records except for those that are a random choice.
fn resolve(responder: &mut Responder, query: &[u8]) -> (Code, Vec<String>) {
    let (code, reply) = responder.answer(query, Transport::Tcp).expect("UDP has a reply");
    let mut records = Vec::new();
    // The library rejects the types and classes that it does not know.
    if Packet::parse(query).is_ok() {
        let Packet { questions, answers, .. } = Packet::parse(reply).expect("a valid reply");
        let kind = u16::from(questions[0].qtype);
        let is_plain = |own: TYPE| own != TYPE::CNAME && u16::from(own) == kind;
        if answers.iter().all(|it| is_plain(it.rdata.type_code())) {
            records.extend(answers.iter().map(|it| format!("{it:?}")));
        }
    }
    records.sort();
    (code, records)
}

/// Executes a line, if it is a valid request.
fn serve(cluster: &mut Cluster, line: &[u8]) -> Option<Response> {
    let mut words = line.splitn(3, |byte| *byte == b' ');
    let head = [words.next()?, b" /v1/", words.next()?, b" HTTP/1.0\r\n\r\n"].concat();
    let (head, _) = kvorum_http::Request::parse(&head).ok()??;
    let settings = Settings {
        database: 0,
        datacenter: "dc1".into(),
        check_networks: Default::default(),
        has_exact_timers: true,
        address: [127, 0, 0, 1].into(),
        limits: LIMITS,
    };
    let (route, mut request) = Route::find(&head, &settings).ok()?;
    request.body = words.next().unwrap_or_default().to_vec();
    route.check_body(request.body.len(), &settings).ok()?;
    let members = MemberList::lone(NodeId(1), "127.0.0.1:1").expect("a valid address");
    // A closure could not borrow the state both before and after the write.
    macro_rules! context {
        () => {
            &Context {
                request: &request,
                caller: settings.address,
                user: "default",
                rules: None,
                settings: &settings,
                state: cluster.state(),
                members: &members,
                leader: None,
                random: || 0,
                response_bytes_max: usize::MAX,
                free: drop,
            }
        };
    }
    Some(match route.plan(context!()).ok()? {
        Action::Read(read) => {
            let mut rendering = Rendering::default();
            loop {
                if let Slice::Last(response) =
                    rendering.advance(&read, context!(), Waiter::Connection(0))
                {
                    break response;
                }
            }
        }
        Action::Write(write) => {
            let reply = cluster.ask(0, &write.call().iter().map(Vec::from).collect());
            write.finish(context!(), &reply)
        }
    })
}
