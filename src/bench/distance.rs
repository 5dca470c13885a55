//! How far a server's disk and its peers are, and what that means for one client.

use std::fmt;
use std::time::{Duration, Instant};

use kvorum_client::greeting::Home;
use kvorum_client::{Connection, Reply};
use kvorum_protocol::Request;
use kvorum_protocol::binary::RequestHead;
use serde_json::{Value, json};

use super::Args;
use super::report::thousands;

const TIMEOUT: Duration = Duration::from_secs(1);

/// The waits of a request at one node, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Distance {
    sync_us: f64,
    /// Whether the reply to a write waits for the sync.
    awaits_sync: bool,
    is_follower: bool,
    round_trip_us: Option<f64>,
    /// Whether the reply to a write waits for another node, and whether that to a read does.
    has_remote_writes: bool,
    has_remote_reads: bool,
}

impl Distance {
    /// Asks the first server of a side. Returns `None` unless that is a kvorum that reports them.
    pub(crate) fn of(args: &Args) -> Option<Distance> {
        let (home, deadline) = (Home::new(&args.access).ok()?, Instant::now() + TIMEOUT);
        let mut connection =
            Connection::open_at_home(args.servers.first()?, &home, deadline).ok()?;
        match connection.call(RequestHead::default(), &Request::Status, deadline).ok()? {
            Reply::Status(line) => Distance::parse(&line),
            _ => None,
        }
    }

    fn parse(status: &str) -> Option<Distance> {
        let value =
            |name| status.split(' ').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
        let number = |name| value(name)?.parse().ok();
        let level = value("durability").or(value("fsync"))?;
        let awaits_sync = level == "always";
        let distance = Distance {
            sync_us: number("sync_us")?,
            awaits_sync,
            is_follower: value("role") == Some("follower"),
            round_trip_us: number("round_trip_us"),
            has_remote_writes: value("w") != Some("1"),
            has_remote_reads: value("r") != Some("1") && value("read_lease") != Some("yes"),
        };
        (distance.write_us() > 0.0).then_some(distance)
    }

    fn write_us(&self) -> f64 {
        let round_trip_us = self.round_trip_us.filter(|_| self.has_remote_writes).unwrap_or(0.0);
        match (self.awaits_sync, self.is_follower) {
            (true, _) => round_trip_us + self.sync_us,
            // A follower commits after its sync, or after a second round trip.
            (false, true) => round_trip_us + self.sync_us.min(round_trip_us),
            (false, false) => round_trip_us,
        }
    }

    pub(crate) fn to_json(self) -> Value {
        json!({ "sync_us": self.sync_us, "round_trip_us": self.round_trip_us })
    }
}

impl fmt::Display for Distance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate = |us: f64| thousands(1e6 / us.max(1.0));
        write!(f, "sync {:.2} ms", self.sync_us / 1e3)?;
        if let Some(us) = self.round_trip_us {
            write!(f, ", round trip between nodes {:.2} ms", us / 1e3)?;
        }
        let writes = rate(self.write_us());
        write!(f, "; a client that waits for each reply gets at most {writes} writes")?;
        if let Some(us) = self.round_trip_us.filter(|_| self.has_remote_reads) {
            write!(f, " or {} reads", rate(us))?;
        }
        f.write_str(" a second")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_waits_for_the_sync_and_the_round_trip() {
        let text = |status| Distance::parse(status).map(|it| it.to_string());
        let cluster = text("id=1 fsync=always sync_us=3000 round_trip_us=1000").unwrap();
        assert!(cluster.ends_with("at most 250 writes or 1,000 reads a second"), "{cluster}");
        let leased = text("fsync=always read_lease=yes sync_us=3000 round_trip_us=1000").unwrap();
        assert!(leased.ends_with("at most 250 writes a second"), "{leased}");
        assert!(text("fsync=always sync_us=2000").unwrap().ends_with("500 writes a second"));
        let relaxed = |role| {
            let status =
                format!("role={role} durability=replicated sync_us=3000 round_trip_us=1000");
            Distance::parse(&status).unwrap().to_string()
        };
        let (leader, follower) = (relaxed("leader"), relaxed("follower"));
        assert!(leader.starts_with("sync 3.00 ms") && leader.contains("1,000 writes"), "{leader}");
        assert!(follower.contains("at most 500 writes"), "{follower}");
        assert_eq!([text("fsync=never sync_us=2000"), text("fsync=always")], [None, None]);
    }
}
