//! Renders two samples as one frame of text.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use kvorum_protocol::text::Escaped;

use super::sample::{Sample, Stats};

/// The size of the screen.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub columns: usize,
    pub rows: usize,
}

/// The width of the command list, which is left of the key list.
const COMMANDS_COLUMNS: usize = 40;

/// Returns a frame's lines, without line endings: the members, then the hottest commands and keys
/// side by side.
pub fn draw(before: &Sample, now: &Sample, size: Size) -> Vec<String> {
    let seconds = now.at.duration_since(before.at).as_secs_f64().max(0.001);
    let mut lines = members(before, now, seconds);
    lines.push(String::new());
    let commands = commands(before, now, seconds);
    let keys = hot_keys(now);
    let rows_left = size.rows.saturating_sub(lines.len() + 1).max(1);
    let keys_title = match now.stats().any(|stats| stats.hot_keys.is_none()) {
        true => "HOT KEY (NEEDS THE +hotkeys PERMISSION)",
        false => "HOT KEY (SAMPLED)     REQUESTS/S",
    };
    let commands_title = "COMMAND               REQUESTS/S";
    lines.push(format!("{commands_title:<COMMANDS_COLUMNS$}{keys_title}"));
    for row in 0..commands.len().max(keys.len()).min(rows_left) {
        let cell = |list: &[(String, u64)]| {
            list.get(row).map_or_else(String::new, |(name, rate)| format!("{name:<23} {rate:>8}"))
        };
        lines.push(format!("{:<COMMANDS_COLUMNS$}{}", cell(&commands), cell(&keys)));
    }
    let shown = lines.into_iter().take(size.rows);
    shown.map(|line| line.trim_end().chars().take(size.columns).collect()).collect()
}

/// Returns a counter's growth per second.
#[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn rate(before: u64, now: u64, seconds: f64) -> u64 {
    // A counter resets when its node restarts.
    (now.saturating_sub(before) as f64 / seconds).round() as u64
}

fn earlier<'s>(before: &'s Sample, server: &str) -> Option<&'s Stats> {
    let member = before.members.iter().find(|member| member.server == server)?;
    member.stats.as_ref().ok()
}

fn members(before: &Sample, now: &Sample, seconds: f64) -> Vec<String> {
    let commit = now.stats().map(|stats| stats.number("commit")).max().unwrap_or(0);
    let width = now.members.iter().map(|member| member.server.len()).max().unwrap_or(0).max(6);
    let mut lines = vec![format!(
        "{:<3} {:<width$}  {:<9} {:>8} {:>10} {:>9} {:>11}",
        "ID", "SERVER", "ROLE", "LAG", "REQUESTS/S", "MEMORY", "CONNECTIONS"
    )];
    for member in &now.members {
        let server = &member.server;
        let stats = match &member.stats {
            Ok(stats) => stats,
            Err(error) => {
                lines.push(format!("{:<3} {server:<width$}  silent: {}", "-", error.cause()));
                continue;
            }
        };
        let requests = |stats: &Stats| stats.number("total_commands_processed");
        let earlier = earlier(before, server).map_or_else(|| requests(stats), requests);
        let word = |name: &str| stats.status.get(name).map_or("-", String::as_str);
        lines.push(format!(
            "{:<3} {server:<width$}  {:<9} {:>8} {:>10} {:>9} {:>11}",
            word("id"),
            word("role"),
            commit.saturating_sub(stats.number("applied")),
            rate(earlier, requests(stats), seconds),
            stats.info.get("used_memory_human").map_or("-", String::as_str),
            stats.number("connected_clients"),
        ));
    }
    lines
}

/// Returns the command rates summed over all members, highest first.
fn commands(before: &Sample, now: &Sample, seconds: f64) -> Vec<(String, u64)> {
    let mut rates: BTreeMap<&str, u64> = BTreeMap::new();
    for member in &now.members {
        let (Ok(stats), earlier) = (&member.stats, earlier(before, &member.server)) else {
            continue;
        };
        let Some(earlier) = earlier else { continue };
        let known: BTreeMap<&str, u64> = earlier.commands().collect();
        for (name, calls) in stats.commands() {
            let earlier = known.get(name).copied().unwrap_or(0);
            *rates.entry(name).or_default() += rate(earlier, calls, seconds);
        }
    }
    hottest(rates.into_iter().map(|(name, rate)| (name.to_owned(), rate)))
}

/// Returns the key rates summed over all members, highest first.
fn hot_keys(now: &Sample) -> Vec<(String, u64)> {
    let mut rates: BTreeMap<(u8, &[u8]), u64> = BTreeMap::new();
    for (database, key, rate) in now.stats().flat_map(|stats| stats.hot_keys.iter().flatten()) {
        *rates.entry((*database, key)).or_default() += rate;
    }
    hottest(rates.into_iter().map(|((database, key), rate)| {
        let mut name = Escaped(key).to_string();
        if database > 0 {
            write!(name, " (db {database})").expect("a String takes everything");
        }
        (name, rate)
    }))
}

fn hottest(rates: impl Iterator<Item = (String, u64)>) -> Vec<(String, u64)> {
    let mut rates: Vec<_> = rates.filter(|(_, rate)| *rate > 0).collect();
    rates.sort_by(|(_, one), (_, other)| other.cmp(one));
    rates
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::super::sample::Member;
    use super::*;
    use kvorum_client::{Client, Options};

    fn member(server: &str, requests: u64, gets: u64) -> Member {
        let pairs = |pairs: &[(&str, String)]| {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect()
        };
        let status = [
            ("id", "1".to_owned()),
            ("role", "leader".to_owned()),
            ("commit", "50".to_owned()),
            ("applied", "40".to_owned()),
        ];
        let info = [
            ("total_commands_processed", requests.to_string()),
            ("used_memory_human", "1.50M".to_owned()),
            ("connected_clients", "3".to_owned()),
            ("cmdstat_get", format!("calls={gets},usec=0")),
        ];
        let hot_keys = Some(vec![(0, b"k\n".to_vec(), 9), (2, b"x".to_vec(), 10)]);
        let stats = Stats { status: pairs(&status), info: pairs(&info), hot_keys };
        Member { server: server.to_owned(), stats: Ok(stats) }
    }

    #[test]
    fn a_frame_has_rates_and_the_hottest_first() {
        let at = Instant::now();
        let error = Client::new([""; 0], Options::default()).unwrap_err();
        let words = format!("-   b:1     silent: {}", error.cause());
        let silent = Member { server: "b:1".into(), stats: Err(error) };
        let before = Sample { at, members: vec![member("a:1", 1000, 500)] };
        let now = Sample {
            at: at + Duration::from_secs(2),
            members: vec![member("a:1", 3000, 1500), silent],
        };
        let frame = draw(&before, &now, Size { columns: 80, rows: 24 });
        assert_eq!(
            frame,
            [
                "ID  SERVER  ROLE           LAG REQUESTS/S    MEMORY CONNECTIONS",
                "1   a:1     leader          10       1000     1.50M           3",
                &words,
                "",
                "COMMAND               REQUESTS/S        HOT KEY (SAMPLED)     REQUESTS/S",
                "get                          500        x (db 2)                      10",
                "                                        k\\n                            9",
            ]
        );
        let small = draw(&before, &now, Size { columns: 10, rows: 6 });
        assert!(small.len() == 6 && small.iter().all(|line| line.len() <= 10), "{small:?}");
    }
}
