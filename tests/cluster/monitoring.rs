//! The monitoring endpoints of a cluster: how each node reports its peers during leader failures.

use serde_json::json;

use crate::support::browser::Browser;
use crate::support::cluster::{Cluster, Place};
use crate::support::http::{get, metric};
use crate::support::until;

/// Starts three voters. Returns the cluster and the addresses of its monitoring endpoints.
pub fn start(arguments: &[&str]) -> (Cluster, Vec<String>) {
    let mut places: Vec<Place> = (0..3).map(|_| Place::free()).collect();
    let http: Vec<String> = (0..3).map(|_| Place::free().client).collect();
    for (place, http) in places.iter_mut().zip(&http) {
        place.arguments = vec!["--http-listen".to_owned(), http.clone()];
    }
    let mut cluster = Cluster::prepare_at(places, 3, arguments);
    (1..=3).for_each(|id| cluster.start_node(id));
    cluster.leader();
    (cluster, http)
}

#[test]
fn a_node_without_a_majority_is_live_but_not_ready() {
    let (mut cluster, http) = start(&[]);
    let leader = cluster.leader();
    let lag = |member: usize| format!("kvorum_member_lag_entries{{member=\"{member}\"}}");
    let followers = cluster.followers();
    for &follower in &followers {
        assert_eq!(metric(&http[follower - 1], &lag(leader)), None, "only the leader knows");
        until("it is known to have everything", || {
            metric(&http[leader - 1], &lag(follower)).filter(|lag| *lag == 0.0)
        });
    }
    for http in &http {
        until("it is ready", || (get(http, "/readyz").status == 200).then_some(()));
        assert_eq!(metric(http, "kvorum_has_leader"), Some(1.0));
    }
    cluster.kill(followers[0]);
    cluster.kill(followers[1]);
    let alone = &http[leader - 1];
    until("it is not ready", || (get(alone, "/readyz").status == 503).then_some(()));
    until("it knows no leader", || metric(alone, "kvorum_has_leader").filter(|has| *has == 0.0));
    let why = get(alone, "/readyz?verbose").body;
    assert!(why.starts_with("no leader is known\n"), "{why}");
    assert_eq!(get(alone, "/livez").status, 200);
    cluster.start_node(followers[0]);
    until("it is ready again", || (get(alone, "/readyz").status == 200).then_some(()));
    let changes = metric(alone, "kvorum_leader_changes_total").expect("it counts them");
    assert!(changes >= 3.0, "somebody, nobody, somebody: {changes}");
}

mod programs {
    use super::*;

    #[test]
    fn the_page_names_the_new_leader_when_the_old_one_is_killed() {
        let (mut cluster, http) = start(&[]);
        let leader = cluster.leader();
        let followers = cluster.followers();
        let mut browser = Browser::open(&http[followers[0] - 1]);
        let leads = |id: usize| format!("Node {id} is the leader");
        until("the page names the leader", || {
            (browser.text("leader") == leads(leader)).then_some(())
        });
        until("it is live", || (browser.text("pulse") == "live").then_some(()));
        cluster.kill(leader);
        let next = cluster.leader();
        until("the page names the next one", || {
            (browser.text("leader") == leads(next)).then_some(())
        });
        let (lost, dead) =
            (format!("lost the leader, node {leader}: "), format!("{leader}Voter, unreachable"));
        until("the page shows the events", || browser.text("events").contains(&lost).then_some(()));
        // A follower reports the dead member too.
        let follower = cluster.followers()[0];
        let url = format!("http://{}/", http[follower - 1]);
        browser.call("Page.navigate", json!({ "url": url }));
        until("the follower's page shows one dead member", || {
            let (identity, members) = (browser.text("identity"), browser.text("members"));
            let is_shown = members.contains(&dead) && members.matches("unreachable").count() == 1;
            (identity.contains(&format!("node {follower} · Role: follower")) && is_shown)
                .then_some(())
        });
        assert!(browser.text("warnings").contains(&format!("Node {leader} is unreachable")));
        // The samples are supplied here, so that the test does not depend on how long it has run.
        for (seconds, title) in
            [(5, "Last minute"), (200, "Last 4 minutes"), (3600, "Last 60 minutes")]
        {
            let script = format!(
                "import('/plots.js').then(({{ showHistory }}) => {{ \
                 showHistory({{ step: 5, columns: ['at'], rows: [[0], [{seconds}]] }}); \
                 return document.getElementById('h-history').textContent; }})"
            );
            assert_eq!(browser.value(&script), title);
        }
        cluster.kill(follower);
        until("the page reports that its node is down", || {
            (browser.text("lost-what") == "This node is not responding.").then_some(())
        });
        cluster.start_node(follower);
        until("it is live again", || (browser.text("pulse") == "live").then_some(()));
    }
}
