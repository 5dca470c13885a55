//! Keys keep their function libraries when they move.

use super::operator::assert_fails;
use super::ports::expect;
use crate::support::resp::Resp;
use crate::support::store::Store;

pub fn load(client: &mut Resp, name: &str, result: u32) {
    let code = format!(
        "#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"
    );
    assert!(client.ask(&["FUNCTION", "LOAD", "REPLACE", &code])[0].contains(name));
}

#[test]
fn a_group_without_slots_takes_the_libraries_of_the_source() {
    let store = Store::start(&[1, 1]);
    let [mut first, mut second] = [1, 2].map(|group| store.group(group).cluster_client());
    load(&mut first, "price", 1);
    load(&mut first, "refund", 1);
    store.move_slots("0-16383", 2);
    load(&mut second, "price", 2);
    expect(&mut second, &[("FUNCTION DELETE refund", "+OK")]);
    store.move_slots("0-16383", 1);
    expect(&mut first, &[("FCALL price 1 foo", ":2"), ("FCALL refund 1 foo", "-ERR Function not")]);
}

#[test]
fn a_deletion_moves_with_the_keys() {
    let store = Store::start(&[1, 1, 1]);
    load(&mut store.root().cluster_client(), "price", 1);
    store.move_slots("0-1", 2);
    expect(&mut store.root().cluster_client(), &[("FUNCTION DELETE price", "+OK")]);
    store.move_key("foo", 3);
    assert_fails(store.try_shard(&["move", "0", "--to", "3"]), 1, "deleted in the target only");
}

mod slow {
    use super::*;

    #[test]
    fn a_move_between_groups_with_different_libraries_is_refused() {
        let store = Store::start(&[1, 1]);
        let [mut first, mut second] = [1, 2].map(|group| store.group(group).cluster_client());
        load(&mut first, "price", 1);
        store.move_key("foo", 2);
        let refused = |cause: &str| {
            let output = store.try_shard(&["move", "0", "--to", "2", "--yes"]);
            assert_fails(output, 1, &format!("the function library 'price' {cause}"));
        };
        load(&mut first, "price", 2);
        refused("has other code in the source");
        expect(&mut second, &[("FUNCTION FLUSH", "+OK")]);
        refused("was deleted in the target only");
        load(&mut second, "price", 2);
        expect(&mut first, &[("FUNCTION DELETE price", "+OK")]);
        refused("was deleted in the source only");
        load(&mut first, "price", 2);
        store.move_slots("0", 2);
    }
}
