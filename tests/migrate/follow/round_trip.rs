//! A busy application moves from Redis to kvorum and back, while each party is killed.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use rustix::process::Signal;

use super::{Importer, Source, assert_equal, cli};
use crate::support::cluster::Cluster;
use crate::support::{SetOnDrop, until};

/// Places the order with the next number, and returns the last number before it. A retry thus
/// changes nothing, but a write that a migration repeats or drops does.
const ORDER: &str =
    "local last, number = tonumber(redis.call('GET', 'last') or 0), tonumber(ARGV[1])
    if last == number - 1 then
        redis.call('SET', 'last', number)
        redis.call('INCRBY', 'total', number)
        redis.call('HINCRBY', 'customers', number % 1000, 1)
        redis.call('RPUSH', 'queue', number)
        if number % 3 == 0 then redis.call('LMOVE', 'queue', 'done', 'LEFT', 'RIGHT') end
        redis.call('SET', 'session:' .. number, number, 'EX', 900)
        redis.call('SET', 'token:' .. number, number, 'PX', 50)
    end
    return last";

fn connect(address: &str) -> redis::RedisResult<redis::Connection> {
    redis::Client::open(format!("redis://{address}"))?.get_connection()
}

#[derive(Default)]
struct Application {
    /// Holding the lock stops the writes.
    address: Mutex<String>,
    acknowledged: AtomicU64,
    is_done: AtomicBool,
}

impl Application {
    fn run(&self) {
        let (mut connection, mut is_retry) = (None::<(String, redis::Connection)>, false);
        while !self.is_done.load(SeqCst) {
            // The other thread must get the lock too.
            thread::yield_now();
            let (address, last) = (self.address.lock().unwrap(), self.acknowledged.load(SeqCst));
            let open = connection.take().filter(|(known, _)| *known == *address);
            let Ok(mut open) = open.map_or_else(|| connect(&address), |(_, open)| Ok(open)) else {
                continue;
            };
            let reply = redis::cmd("EVAL").arg(ORDER).arg(0).arg(last + 1).query::<u64>(&mut open);
            if let Ok(found) = reply {
                assert!(found == last || is_retry && found == last + 1, "{found} after {last}");
                self.acknowledged.store(last + 1, SeqCst);
                connection = Some((address.clone(), open));
            }
            is_retry = reply.is_err();
        }
    }

    #[track_caller]
    fn wait_for_orders(&self) {
        let goal = self.acknowledged.load(SeqCst) + 100;
        until("more orders", || (self.acknowledged.load(SeqCst) >= goal).then_some(()));
    }
}

/// Kills Redis, kvorum's leader and the mover in turn. Returns the new mover when it is in sync.
fn kill_each(
    application: &Application,
    (redis, cluster): (&mut Source, &mut Cluster),
    mut mover: Importer,
    start: fn(&str, &str) -> Importer,
) -> Importer {
    mover.wait_for("in sync");
    application.wait_for_orders();
    redis.server.restart();
    mover.wait_for("connecting");
    mover.wait_for("in sync");
    application.wait_for_orders();
    let leader = cluster.leader();
    cluster.kill(leader);
    application.wait_for_orders();
    cluster.start_node(leader);
    drop(mover);
    application.wait_for_orders();
    let mut mover = start(&cluster.servers(), &redis.url);
    mover.wait_for("in sync");
    mover
}

mod slow {
    use super::*;

    #[test]
    fn nothing_is_lost_or_doubled_on_the_way_to_kvorum_and_back() {
        let mut redis =
            Source::start("--appendonly yes --appendfsync always --repl-backlog-size 64mb");
        let (mut cluster, application) = (Cluster::start(3), Application::default());
        let servers = cluster.servers();
        application.address.lock().unwrap().clone_from(&redis.address);
        thread::scope(|scope| {
            let _stop = SetOnDrop(&application.is_done);
            scope.spawn(|| application.run());
            application.wait_for_orders();

            let importer = Importer::start(&servers, &redis.url);
            let mut importer =
                kill_each(&application, (&mut redis, &mut cluster), importer, Importer::start);
            cli(&servers, &format!("import --switch --from {}", redis.url)).expect(0, "switched");
            importer.end().expect(0, "the switch is done");
            *application.address.lock().unwrap() = cluster.address(cluster.leader()).into();
            application.wait_for_orders();

            redis.run("CONFIG SET min-replicas-to-write 0");
            *application.address.lock().unwrap() = cluster.address(cluster.followers()[0]).into();
            let exporter = Importer::export(&servers, &format!("{} --replace", redis.url));
            let mut exporter =
                kill_each(&application, (&mut redis, &mut cluster), exporter, Importer::export);
            let mut address = application.address.lock().unwrap();
            exporter.signal(Signal::TERM);
            exporter.end().expect(0, "--finish");
            assert_equal(&servers, &redis);
            address.clone_from(&redis.address);
            drop(address);
            application.wait_for_orders();
        });

        let (orders, redis) =
            (application.acknowledged.into_inner(), &mut connect(&redis.address).unwrap());
        let mut numbers = |command: &str| -> Vec<u64> {
            let (name, arguments) = command.split_once(' ').unwrap();
            redis::cmd(name).arg(arguments.split(' ').collect::<Vec<_>>()).query(redis).unwrap()
        };
        assert_eq!(numbers("MGET last total"), [orders, orders * (orders + 1) / 2]);
        assert_eq!(numbers("HVALS customers").iter().sum::<u64>(), orders);
        assert!(numbers("LRANGE done 0 -1").into_iter().eq(1..=orders / 3));
        assert!(numbers("LRANGE queue 0 -1").into_iter().eq(orders / 3 + 1..=orders));
        let mut ttls = redis::pipe();
        (1..=orders).for_each(|number| _ = ttls.ttl(format!("session:{number}")));
        assert!(ttls.query::<Vec<i64>>(redis).unwrap().iter().all(|ttl| (1..=900).contains(ttl)));
    }
}
