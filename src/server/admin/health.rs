//! Liveness and readiness, which are separate checks. A node without a majority is not ready but
//! alive, since restarting it would not help.

use std::fmt::Write as _;
use std::time::Duration;

use super::pages::View;
use super::response::Response;
use crate::core::Refusal;
use crate::server::reactor::Ending;

/// A reactor that has not responded for this long counts as stuck.
const STUCK: Duration = Duration::from_secs(5);

/// A check's name and result.
pub type Check = (&'static str, Result<String, String>);

/// Checks that the reactor responds. A starting node is alive however long its recovery takes.
pub fn live(view: &View) -> Vec<Check> {
    let found = match view.silent_for {
        _ if !view.has_begun => Ok("the node is starting".to_owned()),
        None => Ok("it turns".to_owned()),
        Some(silent_for) if silent_for < STUCK || view.is_busy => {
            Ok(format!("busy for {}", seconds(silent_for)))
        }
        Some(silent_for) => Err(format!("it has not turned for {}", seconds(silent_for))),
    };
    vec![("loop", found)]
}

/// Whether a linearizable read could be served now.
pub fn ready(view: &View) -> Vec<Check> {
    if !view.has_begun {
        return vec![("start", Err("the node is starting: it reads its log, or joins".into()))];
    }
    let Some(sight) = view.sight() else {
        let silent_for = seconds(view.silent_for.unwrap_or_default());
        return vec![("loop", Err(format!("it has not turned for {silent_for}")))];
    };
    let report = &sight.report;
    let stays = match sight.ending {
        None => Ok("the node goes on".into()),
        Some(Ending::Stopping) => Err("the node is stopping".into()),
        Some(Ending::Removed) => Err("the cluster has removed this node".into()),
    };
    let leader = report.leader.map(|leader| format!("node {leader} leads"));
    let leader = leader.ok_or_else(|| "no leader is known".to_owned());
    let read = match view.read {
        Ok(()) => Ok(format!("served, {} applied", report.applied)),
        Err(Refusal::ReadTimeout) => {
            Err("no majority has confirmed a read in time, or this node is far behind".into())
        }
        Err(refusal) => Err(refusal.message().to_owned()),
    };
    vec![("stays", stays), ("leader", leader), ("read", read)]
}

/// Returns 200 if all checks pass, else 503 with the reason in the first line. `is_verbose` lists
/// every check.
pub fn answer(name: &str, checks: &[Check], is_verbose: bool) -> Response {
    let wrong = checks.iter().find_map(|(_, found)| found.as_ref().err());
    let mut text = match wrong {
        None => "ok\n".to_owned(),
        Some(why) => format!("{why}\n"),
    };
    if is_verbose {
        for (check, found) in checks {
            let line = match found {
                Ok(words) => writeln!(text, "[+] {check}: {words}"),
                Err(words) => writeln!(text, "[-] {check}: {words}"),
            };
            line.expect("a String takes everything");
        }
        let passed = if wrong.is_none() { "passed" } else { "failed" };
        writeln!(text, "{name} {passed}").expect("a String takes everything");
    }
    Response::text(if wrong.is_none() { "200 OK" } else { "503 Service Unavailable" }, text)
}

fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node whose loop does not answer.
    fn silent_for(seconds: u64) -> View {
        View {
            has_begun: true,
            silent_for: Some(Duration::from_secs(seconds)),
            is_busy: false,
            moment: None,
            read: Err(Refusal::ReadTimeout),
            disk_busy_for: Duration::ZERO,
            room: None,
            certificate_ends_s: None,
            runs_for: Duration::from_secs(60),
            start_unix_s: 0,
        }
    }

    #[test]
    fn a_loop_that_is_busy_lives_and_one_that_is_stuck_does_not() {
        let busy = answer("livez", &live(&silent_for(2)), true);
        assert_eq!((busy.status, busy.body.lines().last()), ("200 OK", Some("livez passed")));
        let stuck = answer("livez", &live(&silent_for(7)), false);
        assert_eq!(stuck.status, "503 Service Unavailable");
        assert_eq!(stuck.body, "it has not turned for 7.0 s\n");
        assert!(live(&View { is_busy: true, ..silent_for(7) })[0].1.is_ok(), "a long command");
        let ready = answer("readyz", &ready(&silent_for(2)), false);
        assert_eq!(ready.status, "503 Service Unavailable", "nobody is served meanwhile");
    }

    #[test]
    fn a_node_that_starts_lives_and_is_not_ready() {
        let starting = View { has_begun: false, silent_for: None, ..silent_for(0) };
        assert!(live(&starting)[0].1.is_ok());
        assert!(ready(&starting)[0].1.is_err());
    }
}
