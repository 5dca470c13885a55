//! A seeded simulation of the placement. `PLACEMENT_SEEDS=10000` runs more histories.

mod bugs;
mod cases;
mod checks;
mod faults;
mod scale;
mod world;

use kvorum_placement::{Forecast, Placement, needs_machine, warnings};
use prost::Message;
use rand::RngExt;

fn seeds() -> u64 {
    std::env::var("PLACEMENT_SEEDS").map_or(100, |it| it.parse().unwrap())
}

mod slow {
    use super::*;

    #[test]
    fn random_histories_are_safe_and_end_balanced() {
        let failures =
            Vec::from_iter((0..seeds()).filter_map(|it| faults::run(it, |_, _, _| {}).err()));
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }

    #[test]
    fn a_damaged_placement_that_is_valid_causes_no_panic_and_no_endless_forecast() {
        let mut valid = 0;
        for seed in 0..seeds() / 5 {
            let mut history = faults::History::new(seed);
            history.disturb(seed % 40);
            let (placement, survey) = history.world.observe();
            for _ in 0..200 {
                let (mut bytes, random) = (placement.encode_to_vec(), &mut history.world.random);
                for _ in 0..random.random_range(1..4) {
                    let (at, max) =
                        (random.random_range(0..bytes.len()), 63 >> random.random_range(0..5));
                    bytes[at] = random.random_range(0..=max);
                }
                if let Some(damaged) = Placement::decode(&*bytes).ok().filter(Placement::is_valid) {
                    valid += 1;
                    assert!(Forecast::new(&damaged, &survey).placement.is_valid());
                    _ = (warnings(&damaged, &survey), needs_machine(&damaged, &survey, 1));
                    _ = history.any_request().check(&damaged, &survey);
                }
            }
        }
        assert!(valid > seeds(), "only {valid} placements are valid");
    }
}
