use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::changes::{append, chunks, contents, write};
use super::*;
use crate::stream::StreamId;

/// The bytes of a page, and the number of its reads.
struct Counted(PageBytes, AtomicUsize);

impl PageSource for Counted {
    fn read(&self) -> PageBytes {
        self.1.fetch_add(1, Relaxed);
        Arc::clone(&self.0)
    }

    fn store(&self, bytes: &[u8], _: &PageContents) -> Arc<dyn PageSource> {
        Arc::new(Counted(Arc::new(bytes.to_vec()), 0.into()))
    }
}

fn take_reads(page: &Page) -> usize {
    let source: &dyn std::any::Any = &*page.source;
    source.downcast_ref::<Counted>().unwrap().1.swap(0, Relaxed)
}

fn pages(large: &Large) -> Vec<Page> {
    large.backlog().unwrap().pages(0..usize::MAX, false).cloned().collect()
}

/// Moves the resident records from `rank` on into up to `count` pages.
fn page_out(large: &mut Large, mut rank: usize, count: usize, bytes: usize) {
    for _ in 0..count {
        let run = large.backlog().unwrap().run(rank, usize::MAX, bytes);
        if run.resident_bytes > 0 {
            let store = |it: &[u8], _: &_| Arc::new(Counted(Arc::new(it.to_vec()), 0.into())) as _;
            large.page_out(run.ranks.clone(), store);
        }
        rank = run.ranks.end;
    }
}

fn filled(kind: Kind, len: usize) -> Large {
    let mut collection = Collection::new(kind);
    for number in 0..len {
        let value = format!("{number:0100}").into_bytes();
        match kind {
            Kind::Stream => _ = append(collection.stream_mut(), &value),
            _ => collection.list_mut().insert(number, &value),
        }
    }
    collection.make_large().clone()
}

/// Returns a copy that was written to pieces and pages, as in an incremental snapshot.
fn reload(large: &Large, bytes_max: usize) -> Large {
    let (mut pieces, mut copy) = (large.pieces(), Large::new(large.kind()));
    loop {
        let mut bytes = Vec::new();
        if let Some(page) = pieces.take_page() {
            copy.push_page(page).unwrap();
        } else if pieces.next(bytes_max, &mut bytes) {
            copy.extend(Piece::check(large.kind(), &bytes).unwrap()).unwrap();
        } else {
            return copy;
        }
    }
}

#[test]
fn pushes_and_trims_read_only_the_pages_that_they_change() {
    let mut list = filled(Kind::List, 10_000);
    page_out(&mut list, 0, usize::from(u8::MAX), 10_000);
    let (all, backlog) = (pages(&list), list.backlog().unwrap());
    assert_eq!(backlog.paged().bytes, backlog.total().bytes);
    assert!(backlog.saved_bytes(backlog.paged()) > list.heap_bytes() / 100 * 98);
    let mut collection = Collection::Large(list);
    collection.list_mut().insert(0, b"first");
    collection.list_mut().insert(usize::MAX, b"last");
    assert_eq!(all.iter().map(take_reads).sum::<usize>(), 0);
    collection.list_mut().remove_range(50..9950);
    assert_eq!(all.iter().map(take_reads).sum::<usize>(), 2);
    assert_eq!(collection.as_ref().list().unwrap().nth(50), format!("{:0100}", 9949).as_bytes());
}

#[test]
fn a_range_of_a_stream_reads_only_the_predicted_pages() {
    let (rng, mut large) = (&mut seeded(0), filled(Kind::Stream, 5000));
    for _ in 0..12 {
        page_out(&mut large, rng.random_range(0..130), 5, 9000);
    }
    for _ in 0..2000 {
        let [first, last] = [(); 2].map(|()| StreamId { ms: rng.random_range(0..5100), seq: 0 });
        let (ids, count) = (first.min(last)..=first.max(last), pick(rng, &[1, 50, 999]));
        let (is_reversed, stream) = (rng.random(), large.stream().unwrap());
        let read = match is_reversed {
            true => stream.entries_rev(ids.clone()).take(count).count(),
            false => stream.entries(ids.clone()).take(count).count(),
        };
        let backlog = large.backlog().unwrap();
        let predicted = backlog.pages(backlog.blocks_of(ids.clone(), count, is_reversed), false);
        let predicted = Vec::from_iter(predicted.map(take_reads));
        assert_eq!(pages(&large).iter().map(take_reads).sum::<usize>(), 0, "{ids:?} {is_reversed}");
        assert!(predicted.len() <= 6 + read / 36, "{predicted:?} for {read}");
        large.release_pages();
    }
}

mod slow {
    use super::*;

    #[test]
    fn pages_change_no_result() {
        for (seed, kind) in (0..24).zip([Kind::List, Kind::Stream].into_iter().cycle()) {
            let rng = &mut seeded(seed);
            let mut resident = filled(kind, pick(rng, &[200, 200, 4000]));
            let mut paged = resident.clone();
            for round in 0..40 {
                let (base, records) = (paged.clone(), paged.backlog().unwrap().records());
                let (count, bytes) = (pick(rng, &[1, 5, 3000]), pick(rng, &[1, 300, 9000, 99_000]));
                page_out(&mut paged, rng.random_range(0..=records) / 2, count, bytes);
                let writes = pick(rng, &[1, 10, 200]);
                [resident, paged] =
                    [resident, paged].map(|it| write(&mut seeded(round), &it, writes));
                let expected = contents(&resident);
                assert_eq!((contents(&paged), paged.size()), (expected.clone(), expected.0.bytes));
                let (own, other) = (paged.backlog().unwrap(), resident.backlog().unwrap());
                assert_eq!(
                    (own.total(), paged.heap_bytes()),
                    (other.total(), resident.heap_bytes())
                );
                let summaries = pages(&paged).into_iter().map(|page| page.contents.summary);
                assert_eq!(own.paged(), summaries.fold(Summary::default(), |sum, it| sum + it));

                let mut copy = base.clone();
                chunks(&base, &paged, 5000).iter().for_each(|it| copy.apply_changes(it).unwrap());
                assert_eq!(contents(&copy), expected);
                paged.release_pages();
                pages(&paged).iter().for_each(|page| _ = take_reads(page));
                let copy = reload(&paged, pick(rng, &[1, 1000, 64_000]));
                assert_eq!(pages(&copy).iter().map(take_reads).sum::<usize>(), 0);
                assert_eq!(contents(&copy), expected);
                paged = if round % 5 == 0 { copy } else { paged };
            }
        }
    }
}
