//! The choice of servers for reads.

/// Where reads go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFrom {
    /// To the leader, which answers linearizable reads with one quorum round trip.
    #[default]
    Leader,
    /// To a random member.
    Random,
    /// To each member in turn.
    RoundRobin,
    /// To the member with the fewest requests of this client in flight.
    LeastLoaded,
    /// To the member with the shortest round trip, as this client has measured it.
    Nearest,
}
