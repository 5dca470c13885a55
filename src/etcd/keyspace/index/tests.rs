//! Compares the tree with a plain map. In tests a node has few children, so the tree is deep.

use std::collections::BTreeMap;

use kvorum_protocol::hash::mix;

use super::*;

/// The revisions of each key's changes, with whether they are deletions.
type Model = BTreeMap<Vec<u8>, VecDeque<(i64, bool)>>;

fn existing(model: &Model, range: KeyRange<'_>, revision: i64) -> Vec<Vec<u8>> {
    let exists = |changes: &VecDeque<(i64, bool)>| {
        changes.iter().rfind(|change| change.0 <= revision).is_some_and(|change| !change.1)
    };
    let found = model.iter().filter(|(key, changes)| range.contains(key) && exists(changes));
    found.map(|(key, _)| key.clone()).collect()
}

/// Checks the sizes of all nodes, and returns the depth.
fn depth(tree: &Index, is_root: bool) -> usize {
    assert!(tree.len() <= CHILDREN_MAX && (is_root || tree.len() >= CHILDREN_MIN));
    let Children::Branch(subtrees) = &tree.children else { return 1 };
    let depths: Vec<usize> = subtrees.iter().map(|(_, tree)| depth(tree, false)).collect();
    assert!(depths.len() > 1 && depths.iter().all(|depth| *depth == depths[0]));
    1 + depths[0]
}

#[test]
fn counts_and_visits_match_a_map_while_the_tree_grows_and_shrinks() {
    let (mut tree, mut model, mut seed) = (Index::default(), Model::new(), 0_u64);
    let mut below = |end: u16| {
        seed += 1;
        let random = mix(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15), 0x243f_6a88_85a3_08d3);
        u16::try_from(random % u64::from(end)).unwrap()
    };
    let mut deepest = 0;
    for revision in 1..=3000_u16 {
        let key = below(400).to_be_bytes().to_vec();
        let changes = model.entry(key.clone()).or_default();
        let id = ChangeId { revision: revision.into(), position: 0 };
        let is_deletion = below(4) == 0;
        changes.push_back((id.revision, is_deletion));
        tree.update(&key, id.revision, |_, history| history.push(id, is_deletion));
        deepest = deepest.max(depth(&tree, true));

        let [start, end] = [below(400), below(440)].map(u16::to_be_bytes);
        let range = KeyRange::new(&start, [&end[..], &end, b"", b"\0"][usize::from(below(4))]);
        let at = i64::from(revision - below(revision.min(200)));
        let mut expected = existing(&model, range, at);
        assert_eq!(tree.count(range, at), expected.len());
        let (is_descending, mut visited) = (below(2) == 0, Vec::new());
        _ = tree.visit::<()>(range, at, is_descending, &mut |key, history| {
            visited.extend(history.at(at).map(|_| key.to_vec()));
            ControlFlow::Continue(())
        });
        if is_descending {
            expected.reverse();
        }
        assert_eq!(visited, expected);
    }
    assert!(deepest >= 3);
    while let Some(key) = model.keys().nth(usize::from(below(400)) % model.len().max(1)).cloned() {
        for (revision, _) in model.remove(&key).unwrap() {
            let oldest = tree.update(&key, 0, |_, history| history.pop_oldest());
            assert_eq!(oldest.map(|id| id.revision), Some(revision));
        }
        assert!(tree.get(&key).is_none() && depth(&tree, true) <= deepest);
        assert_eq!(tree.live(), existing(&model, KeyRange::ALL, i64::MAX).len());
    }
    assert_eq!((tree.len(), depth(&tree, true)), (0, 1));
}
