use super::*;
use crate::blocking::source::Target;

/// Waiters whose request is a letter.
type Letters = Queues<char>;

/// The ticket of every waiter of this node.
const TICKET: u64 = 5;

fn list(key: &str) -> Source {
    Source { database: 0, key: key.as_bytes().into(), target: Target::List }
}

/// Adds a waiter on a connection of its own, which times out at instant 10.
fn add(queues: &mut Letters, letter: char, keys: &[&str]) -> usize {
    let slot = queues.add(letter, letter.into(), TICKET, Instant(10), 100);
    queues.enqueue(slot, keys.iter().map(|key| list(key)));
    slot
}

/// Begins all possible pops while the lists have these lengths, and returns their letters.
fn pop(queues: &mut Letters, lengths: &[(&str, usize)]) -> String {
    let len = |source: &Source| {
        lengths.iter().find(|(key, _)| list(key) == *source).map_or(0, |(_, len)| *len)
    };
    let mut letters = String::new();
    while let Some((slot, state)) = queues.next_ready(Instant(0), len) {
        queues.begin(slot, state);
        letters.push(*queues.request(slot));
    }
    letters
}

#[test]
fn each_element_wakes_one_waiter_in_order_of_arrival() {
    let mut queues = Letters::default();
    for letter in ['a', 'b', 'c'] {
        add(&mut queues, letter, &["k", "k"]);
    }
    assert_eq!(pop(&mut queues, &[]), "");
    assert!(!queues.has_ready(), "idle waiters need no work");
    queues.expect(0, b"k", Kind::SortedSet, 1);
    queues.note_change(1, b"k");
    assert!(!queues.has_ready(), "another type or database wakes no waiter");
    queues.note_change(0, b"k");
    assert_eq!(pop(&mut queues, &[("k", 2)]), "ab");
    add(&mut queues, 'd', &["k"]);
    assert_eq!(pop(&mut queues, &[("k", 2)]), "", "both elements are claimed");
    queues.note_unknown_changes();
    assert_eq!(pop(&mut queues, &[("k", 3)]), "c");
}

#[test]
fn the_oldest_waiter_is_first_whichever_key_changed_first() {
    let mut queues = Letters::default();
    add(&mut queues, 'a', &["y"]);
    add(&mut queues, 'b', &["y", "x"]);
    assert_eq!(pop(&mut queues, &[]), "");
    queues.expect(0, b"x", Kind::List, 1);
    queues.expect(0, b"y", Kind::List, 1);
    assert_eq!(pop(&mut queues, &[]), "ab");
}

#[test]
fn a_pop_that_finds_nothing_keeps_its_position() {
    let mut queues = Letters::default();
    let first = add(&mut queues, 'a', &["k"]);
    add(&mut queues, 'b', &["k"]);
    queues.expect(0, b"k", Kind::List, 1);
    assert_eq!(pop(&mut queues, &[]), "a");
    assert_eq!(queues.state(first), State::Running { is_speculative: true });
    queues.resume(first);
    assert_eq!(pop(&mut queues, &[("k", 1)]), "a");
    assert_eq!(queues.state(first), State::Running { is_speculative: false });
}

#[test]
fn a_pop_from_one_key_releases_its_claim_on_the_others() {
    let mut queues = Letters::default();
    let first = add(&mut queues, 'a', &["x", "y"]);
    add(&mut queues, 'b', &["y"]);
    assert_eq!(pop(&mut queues, &[("x", 1), ("y", 1)]), "a");
    assert_eq!(queues.remove(first), 'a');
    assert_eq!(pop(&mut queues, &[("y", 1)]), "b");
}

#[test]
fn an_end_waits_for_the_pop_in_flight() {
    let mut queues = Letters::default();
    let [a, b, c, d] = ['a', 'b', 'c', 'd'].map(|letter| add(&mut queues, letter, &["k"]));
    assert_eq!(pop(&mut queues, &[("k", 3)]), "abc");
    queues.end(b, End::Unblocked);
    assert_eq!(queues.next_timeout(Instant(9)), None);
    assert_eq!(queues.next_timeout(Instant(10)), Some(d));
    assert!(!queues.has_ended());
    assert_eq!(queues.remove(a), 'a', "its pop has found an element");
    queues.resume(b);
    queues.resume(c);
    assert_eq!(queues.take_ended(), [('b', End::Unblocked), ('c', End::Timeout)]);
}

#[test]
fn an_ended_waiter_gets_no_pop_and_leaves_nothing_behind() {
    let mut queues = Letters::default();
    add(&mut queues, 'a', &["k", "other"]);
    let second = add(&mut queues, 'b', &["k"]);
    queues.expect(0, b"k", Kind::List, 1);
    queues.end_connection('a'.into(), &End::Closed);
    assert_eq!(pop(&mut queues, &[]), "b");
    queues.end_if(&End::NotLeader, |_| true);
    queues.resume(second);
    assert_eq!(queues.take_ended(), [('a', End::Closed), ('b', End::NotLeader)]);
    assert!(queues.is_empty() && queues.queues.is_empty() && queues.by_connection.is_empty());
    assert!(queues.by_key.is_empty());
    assert_eq!((queues.bytes(), queues.deadline(), queues.has_ready()), (0, Instant::NEVER, false));
}

#[test]
fn a_waiter_that_catches_up_does_not_count_or_time_out_and_keeps_its_end() {
    let mut queues = Letters::default();
    let slot = queues.add('a', 1, TICKET, Instant(10), 100);
    assert_eq!((queues.len(), queues.next_timeout(Instant(10))), (0, None));
    queues.end(slot, End::Closed);
    assert!(!queues.has_ended(), "the core has yet to respond to its slot");
    queues.enqueue(slot, [list("k")].into_iter());
    assert_eq!(queues.take_ended(), [('a', End::Closed)]);
    assert_eq!((queues.len(), queues.has_key(b"k")), (0, false));
}

#[test]
fn an_element_is_left_for_an_older_client_of_another_node_but_not_for_long() {
    let mut queues = Letters::default();
    add(&mut queues, 'a', &["k"]);
    add(&mut queues, 'b', &["k"]);
    queues.set_rivals(list("k"), &[TICKET - 1, TICKET + 1]);
    queues.expect(0, b"k", Kind::List, 1);
    assert_eq!(pop(&mut queues, &[("k", 1)]), "");
    queues.note_change(0, b"k");
    assert_eq!(pop(&mut queues, &[("k", 2)]), "a");
    let until = queues.deferral_deadline();
    assert!(until == Instant(0).after(TURN_WAIT_MAX) && !queues.has_ready());
    queues.end_deferrals(until);
    let next = queues.next_ready(until, |_| 2);
    assert_eq!(next.map(|(slot, _)| *queues.request(slot)), Some('b'));
    assert_eq!(pop(&mut queues, &[("k", 2)]), "b", "the other client has missed its turn");
}

#[test]
fn a_claim_has_one_timer_and_is_not_repeated_at_once() {
    let (mut queues, now) = (Letters::default(), Instant(0));
    let source = Source { target: Target::Idle([].into(), 1), ..list("s") };
    let slot = queues.add('a', 1, TICKET, Instant::NEVER, 100);
    queues.enqueue(slot, std::iter::once(source));
    for wait in [1, 2].map(Duration::from_secs) {
        queues.note_change(0, b"s");
        assert_eq!(queues.next_ready(now, |_| 0), None);
        queues.set_timers(now, |_| Some(wait));
        assert_eq!(queues.deferral_deadline(), now.after(wait));
    }
    queues.end_deferrals(queues.deferral_deadline());
    let (_, state) = queues.next_ready(now, |_| 1).unwrap();
    queues.begin(slot, state);
    assert_eq!(queues.next_ready(now, |_| 1), None);
    // The leader's clock is behind, so the claim has found nothing.
    queues.resume(slot);
    assert_eq!(queues.next_ready(now, |_| 1), None);
    queues.set_timers(now, |_| Some(Duration::ZERO));
    assert_eq!(queues.deferral_deadline(), now.after(CLAIM_RETRY_INTERVAL));
}
