//! Fetches the cold values of a client's requests.
//!
//! A request whose values are absent is not executed. Its connection pauses, and decodes it again
//! once the tier lists the connection as ready.

use kvorum_commands::CommandNumber;
use kvorum_protocol::resp::Arguments;
use kvorum_protocol::{Command, Op, Request};
use kvorum_state::store::tier::{self, Demand, Tier, Waiter};

use super::{ClientState, TurnContext};

impl TurnContext<'_> {
    /// Whether any value can be cold.
    #[inline]
    pub fn has_tiering(&self) -> bool {
        Tier::is_enabled(self.node.store())
    }
}

impl ClientState {
    /// Whether a request can start. If not, fetches its cold values. A write waits too, because its
    /// entry would delay all later ones.
    #[inline(never)]
    pub(super) fn has_values(
        &self,
        turn: &TurnContext<'_>,
        request: &Request<'_>,
        command: CommandNumber,
    ) -> bool {
        const MOVES: [CommandNumber; 3] = [
            CommandNumber::of("blmove"),
            CommandNumber::of("blmovem"),
            CommandNumber::of("brpoplpush"),
        ];
        let state = turn.node.state();
        // A command that is about to block would lose its place while it waits for its destination.
        if let Request::Write(Command { op: Op::Call(call), .. }) = request
            && MOVES.contains(&command)
            && let Some(source) = call.iter().nth(1)
            && state.store.item(state.metadata.db_index(call.database()), source).is_none()
        {
            return true;
        }
        !matches!(request, Request::Read(_) | Request::Write(_))
            || state.fetch(Waiter::Connection(self.id), request)
    }

    /// Returns whether the values of a read without a request are in memory, and
    /// fetches them otherwise.
    #[inline]
    pub fn fetch(&self, turn: &TurnContext<'_>, demand: Demand<'_, '_>) -> bool {
        tier::fetch(turn.node.store(), Waiter::Connection(self.id), demand)
    }

    /// Starts to fetch the values of a pipelined command, unless the client may not run it.
    /// Returns false if no further command should be fetched for now.
    pub fn fetch_ahead(
        &self,
        turn: &TurnContext<'_>,
        command: Arguments<'_>,
        database: u8,
        demand: Demand<'_, '_>,
    ) -> bool {
        let Some(tier) = Tier::of(turn.node.store()).filter(|it| it.can_fetch_ahead()) else {
            return false;
        };
        let mut has_capacity = true;
        if self.refusal_of(command, database).is_none() {
            demand(&mut |wanted| has_capacity = has_capacity && tier.fetch_ahead(wanted));
        }
        has_capacity
    }
}
