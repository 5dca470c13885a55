//! A dry run has the time, the random numbers and the durability of the entry that it replaces.

use super::{Member, last_index, number};
use crate::support::resp::{Resp, ask};
use crate::support::until;

const NOW: &str = "local t = redis.call('time') return t[1] * 1000 + math.floor(t[2] / 1000)";

fn eval(client: &mut Resp, source: &str) -> String {
    client.send(&["EVAL", source, "0"]);
    client.next()
}

mod long {
    use super::*;

    #[test]
    fn time_passes_at_every_member_while_nothing_is_logged() {
        for member in Member::ALL {
            let (cluster, id) = member.start(&[]);
            let mut client = Resp::connect(cluster.address(id));
            assert_eq!(
                client.pipeline(&["SET lock me PX 900000", "READONLY"]).concat(),
                "+OK +OK "
            );
            let start = number(&eval(&mut client, NOW));
            let before = last_index(&cluster);
            until(&format!("a local read sees the TTL fall at {member:?}"), || {
                (number(&ask(&mut client, "PTTL lock")) < 899_900).then_some(())
            });
            ask(&mut client, "READWRITE");
            until(&format!("a script sees the time pass at {member:?}"), || {
                (number(&eval(&mut client, NOW)) > start + 200).then_some(())
            });
            assert!(number(&ask(&mut client, "PTTL lock")) < 899_850, "{member:?}");
            assert_eq!(last_index(&cluster), before, "{member:?}");
            assert_eq!(ask(&mut client, "PEXPIRE lock 900000 GT"), ":1", "{member:?}");
        }
    }

    #[test]
    fn a_member_without_the_time_of_its_leader_logs_the_write() {
        let (cluster, id) = Member::FollowerOfFive.start(&["--hold-cluster-version=11"]);
        let mut client = Resp::connect(cluster.address(id));
        let start = number(&eval(&mut client, NOW));
        until("a script sees the time pass", || {
            (number(&eval(&mut client, NOW)) > start + 200).then_some(())
        });
    }

    #[test]
    fn a_write_that_draws_a_random_number_is_logged() {
        const DRAWS: [&str; 4] = [
            "math.random(1e9) == 0",
            "redis.call('srandmember','ten') == 'x'",
            "redis.call('randomkey') == 'x'",
            "redis.call('hrandfield','two') == 'x'",
        ];
        for member in [Member::OnlyVoter, Member::FollowerOfThree] {
            let (cluster, id) = member.start(&[]);
            let mut client = Resp::connect(cluster.address(id));
            client.pipeline(&["SADD ten 0 1 2 3 4 5 6 7 8 9", "HSET two a 1 b 2"]);
            for draw in DRAWS {
                let line = &format!("if {draw} then redis.call('incr', 'n') end");
                // The first run stores the script.
                eval(&mut client, line);
                let before = last_index(&cluster);
                (0..5).for_each(|_| assert_eq!(eval(&mut client, line), "$-1 "));
                assert_eq!(last_index(&cluster), before + 5, "{line} at {member:?}");
            }
        }
    }

    #[test]
    fn wait_covers_the_state_on_which_a_write_was_answered() {
        for member in [Member::OnlyVoter, Member::Leader, Member::FollowerOfThree] {
            let (cluster, id) = member.start(&[]);
            let all = Vec::from_iter(cluster.running());
            let others = all.len() - 1;
            let lagging = *all.iter().find(|it| ![id, cluster.leader()].contains(it)).unwrap();
            cluster.wait_until_applied(&all);
            cluster.pause(lagging);
            ask(&mut Resp::connect(cluster.address(id)), "SET order paid");
            let repetitions = ["SET order paid NX", "DEL token", "BLPOP jobs 0.001"];
            let mut clients = repetitions.map(|line| {
                let mut client = Resp::connect(cluster.address(id));
                ask(&mut client, line);
                let copies = number(&ask(&mut client, &format!("WAIT {others} 20")));
                assert!(copies < others.try_into().unwrap(), "{line} at {member:?}");
                client
            });
            cluster.resume(lagging);
            for client in &mut clients {
                assert_eq!(
                    ask(client, &format!("WAITAOF 1 {others} 0")),
                    format!("*2 :1 :{others}")
                );
            }
        }
    }

    #[test]
    fn only_a_lone_write_does_without_an_entry() {
        for member in [Member::OnlyVoter, Member::FollowerOfThree] {
            let (cluster, id) = member.start(&[]);
            let mut client = Resp::connect(cluster.address(id));
            ask(&mut client, "INCR n");
            let before = last_index(&cluster);
            assert_eq!(ask(&mut client, "RPOP none"), "$-1");
            assert_eq!(last_index(&cluster), before, "{member:?}");
            assert_eq!(client.pipeline(&["RPOP none", "RPOP none"]).concat(), "$-1 $-1 ");
            assert_eq!(last_index(&cluster), before + 2, "{member:?}");
        }
    }
}
