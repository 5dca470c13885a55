//! The releases and the cluster version in `kvorum status`.

use std::collections::BTreeMap;

use kvorum_machine::replies::member_versions;
use kvorum_protocol::cluster_version::{NEWEST, features_above, first_release};

use super::{Answer, Row};

const HOLD: &str = "--hold-cluster-version";

const HOLD_FIELD: &str = "cluster_version_hold";

/// Adds two fields to the rows of one cluster: `release` where a member is too old to report it,
/// and `version`, which combines the release and the cluster version in one narrow column.
pub(super) fn complete(rows: &mut [Row]) {
    for at in 0..rows.len() {
        let mut fields = String::new();
        let reported = rows[at].field("release");
        let Some(release) = reported.or_else(|| first_release(accepted_version(&rows[at], rows)?))
        else {
            continue;
        };
        if reported.is_none() {
            fields += &format!(" release={release}");
        }
        fields += &format!(" version={release}");
        fields.extend(rows[at].field("cluster_version").into_iter().flat_map(|it| ["/", it]));
        if let Answer::Status(line) = &mut rows[at].answer {
            *line += &fields;
        }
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
        if let Some(release) = row.field("release") {
            *counts.entry((release, row.field("cluster_version"))).or_default() += 1;
        }
    }
    let lines = counts.into_iter().map(|((release, version), count)| {
        let version = version.map(|it| format!(" at cluster version {it}")).unwrap_or_default();
        format!("release {release}{version}: {count} of {} nodes\n", rows.len())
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
    format!(
        "{HOLD} {held} allows a downgrade to release {}, and disables {}{advice}",
        first_release(held).unwrap_or("a later one"),
        features_above(held)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(lines: &[&str]) -> Vec<Row> {
        let row = |line: &&str| Row {
            server: String::new(),
            answer: Answer::Status((*line).to_owned()),
            members: None,
        };
        let mut rows: Vec<Row> = lines.iter().map(row).collect();
        complete(&mut rows);
        rows
    }

    #[test]
    fn an_old_member_is_identified_by_its_peers() {
        let new = "id=1 release=0.1.3 cluster_version=3 member_versions=1:9,2:3,3:8";
        let rows = rows(&[new, "id=2", "id=3", "id=4"]);
        let versions: Vec<_> = rows.iter().map(|row| row.field("version")).collect();
        assert_eq!(versions, [Some("0.1.3/3"), Some("0.1.1"), Some("0.1.2"), None]);
        let expected = "release 0.1.1: 1 of 4 nodes\nrelease 0.1.2: 1 of 4 nodes\n\
                        release 0.1.3 at cluster version 3: 1 of 4 nodes\n";
        assert_eq!(summary(&rows), expected);
        assert_eq!(notes(&rows, false), [""; 0]);
    }

    #[test]
    fn nodes_with_a_higher_hold_or_without_one_are_named() {
        let rows = rows(&[
            "id=1 cluster_version=8 cluster_version_hold=8",
            "id=2 cluster_version=8 cluster_version_hold=9",
            "id=3 cluster_version=8 cluster_version_hold=none",
        ]);
        let [note] = &notes(&rows, true)[..] else { panic!("expected one note") };
        assert!(note.ends_with("; set it on nodes 2, 3 too"), "{note}");
    }

    #[test]
    fn a_hold_below_the_cluster_version_promises_no_downgrade() {
        let rows = rows(&["id=1 cluster_version=7 cluster_version_hold=3"]);
        let [note] = &notes(&rows, true)[..] else { panic!("expected one note") };
        assert!(note.ends_with("so releases before 0.1.2 cannot read the data"), "{note}");
    }
}
