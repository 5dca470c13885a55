//! Liveness and readiness, which are separate checks. A node without a majority is not ready but
//! alive, since restarting it would not help.

use std::fmt::Write as _;
use std::time::Duration;

use kvorum_core::Refusal;
use kvorum_core::conditions::{Condition, Serves};
use kvorum_core::shards::is_joining;
use kvorum_http::Response;

use super::pages::View;
use super::query::ShutdownReason;
use super::warnings::describe;

/// A reactor that has not responded for this long counts as stuck.
pub const STUCK: Duration = Duration::from_secs(5);

/// A check's name and result.
pub type Check = (&'static str, Result<String, String>);

/// Checks that the reactor responds. A starting node is alive however long its recovery takes.
pub fn live(view: &View) -> Vec<Check> {
    let found = match view.silent_for {
        _ if !view.has_started => Ok("the node is starting".to_owned()),
        None => Ok("the event loop responds".to_owned()),
        Some(silent_for) if silent_for < STUCK || view.is_busy => {
            Ok(format!("busy for {}", seconds(silent_for)))
        }
        Some(silent_for) => {
            Err(format!("the event loop has not responded for {}", seconds(silent_for)))
        }
    };
    vec![("loop", found)]
}

/// Checks that the node can serve a linearizable read now.
pub fn ready(view: &View) -> Vec<Check> {
    if !view.has_started {
        return vec![(
            "start",
            Err("the node is starting: reading its log or joining a cluster".into()),
        )];
    }
    let Some(status) = view.status() else {
        let silent_for = seconds(view.silent_for.unwrap_or_default());
        return vec![("loop", Err(format!("the event loop has not responded for {silent_for}")))];
    };
    let report = &status.report;
    let lifecycle = match status.ending {
        None => Ok("the node is not shutting down".into()),
        Some(ShutdownReason::Stopping) => Err("the node is stopping".into()),
        Some(ShutdownReason::Removed) => Err("the cluster has removed this node".into()),
    };
    let leader = report.node.leader.map(|leader| format!("node {leader} is the leader"));
    let leader = leader.ok_or_else(|| match &report.formation {
        Some(formation) => format!("no leader is known: {formation}"),
        None => "no leader is known".to_owned(),
    });
    // A restored or new group must be reachable in order to join its store.
    let suspension = report.suspension.filter(|cause| !is_joining(cause));
    let read = match suspension.map_or(view.read, |cause| Err(Refusal::Sharded(cause))) {
        Ok(_) => Ok(format!("served at index {}", report.node.applied.0)),
        Err(Refusal::ReadTimeout) => {
            Err("the read timed out: no quorum responded, or this node lags".into())
        }
        Err(refusal) => Err(refusal.message().to_owned()),
    };
    let conditions = report.conditions.iter().map(|condition| {
        let (problem, remedy) = describe(condition, report.suspension, report.formation.as_ref());
        let row = condition.row();
        let passes = row.serves >= Serves::Reads
            || condition == Condition::NotFormed && report.suspension.is_some();
        let mut finding = format!("{problem}; {remedy}");
        // A condition that only stops the writes passes, but may be the cause of the lag.
        let cause = report.conditions.iter().find(|it| !it.row().is_fit && *it != condition);
        if let Some(cause) = cause.filter(|_| condition == Condition::Behind) {
            finding += &format!(" ({})", cause.row().problem);
        }
        (row.name, if passes { Ok(finding) } else { Err(finding) })
    });
    // A rolling restart must wait for this. Later builds do not count: all nodes run them at once.
    let indexes = view.read.is_ok_and(|it| it.is_loading_indexes).then(|| {
        ("indexes", Err("the node is rebuilding its search indexes; see INFO search".into()))
    });
    // Only a node that has started empty gets here: any other refuses to start.
    let clients = report.former_clients_problem.map(|problem| ("clients", Err(problem.into())));
    let first = [("stays", lifecycle), ("leader", leader)].into_iter().chain(clients);
    first.chain(conditions).chain([("read", read)]).chain(indexes).collect()
}

/// The prefixes of the checks in a verbose answer.
const PASSED: &str = "[+] ";
const FAILED: &str = "[-] ";

/// Returns 200 if all checks pass, else 503 with the reason in the first line. `is_verbose` lists
/// every check.
pub fn answer(name: &str, checks: &[Check], is_verbose: bool) -> Response {
    let failure = checks.iter().find_map(|(_, found)| found.as_ref().err());
    let mut text = match failure {
        None => "ok\n".to_owned(),
        Some(why) => format!("{why}\n"),
    };
    if is_verbose {
        for (check, found) in checks {
            let line = match found {
                Ok(detail) => writeln!(text, "{PASSED}{check}: {detail}"),
                Err(detail) => writeln!(text, "{FAILED}{check}: {detail}"),
            };
            line.expect("writing to a String cannot fail");
        }
        let passed = if failure.is_none() { "passed" } else { "failed" };
        writeln!(text, "{name} {passed}").expect("writing to a String cannot fail");
    }
    Response::text(if failure.is_none() { "200 OK" } else { "503 Service Unavailable" }, text)
}

/// Returns the name and the finding of each check in the body of a verbose [`answer`].
pub fn findings(body: &str) -> impl Iterator<Item = (&str, &str)> {
    body.lines().filter_map(|line| {
        line.strip_prefix(PASSED).or(line.strip_prefix(FAILED))?.split_once(": ")
    })
}

fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verbose_answer_is_decoded_into_its_findings() {
        let checks = [("leader", Ok("node 2".into())), ("read", Err("[a] b: c".into()))];
        let body = answer("readyz", &checks, true).body;
        let found = Vec::from_iter(findings(&body));
        assert_eq!(found, [("leader", "node 2"), ("read", "[a] b: c")]);
    }

    /// Returns the view of a node whose event loop does not respond.
    fn silent_for(seconds: u64) -> View {
        View {
            has_started: true,
            silent_for: Some(Duration::from_secs(seconds)),
            is_busy: false,
            reading: None,
            read: Err(Refusal::ReadTimeout),
            disk_busy_for: Duration::ZERO,
            disk_space: None,
            certificate_expiry_s: None,
            uptime: Duration::from_secs(60),
            start_unix_s: 0,
        }
    }

    #[test]
    fn a_busy_loop_is_live_and_a_stuck_one_is_not() {
        let busy = answer("livez", &live(&silent_for(2)), true);
        assert_eq!((busy.status, busy.body.lines().last()), ("200 OK", Some("livez passed")));
        let stuck = answer("livez", &live(&silent_for(7)), false);
        assert_eq!(stuck.status, "503 Service Unavailable");
        assert_eq!(stuck.body, "the event loop has not responded for 7.0 s\n");
        assert!(live(&View { is_busy: true, ..silent_for(7) })[0].1.is_ok(), "a long command");
        let ready = answer("readyz", &ready(&silent_for(2)), false);
        assert_eq!(ready.status, "503 Service Unavailable", "no client is served meanwhile");
    }

    #[test]
    fn a_starting_node_is_live_but_not_ready() {
        let starting = View { has_started: false, silent_for: None, ..silent_for(0) };
        assert!(live(&starting)[0].1.is_ok());
        assert!(ready(&starting)[0].1.is_err());
    }
}
