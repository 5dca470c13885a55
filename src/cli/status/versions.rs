//! The releases and the cluster version in `kvorum status`.

use std::collections::BTreeMap;

use kvorum_machine::replies::{member_versions, pairs};
use kvorum_protocol::cluster_version::{ACCEPTED_MIN, NEWEST, first_release};

use super::Row;

const HOLD: &str = "--hold-cluster-version";

const HOLD_FIELD: &str = "cluster_version_hold";

/// Appends the field `version` to a STATUS line: the release and the cluster version, in one narrow
/// column.
pub(super) fn with_column(line: String) -> String {
    let fields = BTreeMap::from_iter(pairs(&line));
    match fields.get("release").zip(fields.get("cluster_version")) {
        Some((release, version)) => format!("{line} version={release}/{version}"),
        None => line,
    }
}

/// Returns the highest cluster version that a member has announced to its peers.
fn accepted_version(row: &Row, rows: &[Row]) -> Option<u16> {
    let cluster = |row: &Row| row.members.as_ref().map(|line| line.cluster);
    let peers = rows.iter().filter(|peer| cluster(peer) == cluster(row));
    let lists = peers.filter_map(|peer| peer.field("member_versions"));
    let id = row.number("id")?;
    // A peer remembers the version of an earlier process until the new one connects.
    let own = row.field("member_versions").into_iter();
    own.chain(lists).flat_map(member_versions).find(|it| it.0 == id).map(|it| it.1)
}

/// Returns one line for each release and cluster version, for a terminal whose width has no space
/// for the `version` column.
pub(super) fn summary(rows: &[Row]) -> String {
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    for row in rows {
        if let Some(versions) = row.field("release").zip(row.field("cluster_version")) {
            *counts.entry(versions).or_default() += 1;
        }
    }
    let lines = counts.into_iter().map(|((release, version), count)| {
        format!("release {release} at cluster version {version}: {count} of {} nodes\n", rows.len())
    });
    lines.collect()
}

/// Describes the refused members of one cluster, and the hold on its version. `store_is_held` is
/// whether any group has a hold.
pub(super) fn notes(rows: &[Row], store_is_held: bool) -> Vec<String> {
    let Some(version) = rows.iter().filter_map(|row| row.number("cluster_version")).max() else {
        return Vec::new();
    };
    let release = first_release(version).unwrap_or("a later one");
    let mut notes = Vec::new();
    for row in rows {
        let accepted = accepted_version(row, rows).filter(|accepted| *accepted < version);
        if let (Some(id), Some(accepted)) = (row.field("id"), accepted) {
            notes.push(format!(
                "node {id} is refused, because it accepts cluster version {accepted} and the \
                 cluster runs {version}; start it with release {release} or later, and \
                 without {HOLD}"
            ));
        }
    }
    let holds = rows.iter().filter_map(|row| row.number(HOLD_FIELD));
    notes.extend(match holds.min() {
        Some(NEWEST) => Some(format!("{HOLD} {NEWEST} has no effect in this release")),
        Some(held) if held < ACCEPTED_MIN => Some(format!(
            "a node has {HOLD} {held}, so the nodes of this release refuse it; restart it without \
             that flag, or with {ACCEPTED_MIN}"
        )),
        Some(held) if held >= version => Some(describe_hold(rows, held)),
        Some(held) => Some(format!(
            "{HOLD} {held} cannot lower cluster version {version}, so releases before {release} \
             cannot read the data"
        )),
        None => store_is_held.then(|| {
            format!("no member has {HOLD}, unlike another group; the cluster version is {version}")
        }),
    });
    notes
}

/// Whether a member has a hold.
pub(super) fn is_held(rows: &[Row]) -> bool {
    rows.iter().any(|row| row.number(HOLD_FIELD).is_some())
}

fn describe_hold(rows: &[Row], held: u16) -> String {
    let differs = |row: &&Row| row.field(HOLD_FIELD).is_some_and(|it| it != held.to_string());
    let others: Vec<&str> = rows.iter().filter(differs).filter_map(|row| row.field("id")).collect();
    let advice = match others[..] {
        [] => String::new(),
        [id] => format!("; set it on node {id} too"),
        _ => format!("; set it on nodes {} too", others.join(", ")),
    };
    let release = first_release(held).unwrap_or("a later one");
    format!(
        "{HOLD} {held} allows a downgrade to release {release}, and disables newer features{advice}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::Answer;

    fn rows(lines: &[&str]) -> Vec<Row> {
        let row = |line: &&str| Row {
            server: String::new(),
            answer: Answer::Status(with_column((*line).to_owned())),
            members: None,
        };
        lines.iter().map(row).collect()
    }

    #[test]
    fn each_release_is_counted_during_an_upgrade() {
        let rows = rows(&[
            "id=1 release=0.1.6 cluster_version=11 member_versions=1:12,2:11,3:11",
            "id=2 release=0.1.5 cluster_version=11",
            "id=3 release=0.1.5 cluster_version=11",
        ]);
        let versions: Vec<_> = rows.iter().map(|row| row.field("version")).collect();
        assert_eq!(versions, ["0.1.6/11", "0.1.5/11", "0.1.5/11"].map(Some));
        let expected = "release 0.1.5 at cluster version 11: 2 of 3 nodes\n\
                        release 0.1.6 at cluster version 11: 1 of 3 nodes\n";
        assert_eq!(summary(&rows), expected);
        assert_eq!(notes(&rows, false), [""; 0]);
    }

    #[test]
    fn nodes_with_a_higher_hold_or_without_one_are_named() {
        let rows = rows(&[
            "id=1 cluster_version=11 cluster_version_hold=11",
            "id=2 cluster_version=11 cluster_version_hold=12",
            "id=3 cluster_version=11 cluster_version_hold=none",
        ]);
        let [note] = &notes(&rows, true)[..] else { panic!("expected one note") };
        assert!(note.ends_with("; set it on nodes 2, 3 too"), "{note}");
    }

    #[test]
    fn a_hold_that_this_release_refuses_is_not_recommended() {
        let rows = rows(&[
            "id=1 cluster_version=10 cluster_version_hold=none",
            "id=2 cluster_version=10 cluster_version_hold=10",
        ]);
        let [note] = &notes(&rows, true)[..] else { panic!("expected one note") };
        assert!(note.ends_with("restart it without that flag, or with 11"), "{note}");
    }

    #[test]
    fn a_hold_below_the_cluster_version_promises_no_downgrade() {
        let rows = rows(&["id=1 cluster_version=12 cluster_version_hold=11"]);
        let [note] = &notes(&rows, true)[..] else { panic!("expected one note") };
        assert!(note.ends_with("so releases before 0.1.6 cannot read the data"), "{note}");
    }
}
