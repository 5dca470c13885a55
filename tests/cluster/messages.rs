//! Pub/sub in a cluster: subscribers on any node receive all messages in the same order.

use std::thread;

use crate::support::cluster::Cluster;
use crate::support::resp::Resp;

const PUBLISHERS: usize = 4;
const MESSAGES: usize = 300;

/// Returns the messages that a subscriber receives, up to the final one.
fn receive_all(listener: &mut Resp) -> Vec<String> {
    let mut received = Vec::new();
    loop {
        let message = listener.next();
        let text = message.trim_end().rsplit(' ').next().unwrap().to_owned();
        if text == "end" {
            return received;
        }
        received.push(text);
    }
}

/// Publishes all messages at a node. Returns the acknowledged ones, and how many may have been
/// published.
fn publish(address: &str, name: usize) -> (Vec<String>, usize) {
    let mut publisher = Resp::connect(address);
    let (mut published, mut unknown) = (Vec::new(), 0);
    for number in 0..MESSAGES {
        let message = format!("{name}-{number}");
        loop {
            publisher.send(&["PUBLISH", "all", &message]);
            let Some(answer) = publisher.try_next() else { return (published, unknown + 1) };
            match answer.as_str() {
                answer if answer.starts_with(':') => published.push(message),
                answer if answer.starts_with("-INDOUBT") => unknown += 1,
                answer => {
                    let is_refused =
                        answer.starts_with("-TRYAGAIN") || answer.starts_with("-READONLY");
                    assert!(is_refused, "{answer}");
                    thread::yield_now();
                    continue;
                }
            }
            break;
        }
    }
    (published, unknown)
}

mod slow {
    use super::*;

    #[test]
    fn all_nodes_deliver_all_messages_in_one_order_across_a_failover() {
        let mut cluster = Cluster::start_with(3, 1, &[]);
        let leader = cluster.leader();
        let others: Vec<usize> = cluster.running().filter(|id| *id != leader).collect();
        let listen = |id: &usize| {
            let mut listener = Resp::connect(cluster.address(*id));
            let confirmation = listener.ask(&["SUBSCRIBE", "all"]);
            assert_eq!(confirmation, ["*3 $9 subscribe $3 all :1 "]);
            listener
        };
        let mut listeners: Vec<Resp> = others.iter().map(listen).collect();
        let mut at_leader = listen(&leader);
        let addresses: Vec<String> =
            cluster.running().map(|id| cluster.address(id).to_owned()).collect();
        let publishers: Vec<_> = (0..PUBLISHERS)
            .map(|name| {
                let address = addresses[name % addresses.len()].clone();
                thread::spawn(move || publish(&address, name))
            })
            .collect();
        // Waits for half of the messages.
        for _ in 0..MESSAGES / 2 {
            at_leader.next();
        }
        cluster.kill(leader);
        let results: Vec<_> = publishers.into_iter().map(|thread| thread.join().unwrap()).collect();
        let new_leader = cluster.leader();
        let mut last = Resp::connect(cluster.address(new_leader));
        assert_eq!(last.ask(&["PUBLISH", "all", "end"]), [":3 "]);
        let received: Vec<Vec<String>> = listeners.iter_mut().map(receive_all).collect();
        assert!(received.iter().all(|other| *other == received[0]), "in one order");
        for (published, unknown) in results {
            assert!(published.len() + unknown > 0);
            let own = published.first().map(|first| first.split('-').next().unwrap().to_owned());
            let Some(own) = own else { continue };
            let received = received[0].iter().filter(|text| text.split('-').next() == Some(&own));
            let received: Vec<&String> = received.collect();
            assert!(received.len() <= published.len() + unknown, "nothing comes twice");
            let is_there = |message: &String| received.contains(&message);
            assert!(published.iter().all(is_there), "published messages are delivered");
            let number = |text: &String| text.split('-').nth(1).unwrap().parse::<usize>().unwrap();
            assert!(
                received.iter().map(|text| number(text)).is_sorted(),
                "in the order of its sender"
            );
        }
    }

    /// A follower serves reads and sends invalidations from its own state, so a cache is consistent
    /// with that node once the invalidations have arrived.
    #[test]
    fn client_side_caches_are_invalidated_on_every_node_and_after_a_failover() {
        let mut cluster = Cluster::start(3);
        let follower = cluster.followers()[0];
        let mut reader = Resp::connect(cluster.address(follower));
        reader.ask(&["HELLO", "3"]);
        reader.ask(&["CLIENT", "TRACKING", "ON"]);
        let mut writer = Resp::connect(cluster.address(cluster.leader()));
        for number in 0..200 {
            if number == 100 {
                let leader = cluster.leader();
                cluster.kill(leader);
                let leader = cluster.leader();
                writer = Resp::connect(cluster.address(leader));
            }
            let before = reader.ask(&["GET", "k"]);
            let value = number.to_string();
            assert_eq!(writer.ask(&["SET", "k", &value]), ["+OK "]);
            // The invalidation is pushed after the reply that it invalidates.
            assert_eq!(reader.next(), ">2 $10 invalidate *1 $1 k ", "{number}: {before:?}");
            let mut answer = reader.ask(&["GET", "k"]);
            answer.retain(|text| !text.starts_with('>'));
            assert_eq!(answer, [format!("${} {value} ", value.len())]);
        }
    }

    #[test]
    fn a_script_on_any_node_counts_the_subscribers_of_all_nodes() {
        let mut cluster = Cluster::start(3);
        let count = |cluster: &Cluster, id, channel: &str| {
            let script =
                "local n = redis.call('PUBLISH', ARGV[1], 'x') redis.call('SET', 'n', n) return n";
            Resp::connect(cluster.address(id)).ask(&["EVAL", script, "0", channel]).concat()
        };
        let (leader, followers) = (cluster.leader(), cluster.followers());
        assert_eq!(count(&cluster, leader, "news"), ":0 ");
        let [mut direct, mut by_pattern] =
            [0, 1].map(|at| Resp::connect(cluster.address(followers[at])));
        direct.ask(&["SUBSCRIBE", "news"]);
        by_pattern.ask(&["PSUBSCRIBE", "n*"]);
        for id in 1..=3 {
            assert_eq!(
                ["news", "night", "other"].map(|it| count(&cluster, id, it)),
                [":2 ", ":1 ", ":0 "]
            );
        }
        cluster.terminate(leader);
        cluster.leader();
        assert_eq!(count(&cluster, followers[0], "news"), ":2 ");
        direct.ask(&["UNSUBSCRIBE"]);
        assert_eq!(count(&cluster, followers[1], "news"), ":1 ");
        // Beyond the size of the record, the count is an upper bound.
        let names = Vec::from_iter((0..1000).map(|it| format!("channel{it}")));
        direct
            .ask(&[&["SUBSCRIBE"], &Vec::from_iter(names.iter().map(String::as_str))[..]].concat());
        assert_eq!(count(&cluster, followers[0], "channel999"), ":2 ");
        // A replay has no subscribers, and gets the same result.
        cluster.start_node(leader);
        cluster.wait_until_applied(&[leader]);
        let mut text = cluster.text(leader);
        assert_eq!([text.ask("QUORUM r=1"), text.ask("GET n")], ["OK", "VALUE 2"]);
    }
}
