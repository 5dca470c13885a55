//! Geospatial indexes, HyperLogLog and `MSETEX`.

mod hyperloglog;
mod msetex;

use kvorum_protocol::cluster_version::NEWEST;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::draw::Command;
use crate::node::Node;
use crate::redis::Redis;
use crate::table::{check, names};
use crate::{Hooks, compare_with, difference, words};

const LATITUDE_MAX: f64 = 85.051_128_78;

const LONGITUDES: &str = "13.361389 15.087269 0 179.9999 180 -180 -179.9999 -0 0x10 1e-320";
const LATITUDES: &str = "38.115556 37.502669 0 85 85.05112878 -85.05112878 -85 66.5 -80.5";
const LENGTHS: &str = "200 5000 20000 1e7 0 -0 0.001 1 1e-320 1e308 inf";
const NOT_NUMBERS: &str = "180.0000001 -181 1e300 inf -inf nan 1e400 x ";

pub fn drawn(word: &str, random: &mut SmallRng) -> Option<Vec<u8>> {
    let (valid, invalid) = match word {
        "<longitude>" => (LONGITUDES, NOT_NUMBERS),
        "<latitude>" => (LATITUDES, "85.05112879 -86 90 inf nan x"),
        "<length>" => (LENGTHS, "-1 -inf nan x "),
        "<unit>" => ("m km KM ft mi Mi", "yd "),
        "<place>" => ("p0 p1 p2 p3", "nowhere "),
        "<nearest>" => ("1 2 3 100 9223372036854775807", "0 -1 x"),
        "<counted>" => return Some(hyperloglog::element(random)),
        _ => return None,
    };
    let list = if random.random_ratio(1, 20) { invalid } else { valid };
    list.split(' ').collect::<Vec<_>>().choose(random).map(|word| word.as_bytes().to_vec())
}

/// Rounds stored distances to 10 digits, because their last bits depend on Redis's C library.
fn rounded(command: &[Vec<u8>], reply: Vec<u8>) -> Vec<u8> {
    if !command[0].eq_ignore_ascii_case(b"ZRANGE") {
        return reply;
    }
    let text = String::from_utf8_lossy(&reply);
    let lines = text.lines().filter(|line| !line.starts_with('$'));
    let lines = lines.map(|line| match line.trim_start_matches(',').parse::<f64>() {
        Ok(number) if number.fract() != 0.0 => format!("{number:.9e} "),
        _ => format!("{line} "),
    });
    lines.collect::<String>().into()
}

#[test]
fn geo() {
    let options = "[WITHDIST|WITHHASH|WITHCOORD]* [ASC|DESC|COUNT <nearest>|COUNT <nearest> ANY]*";
    let stores = "[STORE <key>|STOREDIST <key>|COUNT <nearest>|DESC|ANY|WITHDIST]*";
    let parts = "[FROMMEMBER <place>|FROMLONLAT <longitude> <latitude>|BYRADIUS <length> <unit>|\
                 BYBOX <length> <length> <unit>|STOREDIST|STORE <key>|ANY|WITHHASH]*";
    let (at, circle) = ("<longitude> <latitude>", "<length> <unit>");
    let patterns = [
        format!("GEOADD <key> [NX|XX|CH]* {at} <place> [{at} <place>]*"),
        format!("GEORADIUS <key> {at} {circle} {options}"),
        format!("GEORADIUS <key> {at} {circle} {stores}"),
        format!("GEORADIUS_RO <key> {at} {circle} {options} [STORE <key>]"),
        format!("GEORADIUSBYMEMBER <key> <place> {circle} {options}"),
        format!("GEORADIUSBYMEMBER <key> <place> {circle} {stores}"),
        format!("GEORADIUSBYMEMBER_RO <key> <place> {circle} {options} [STOREDIST <key>]"),
        format!("GEOSEARCH <key> FROMMEMBER <place> BYBOX <length> {circle} {options}"),
        format!("GEOSEARCH <key> BYRADIUS {circle} FROMLONLAT {at} {options}"),
        format!("GEOSEARCH <key> {parts} {parts}"),
        format!("GEOSEARCHSTORE <key> <key> FROMLONLAT {at} BYRADIUS {circle} [STOREDIST]"),
        format!("GEOSEARCHSTORE <key> <key> {parts} {parts}"),
    ];
    let others = [
        "GEODIST <key> <place> <place> [<unit>]",
        "GEOHASH <key> [<place>]*",
        "GEOPOS <key> [<place>]*",
        "ZRANGE <key> 0 -1 WITHSCORES",
        "EXPIRE <key> 1000",
        "TTL <key>",
    ];
    let patterns: Vec<&str> = patterns.iter().map(String::as_str).chain(others).collect();
    let set_up = |random: &mut SmallRng| {
        let mut commands = vec![words("SET c text")];
        for (key, place) in [("a", 0), ("a", 1), ("a", 2), ("a", 3), ("b", 0), ("b", 1)] {
            let mut command = words(&format!("GEOADD {key} <longitude> <latitude> p{place}"));
            command[2] = drawn("<longitude>", random).unwrap();
            command[3] = drawn("<latitude>", random).unwrap();
            commands.push(command);
        }
        commands
    };
    compare_with("geo", &patterns, Hooks { set_up, normalize: rounded });
}

/// Fills a key with members around one place, and searches it at the scale of their spread.
fn neighborhood(random: &mut SmallRng) -> Vec<Command> {
    let places = [(180.0, 0.0), (0.0, 0.0), (0.0, LATITUDE_MAX), (180.0, -LATITUDE_MAX)];
    let anywhere = (random.random_range(-180.0..180.0), random.random_range(-85.0..85.0));
    let (longitude, latitude) = *places.get(random.random_range(0..8)).unwrap_or(&anywhere);
    let spread = 180.0 / f64::from(1 << random.random_range(0..18));
    let near = |random: &mut SmallRng| {
        let east: f64 = longitude + random.random_range(-spread..spread);
        let (south, north): (f64, f64) = (latitude - spread, latitude + spread);
        let north = random.random_range(south.max(-LATITUDE_MAX)..north.min(LATITUDE_MAX));
        format!("{} {north}", (east + 180.0).rem_euclid(360.0) - 180.0)
    };
    let members =
        (0..*[20, 150].choose(random).unwrap()).map(|n| format!(" {} p{n}", near(random)));
    let mut commands = vec![format!("GEOADD a{}", members.collect::<String>())];
    for options in ["", " COUNT 5 ANY", " DESC WITHDIST", " COUNT 3 WITHCOORD WITHHASH"] {
        let [radius, width, height] = [1.0, 2.0, 2.0].map(|sides| {
            sides * spread * 111.0 / f64::from(1 << random.random_range(0..3))
                * random.random_range(0.5..1.5)
        });
        for shape in [format!("BYRADIUS {radius}"), format!("BYBOX {width} {height}")] {
            commands.push(format!("GEOSEARCH a FROMLONLAT {} {shape} km{options}", near(random)));
        }
    }
    commands.push(format!("GEORADIUSBYMEMBER a p0 {} mi STOREDIST b", spread * 69.0));
    commands.extend(["ZRANGE b 0 -1 WITHSCORES", "GEOHASH a p1 p2"].map(String::from));
    commands.iter().map(|command| words(command)).collect()
}

/// Returns the reply to a command with spaces for line breaks, followed by its keyspace events.
fn outcome(node: &mut Node, command: &str) -> String {
    let reply = String::from_utf8(node.ask(1_000_000, &words(command))).unwrap();
    let events = std::mem::take(&mut node.model.events);
    reply.lines().chain(events.iter().map(String::as_str)).collect::<Vec<_>>().join(" ")
}

/// Runs lines of the form `command => outcome` on a new node.
#[track_caller]
fn replay(transcript: &str) {
    let mut node = Node::new();
    for line in transcript.lines() {
        let (command, expected) = line.trim().split_once(" => ").unwrap();
        assert_eq!(outcome(&mut node, command), expected, "{command}");
    }
}

#[test]
fn commands_are_described_as_in_redis() {
    let (mut redis, mut node) = (Redis::start(), Node::new());
    let geo = names(&redis.ask(&words("ACL CAT geo")));
    for name in geo.iter().map(String::as_str).chain(["pfadd", "pfcount", "pfmerge"]) {
        let info = words(&format!("COMMAND INFO {name}"));
        let [ours, theirs] = [node.ask(0, &info), redis.ask(&info)].map(|reply| {
            // Another test compares the key specifications, which follow the categories.
            let text = String::from_utf8(reply).unwrap();
            text.split_once("@slow").or(text.split_once("@fast")).unwrap().0.to_owned()
        });
        assert_eq!(ours, theirs);
    }
}

#[test]
fn events_are_those_of_redis() {
    replay(
        "GEOADD g 1 1 p => :1 zadd:g
         GEOADD g 1 1 p => :0
         GEORADIUS g 1 1 1 km STORE d => :1 georadiusstore:d
         GEOSEARCHSTORE d g FROMMEMBER p BYBOX 1 1 m => :1 geosearchstore:d
         GEORADIUS g 2 2 1 km STORE d => :0 del:d
         PFADD h => :1 pfadd:h
         PFADD h => :0
         PFMERGE h => +OK pfadd:h",
    );
}

/// Redis converts such scores to integers in a way that depends on its CPU.
#[test]
fn scores_that_are_no_geohashes_have_a_position() {
    replay(
        "ZADD g -inf low inf high => :2 zadd:g
         GEOPOS g high => *1 *2 $3 180 $19 85.0511287799999991
         GEOHASH g low => *1 $11 00bh0hbj200
         GEORADIUSBYMEMBER g high inf m => *0",
    );
}

/// Stored distances are replicated state, so a `libm` that changes this sum breaks replay.
#[test]
fn stored_distances_keep_their_last_bits() {
    let mut node = Node::new();
    for n in 0..1000 {
        outcome(
            &mut node,
            &format!("GEOADD g {}.{n} {}.{n} p{n}", n * 7 % 359 - 179, n % 169 - 84),
        );
    }
    assert!(outcome(&mut node, "GEORADIUS g 13.4 52.5 inf ft STOREDIST d").starts_with(":1000 "));
    let reply = outcome(&mut node, "ZRANGE d 0 -1 WITHSCORES");
    let scores = reply.split(' ').filter_map(|word| word.parse::<f64>().ok());
    let sum = scores.fold(0_u64, |sum, score| sum.wrapping_add(score.to_bits()));
    assert_eq!(sum, 14_522_029_520_078_331_126);
}

#[test]
fn the_destination_that_takes_effect_needs_permission() {
    for (options, is_allowed) in [
        ("STORE mine", true),
        ("STORE mine STORE other", false),
        ("STOREDIST mine STOREDIST other", false),
        ("STORE store STOREDIST other", false),
        ("STOREDIST store ASC", true),
    ] {
        for command in ["GEORADIUS mine 1 1 1 m", "GEORADIUSBYMEMBER mine store 1 m"] {
            let call = format!("{command} {options}");
            assert_eq!(check("~mine ~store +@all", &call, NEWEST), Some(is_allowed), "{call}");
        }
    }
}

#[test]
fn keys_among_the_options_have_the_limit_of_all_keys() {
    let (mut node, key) = (Node::new(), "k".repeat(65_536));
    outcome(&mut node, "GEOADD g 1 1 p");
    for command in [format!("GEORADIUS g 1 1 1 km STORE {key}"), format!("MSETEX 2 a 1 {key} 2")] {
        assert!(outcome(&mut node, &command).contains("65535"));
    }
    assert_eq!(outcome(&mut node, "DBSIZE"), ":1");
}

mod slow {
    use super::*;

    /// Covers the poles, the antimeridian, all sizes of cells and the order of unsorted replies.
    #[test]
    fn searches_find_the_members_of_redis_in_its_order() {
        let (mut redis, hooks) = (Redis::start(), Hooks { normalize: rounded, ..Hooks::NONE });
        for seed in 0..crate::number("BESIDE_REDIS_SEQUENCES").unwrap_or(150) {
            let commands = neighborhood(&mut SmallRng::seed_from_u64(seed));
            let version = if seed % 2 == 0 { "3" } else { "2" };
            if let Some(found) = difference(&mut redis, version, &commands, hooks) {
                panic!("seed {seed}: {}\n{found}", crate::shown(&found.command));
            }
        }
    }
}
