//! Finds the items whose values a request needs, without counting an access.

use std::ops::ControlFlow;

use kvorum_commands::Needed;

use super::order::ITEMS_AT_ONCE;
use super::{Item, Store};

/// Calls `each` for the needed items at a store index.
#[inline]
pub fn needed_items<'a>(
    store: &'a Store,
    db_index: u8,
    needed: Needed<'_>,
    each: &mut dyn FnMut(&'a Item),
) {
    match needed {
        Needed::Key(key) => store.item(db_index, key).into_iter().for_each(each),
        Needed::Changes => store.journal.next_items(store, each),
        // A read first waits for the ordered index. An entry does not, and reads the values
        // itself.
        Needed::Range { .. }
            if store.len() > ITEMS_AT_ONCE && store.orders.complete(db_index).is_none() => {}
        Needed::Range { prefix, after, count_max, bytes_soft, counts_collections } => {
            let (mut count, mut bytes) = (0, 0);
            store.database(db_index).range(prefix, after, |item| {
                if item.is_string() {
                    each(item);
                    bytes += item.key().len() + item.value_len();
                }
                count += usize::from(counts_collections || item.is_string());
                match count < count_max && bytes < bytes_soft {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            });
        }
    }
}
