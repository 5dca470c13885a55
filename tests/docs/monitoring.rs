//! The Prometheus and Grafana files in `docs/` refer only to existing metrics.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::root;
use crate::support::cluster::Place;
use crate::support::http::get;
use crate::support::machines::Machines;
use crate::support::process::Run as _;
use crate::support::until;

/// Returns the name, type and help text of each metric of a machine, which include those of a node.
pub fn metrics() -> Vec<[String; 3]> {
    let http = Place::free().client;
    let mut machines = Machines::prepare(1, "--groups 1");
    machines.run_machine(1, &format!("--http-listen {http}"));
    let text = until("the member responds", || {
        Some(get(&http, "/metrics").body).filter(|text| text.contains("kvorum_build_info"))
    });
    let lines: Vec<&str> = text.lines().filter(|line| line.starts_with("# ")).collect();
    let metric = |pair: &[&str]| {
        let help = pair[0].strip_prefix("# HELP ").expect("first its meaning");
        let kind = pair[1].strip_prefix("# TYPE ").expect("then its kind");
        let (name, help) = help.split_once(' ').expect("each is explained");
        let kind = kind.strip_prefix(name).expect("of the same metric").trim();
        [name, kind, help].map(str::to_owned)
    };
    lines.chunks(2).map(metric).collect()
}

/// The names of metrics in a text.
fn names(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names = words.filter(|word| word.starts_with("kvorum_") || word.starts_with("process_"));
    names.map(str::to_owned).collect()
}

#[test]
fn alerts_and_dashboard_name_metrics_that_exist() {
    let mut known = BTreeSet::new();
    for [name, kind, _] in metrics() {
        if kind == "histogram" {
            known.extend(["bucket", "sum", "count"].map(|part| format!("{name}_{part}")));
        }
        known.insert(name);
    }
    for file in ["prometheus-alerts.yml", "grafana-dashboard.json", "monitoring.md"] {
        let text = fs::read_to_string(root().join("docs").join(file)).expect("it is text");
        let named = names(&text);
        let unknown: Vec<&String> = named.difference(&known).collect();
        assert!(!named.is_empty() && unknown.is_empty(), "docs/{file}: {unknown:?}");
    }
}

/// Runs promtool, and panics with its output if it fails.
fn promtool(arguments: &[&str]) {
    let output = Command::new("promtool").args(arguments).stdin(Stdio::null()).run();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "promtool {arguments:?}: {printed}");
}

mod programs {
    use super::*;

    #[test]
    fn prometheus_accepts_the_alerts() {
        let rules = root().join("docs/prometheus-alerts.yml");
        promtool(&["check", "rules", rules.to_str().expect("UTF-8")]);
    }

    #[test]
    fn alerts_fire_when_they_should() {
        let cases = root().join("tests/docs/alerts.yml");
        promtool(&["test", "rules", cases.to_str().expect("UTF-8")]);
    }

    /// Wraps each query in a rule, so that promtool parses it.
    #[test]
    fn prometheus_accepts_the_dashboard_queries() {
        let text =
            fs::read_to_string(root().join("docs/grafana-dashboard.json")).expect("it is text");
        let dashboard: Value = serde_json::from_str(&text).expect("it is JSON");
        let panels = dashboard["panels"].as_array().expect("it has panels").iter();
        let targets = panels.flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
        let queries = targets.map(|target| target["expr"].as_str().expect("it asks something"));
        // Substitutes Grafana's variables.
        let filled = queries.map(|query| query.replace("$__rate_interval", "1m"));
        let rules: Vec<Value> = filled
            .enumerate()
            .map(
                |(at, query)| serde_json::json!({ "record": format!("query:{at}"), "expr": query }),
            )
            .collect();
        assert!(rules.len() > 20, "{rules:?}");
        let rules = serde_json::json!({ "groups": [{ "name": "dashboard", "rules": rules }] });
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        let file = directory.path().join("rules.yml");
        // YAML includes JSON.
        fs::write(&file, rules.to_string()).expect("it can be written");
        promtool(&["check", "rules", file.to_str().expect("UTF-8")]);
    }
}
