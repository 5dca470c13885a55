//! The simulated network: connections that open and close, and one-way links that drop, duplicate,
//! delay, reorder and corrupt messages. A link can also be slow, or drop only large messages.
//! Messages are encoded with the real codec.

use bytes::Bytes;
use kvorum_protocol::DecodeError;
use kvorum_protocol::peer::frame::{Phase, frame_bytes};
use kvorum_protocol::peer::wire::{self, Frame};
use kvorum_protocol::peer::{Lane, Message};

use super::chance::Chance;
use super::time::{MICROSECOND, MILLISECOND, SECOND, Time};
use super::trace::words;
use super::{Checked, Event, Input, Observation, Place, ProcessEvent, Test, World};

/// The least time that any message takes.
const DELAY_MIN: Time = 20 * MICROSECOND;

/// The longest delay of a stray message.
const STRAY_MAX: Time = 5 * SECOND;

/// The most bits that change in one frame: few enough for the checksums to notice for certain.
const FLIPS_MAX: u64 = 3;

/// The limit of messages on one link. It is far above the core's window, so only an endless
/// repetition reaches it.
const IN_FLIGHT_MAX: usize = 4_000;

#[derive(Clone, Debug, Default)]
pub struct NetworkOptions {
    /// The mean delay of a message beyond the minimum.
    pub delay: Time,
    /// Whether a message may overtake another.
    pub reorders: bool,
    pub loss: f64,
    pub duplication: f64,
    /// How often a message takes up to [`STRAY_MAX`].
    pub strays: f64,
    /// How often some bits of a message are changed.
    pub flips: f64,
    /// Whether the messages in flight still arrive after their connection has closed.
    pub lingers: bool,
    /// Whether links may be slow, so that nodes must wait as long for a message as servers do.
    pub has_slow_links: bool,
}

/// A frame in flight.
pub(super) struct Packet {
    from: Place,
    connection: u32,
    frame: Bytes,
    is_corrupt: bool,
}

/// One direction between two nodes.
#[derive(Clone, Copy, Default)]
struct Link {
    /// Whether it drops all messages.
    cut: bool,
    /// Messages are delayed until this time.
    clogged_until: Time,
    /// When the last message so far arrives.
    last_arrival: Time,
    in_flight: usize,
    /// It drops the frames that are longer.
    frame_bytes_max: Option<usize>,
    /// Its speed for the data lane, in bytes a second, and when that lane is idle again.
    rate: Option<u64>,
    busy_until: Time,
}

/// A pair of nodes.
#[derive(Clone, Copy, Default)]
struct Connection {
    is_open: bool,
    /// Counts the connections of the pair. A message never arrives on a later connection.
    number: u32,
}

pub struct Network {
    nodes: usize,
    links: Vec<Link>,
    connections: Vec<Connection>,
    /// Each machine is cut off from all others until this time.
    pub isolated_until: Vec<Time>,
    options: NetworkOptions,
}

impl Network {
    pub fn new(nodes: usize, options: NetworkOptions) -> Network {
        Network {
            nodes,
            links: vec![Link::default(); nodes * nodes],
            connections: vec![Connection::default(); nodes * nodes],
            isolated_until: vec![0; nodes],
            options,
        }
    }

    fn link(&mut self, from: Place, to: Place) -> &mut Link {
        &mut self.links[from * self.nodes + to]
    }

    fn pair(&self, one: Place, other: Place) -> usize {
        one.min(other) * self.nodes + one.max(other)
    }

    // Connections

    /// The number of the connection, if there is one.
    pub fn connection(&self, one: Place, other: Place) -> Option<u32> {
        let connection = self.connections[self.pair(one, other)];
        connection.is_open.then_some(connection.number)
    }

    /// Whether a connection could be made now.
    pub fn can_connect(&mut self, one: Place, other: Place) -> bool {
        !self.link(one, other).cut && !self.link(other, one).cut
    }

    fn connect(&mut self, one: Place, other: Place) {
        let pair = self.pair(one, other);
        let number = self.connections[pair].number + 1;
        self.connections[pair] = Connection { is_open: true, number };
        for (from, to) in [(one, other), (other, one)] {
            self.link(from, to).in_flight = 0;
        }
    }

    pub fn disconnect(&mut self, one: Place, other: Place) {
        let pair = self.pair(one, other);
        self.connections[pair].is_open = false;
    }

    // Messages

    /// Returns the arrival times of a message: none, one or two.
    fn send(
        &mut self,
        chance: &mut Chance,
        now: Time,
        (from, to): (Place, Place),
        (bytes, is_data): (usize, bool),
    ) -> Vec<Time> {
        let NetworkOptions { delay, reorders, loss, duplication, strays, .. } = self.options;
        let is_isolated = self.isolated_until[from].max(self.isolated_until[to]) > now;
        let link = self.link(from, to);
        let is_too_long = link.frame_bytes_max.is_some_and(|max| bytes > max);
        if is_isolated || link.cut || is_too_long || chance.happens(loss) {
            return Vec::new();
        }
        if let Some(rate) = link.rate.filter(|_| is_data) {
            link.busy_until = link.busy_until.max(now) + bytes as u64 * SECOND / rate;
            link.in_flight += 1;
            return vec![link.busy_until + DELAY_MIN];
        }
        let copies = if chance.happens(duplication) { 2 } else { 1 };
        let arrivals: Vec<Time> = (0..copies)
            .map(|_| {
                let delay = match chance.happens(strays) {
                    true => chance.between(0, STRAY_MAX),
                    false => chance.wait(delay),
                };
                let mut at = (now + DELAY_MIN + delay).max(link.clogged_until);
                if !reorders {
                    at = at.max(link.last_arrival);
                }
                link.last_arrival = at;
                at
            })
            .collect();
        link.in_flight += arrivals.len();
        arrivals
    }

    /// Removes a message from its link. Returns false if it is lost with its connection.
    fn arrive(&mut self, from: Place, to: Place, connection: u32) -> bool {
        let Connection { is_open, number } = self.connections[self.pair(from, to)];
        if number != connection || !is_open && !self.options.lingers {
            return false;
        }
        self.link(from, to).in_flight -= 1;
        true
    }

    // Faults

    pub fn cut(&mut self, from: Place, to: Place) {
        self.link(from, to).cut = true;
    }

    pub fn clog(&mut self, from: Place, to: Place, until: Time) {
        self.link(from, to).clogged_until = until;
    }

    pub fn limit_frames(&mut self, from: Place, to: Place, bytes_max: Option<usize>) {
        self.link(from, to).frame_bytes_max = bytes_max;
    }

    pub fn limit_rate(&mut self, from: Place, to: Place, bytes_a_second: u64) {
        self.link(from, to).rate = Some(bytes_a_second);
    }

    /// Ends a partition.
    pub fn mend(&mut self) {
        self.links.iter_mut().for_each(|link| link.cut = false);
    }

    /// Ends all network faults.
    pub fn heal(&mut self) {
        self.mend();
        for link in &mut self.links {
            (link.clogged_until, link.last_arrival) = (0, 0);
        }
        (self.options.loss, self.options.duplication, self.options.strays) = (0.0, 0.0, 0.0);
        self.options.flips = 0.0;
        self.options.delay = self.options.delay.min(1000 * MICROSECOND);
    }
}

impl<T: Test> World<T> {
    pub(super) fn connect(&mut self, one: Place, other: Place) {
        let are_up = self.machines[one].is_up() && self.machines[other].is_up();
        if !are_up || self.network.connection(one, other).is_some() {
            return;
        }
        if !self.network.can_connect(one, other) {
            let again = self.now + self.chance.between(10, 500) * MILLISECOND;
            return self.queue.push(again, Event::Connect(one, other));
        }
        for (one, other) in [(one, other), (other, one)] {
            if self.has_removed(one, other) {
                return self.retire(other);
            }
        }
        self.network.connect(one, other);
        self.give(one, Input::Connected(other));
        self.give(other, Input::Connected(one));
    }

    pub(super) fn connect_soon(&mut self, one: Place, other: Place) {
        let at = self.now + self.chance.between(100, 20_000) * MICROSECOND;
        self.queue.push(at, Event::Connect(one, other));
    }

    /// Closes a connection, and opens another one soon.
    pub fn reconnect(&mut self, one: Place, other: Place) {
        self.network.disconnect(one, other);
        self.connect_soon(one, other);
    }

    pub(super) fn send(&mut self, from: Place, to: Place, message: &Message) -> Checked {
        T::observe(self, from, Observation::Sent(to, message))?;
        let is_data = message.lane() == Lane::Bulk;
        let frame = encode(message);
        let (now, id) = (self.now, self.machines[to].id);
        let Some(connection) = self.network.connection(from, to) else {
            self.note_node(from, || format!("-> n{id} {} (no connection)", words(message)));
            return Ok(());
        };
        let arrivals = self.network.send(&mut self.chance, now, (from, to), (frame.len(), is_data));
        self.note_node(from, || {
            let fate = match arrivals.as_slice() {
                [] => "lost".to_owned(),
                [at] => format!("{} us", (at - now) / MICROSECOND),
                all => format!("{} times", all.len()),
            };
            format!("-> n{id} {} ({fate})", words(message))
        });
        let is_bounded = self.network.link(from, to).in_flight <= IN_FLIGHT_MAX;
        self.machines[from].ensure(is_bounded, "queues are bounded", format_args!("to n{id}"))?;
        for at in arrivals {
            let is_corrupt = self.chance.happens(self.network.options.flips);
            let frame =
                if is_corrupt { flip_bits(&mut self.chance, &frame) } else { frame.clone() };
            let packet = Packet { from, connection, frame, is_corrupt };
            self.schedule_for(to, at - now, ProcessEvent::Packet(packet));
        }
        Ok(())
    }

    /// Passes a message to its receiver, or closes the connection if the frame is corrupt.
    pub(super) fn receive_packet(&mut self, to: Place, packet: &Packet) -> Checked {
        if !self.network.arrive(packet.from, to, packet.connection) {
            return Ok(());
        }
        let (id, decoded) = (self.machines[packet.from].id, decode(&packet.frame));
        let rule = "exactly the corrupt frames are rejected";
        let is_right = decoded.is_err() == packet.is_corrupt;
        self.machines[to].ensure(is_right, rule, format_args!("from n{id}: {decoded:?}"))?;
        match decoded {
            Ok(message) => self.give(to, Input::Message(id, message)),
            Err(error) => {
                self.note_node(to, || format!("closes the connection to n{id}: {error}"));
                self.reconnect(packet.from, to);
            }
        }
        Ok(())
    }
}

fn encode(message: &Message) -> Bytes {
    let mut frame = Vec::new();
    for batch in wire::encode(message, &mut frame) {
        frame.extend_from_slice(batch.bytes());
    }
    frame.into()
}

fn decode(frame: &Bytes) -> Result<Message, DecodeError> {
    // A wrong length would misalign all later frames.
    if frame_bytes(frame, Phase::Open)? != Some(frame.len()) {
        return Err(DecodeError::Invalid("frame length"));
    }
    match wire::decode(frame)? {
        Frame::Message(message) => Ok(message),
        Frame::Durable { .. } => Err(DecodeError::Invalid("a frame that no core sends")),
    }
}

/// The frame with some bits changed.
fn flip_bits(chance: &mut Chance, frame: &Bytes) -> Bytes {
    let mut changed = frame.to_vec();
    let first = chance.below(changed.len() * 8);
    changed[first / 8] ^= 1 << (first % 8);
    for _ in 1..chance.between(1, FLIPS_MAX) {
        // The first bit is excluded, so that the frame stays corrupt.
        let bit = (first + 1 + chance.below(changed.len() * 8 - 1)) % (changed.len() * 8);
        changed[bit / 8] ^= 1 << (bit % 8);
    }
    changed.into()
}
