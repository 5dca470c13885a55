//! `HNSW` fields beside `FLAT` ones with the same vectors.

use std::collections::BTreeSet;

use kvorum_core::search::Search;
use kvorum_core::state::store::search::Indexing;
use kvorum_core::state::store::tier;
use kvorum_protocol::command::Call;
use kvorum_protocol::{Op, Read};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::under_writes::cold_tier;
use super::{Node, words};

const DIMENSIONS: usize = 72;
const DOCUMENTS: usize = 2000;

/// Returns a command in which `?` stands for a vector.
fn encode(line: &str, vector: &[f32]) -> Vec<u8> {
    let (blob, mut bytes) =
        (Vec::from_iter(vector.iter().flat_map(|it| it.to_le_bytes())), Vec::new());
    let words = words(line);
    Call::encode(
        0,
        words.iter().map(|it| if *it == "?" { &blob } else { it.as_bytes() }),
        &mut bytes,
    );
    bytes
}

fn search(line: &str, vector: &[f32]) -> Search {
    Search::new(&Read::Call(Call::written(&encode(line, vector))))
}

/// Documents whose vectors lie around a few topics.
struct Corpus {
    node: Node,
    rng: SmallRng,
    topics: Vec<Vec<f32>>,
    offset: f32,
}

impl Corpus {
    fn new(metric: &str, is_tiered: bool) -> Corpus {
        let (mut node, mut rng) = (Node::new(), SmallRng::seed_from_u64(1));
        tier::enable(&mut node.replica.state.store, is_tiered.then(cold_tier));
        let options = format!("6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC {metric}");
        let schema =
            format!("n NUMERIC v AS short VECTOR HNSW {options} v AS flat VECTOR FLAT {options}");
        assert_eq!(node.write(&format!("FT.CREATE i SCHEMA {schema}")), "+OK");
        let mut topic = || Vec::from_iter((0..DIMENSIONS).map(|_| rng.random_range(-1.0..1.0)));
        let topics = Vec::from_iter((0..40).map(|_| topic()));
        Corpus { node, rng, topics, offset: 0.0 }
    }

    fn draw(&mut self) -> Vec<f32> {
        let topic = &self.topics[self.rng.random_range(0..self.topics.len())];
        topic.iter().map(|it| self.offset + it + self.rng.random_range(-0.7..0.7)).collect()
    }

    fn set(&mut self, id: usize, vector: &[f32]) {
        let call = encode(&format!("HSET d:{id} n {id} v ?"), vector);
        self.node.replica.apply(Op::Call(Call::written(&call)));
    }

    fn fill(&mut self) {
        for id in 0..DOCUMENTS {
            let vector = self.draw();
            self.set(id, &vector);
        }
        self.node.ask("FT.SEARCH i * LIMIT 0 0");
    }

    /// Returns the keys with their distances, and the number of steps. `#` is the field.
    fn find(&mut self, query: &str, field: &str, vector: &[f32]) -> (BTreeSet<String>, usize) {
        let line = format!("FT.SEARCH i `{query}` RETURN 1 d LIMIT 0 9999 PARAMS 2 v ?");
        let (reply, steps) = self.node.finish(&mut search(&line.replace('#', field), vector));
        assert!(reply.starts_with('*'), "{reply}");
        (reply.split(" d:").skip(1).map(str::to_owned).collect(), steps)
    }

    /// Returns the part of the exact results that the codes find, and their part of the steps.
    fn compare(&mut self, query: &str) -> (f64, f64) {
        let (mut counts, mut steps) = ([0; 2], [0; 2]);
        for _ in 0..20 {
            let vector = self.draw();
            let [short, flat] = ["short", "flat"].map(|field| self.find(query, field, &vector));
            assert!(short.0.len() <= flat.0.len() && !flat.0.is_empty(), "{query}");
            counts = [counts[0] + short.0.intersection(&flat.0).count(), counts[1] + flat.0.len()];
            steps = [steps[0] + short.1, steps[1] + flat.1];
        }
        (counts[0] as f64 / counts[1] as f64, steps[0] as f64 / steps[1] as f64)
    }
}

const NEAREST: &str = "*=>[KNN 10 @# $v AS d]";

#[test]
fn codes_find_the_neighbors_with_exact_distances_in_fewer_steps() {
    for metric in ["L2", "COSINE", "IP"] {
        let mut corpus = Corpus::new(metric, false);
        corpus.fill();
        let (recall, steps) = corpus.compare(NEAREST);
        assert!(recall >= 0.98 && steps < 0.7, "{metric}: {recall} {steps}");
    }
}

#[test]
fn filters_radii_and_wider_searches_keep_the_recall() {
    let mut corpus = Corpus::new("L2", false);
    corpus.fill();
    for (query, recall) in [
        ("@n:[0 1500]=>[KNN 10 @# $v AS d]", 0.98),
        // No plan knows that few documents pass these.
        ("-@n:[100 inf]=>[KNN 10 @# $v AS d]", 0.98),
        ("-@n:[300 inf]=>[KNN 100 @# $v EF_RUNTIME 300 AS d]", 1.0),
        ("-@n:[3 inf]=>[KNN 10 @# $v AS d]", 1.0),
        ("@#:[VECTOR_RANGE 26 $v]=>{$yield_distance_as: d}", 0.995),
        ("@n:[0 900]=>[KNN 10 @# $v AS d]", 1.0),
        ("*=>[KNN 10 @# $v EF_RUNTIME 400 AS d]", 1.0),
    ] {
        let found = corpus.compare(query).0;
        assert!(found >= recall, "{query}: {found}");
    }
}

#[test]
fn the_centres_follow_data_that_is_replaced_by_distant_data() {
    let mut corpus = Corpus::new("L2", false);
    for offset in [50.0, -200.0, 0.0] {
        corpus.offset = offset;
        corpus.fill();
        let (recall, steps) = corpus.compare(NEAREST);
        assert!(recall >= 0.98 && steps < 0.7, "{offset}: {recall} {steps}");
    }
    (0..DOCUMENTS).for_each(|id| _ = corpus.node.write(&format!("DEL d:{id}")));
    corpus.node.ask("FT.SEARCH i *");
    assert_eq!(Indexing::of(&corpus.node.replica.state.store).bytes(), 0);
}

#[test]
fn equal_zero_and_huge_vectors_give_the_exact_results() {
    for (metric, scale) in [("L2", 0.0), ("COSINE", 0.0), ("L2", 1e30), ("IP", 1e18)] {
        let mut corpus = Corpus::new(metric, false);
        let vectors = [[scale; DIMENSIONS], [1.0; DIMENSIONS], [-scale; DIMENSIONS]];
        (0..DOCUMENTS).for_each(|id| corpus.set(id, &vectors[id % 3]));
        for vector in vectors {
            let [short, flat] =
                ["short", "flat"].map(|field| corpus.find(NEAREST, field, &vector).0);
            assert_eq!(short, flat, "{metric} {scale} {}", vector[0]);
        }
    }
}

#[test]
fn a_search_has_the_neighbors_of_its_last_state() {
    for is_tiered in [false, true] {
        let mut corpus = Corpus::new("L2", is_tiered);
        corpus.fill();
        for round in 0..12 {
            let vector = corpus.draw();
            let line =
                "FT.SEARCH i `*=>[KNN 10 @short $v EF_RUNTIME 100 AS d]` RETURN 1 d PARAMS 2 v ?";
            let former = corpus.find(NEAREST, "flat", &vector).0;
            let mut running = search(line, &vector);
            let has_ended = (0..round).any(|_| corpus.node.step(&mut running).is_some());
            if has_ended || !running.needs_indexes() {
                continue;
            }
            for hit in former {
                corpus.node.write(&format!("DEL d:{}", hit.split(' ').next().unwrap()));
            }
            corpus.set(DOCUMENTS + round, &vector);
            let exact = corpus.node.finish(&mut search(&line.replace("short", "flat"), &vector)).0;
            assert_eq!(corpus.node.finish(&mut running).0, exact, "after {round} steps");
        }
    }
}

#[test]
fn a_tiered_node_keeps_only_the_codes() {
    let [whole, tiered] = [false, true].map(|is_tiered| {
        let mut corpus = Corpus::new("COSINE", is_tiered);
        corpus.fill();
        assert!(corpus.compare(NEAREST).0 >= 0.98);
        assert_eq!(corpus.compare("@n:[0 50]=>[KNN 10 @# $v AS d]").0, 1.0);
        Indexing::of(&corpus.node.replica.state.store).bytes()
    });
    assert!(whole - tiered >= (DOCUMENTS * DIMENSIONS * 4) as u64, "{whole} {tiered}");
}
