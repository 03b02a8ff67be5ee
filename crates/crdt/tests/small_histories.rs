//! All small histories of one element, against a plain model (pitfalls B20, B21).
//!
//! A history has three origins and four writes. Each write has one or two copies, at any origins and in any order.
//!
//! - **Births lag.** The writes are numbered by birth, and a later write may be accepted first.
//! - **Streams arrive independently.** An origin holds its own deltas, and any subset of the others. That includes every
//!   combination of prefixes.
//! - **Watermarks have any value** below the first copy that the origin lacks.
//! - **An origin that knows a copy** may store another one, as it does in a race with a fold.
//!
//! `plain.rs` states what a copy must list and what it may list. `real.rs` runs the crate, and `search.rs` visits the
//! histories. Folds, log writes and the limit on live ids are in `histories.rs`.

mod plain;
mod real;
mod search;

use bytes::Bytes;
use latitude_crdt::{Edit, Op, ValueType};

use plain::{Fault, Script};
use real::{Kind, Rule};
use search::Search;

const NAME: Bytes = Bytes::from_static(b"name");
const OTHER: Bytes = Bytes::from_static(b"other");

/// Each way to add and remove an element of a set, a map or a flag.
fn kinds() -> Vec<Kind> {
    let (add, put) = (Op::SetAdd { element: NAME }, Op::MapPut { field: NAME, value: OTHER });
    let edit = |add: &[Bytes], put: &[Bytes], remove: &[Bytes]| {
        let put = put.iter().map(|field| (field.clone(), OTHER)).collect();
        Op::Edit(Edit { add: add.into(), put, remove: remove.into(), report: false }.into())
    };
    [
        (ValueType::Set, add.clone(), Op::SetRemove { element: NAME }),
        (ValueType::Set, add, Op::Delete),
        (ValueType::Set, edit(&[NAME], &[], &[]), edit(&[OTHER], &[], &[NAME])),
        (ValueType::Map, put.clone(), Op::MapRemove { field: NAME }),
        (ValueType::Map, put, Op::Delete),
        (ValueType::Map, edit(&[], &[NAME], &[]), edit(&[], &[OTHER], &[NAME])),
        (ValueType::Flag, Op::Enable, Op::Disable),
    ]
    .map(|(value_type, add, remove)| Kind { value_type, add, remove })
    .into()
}

fn siblings() -> Kind {
    Kind { value_type: ValueType::Siblings, add: Op::Put { value: OTHER }, remove: Op::Delete }
}

/// Checks all histories of the scripts in which at most `retries` writes have a second copy. Returns the number of states.
fn check(scripts: &[Script], kinds: &[Kind], retries: usize) -> usize {
    let mut states = 0;
    for script in scripts {
        match Search::new(*script, kinds, Rule::Right).run(retries) {
            Ok(visited) => states += visited,
            Err(found) => panic!("{found:#?}"),
        }
    }
    states
}

#[test]
fn a_remove_takes_the_adds_before_it_and_none_that_follows_a_copy() {
    let states = check(&Script::without_contexts(), &kinds(), 4);
    println!("{states} states");
}

#[test]
fn a_write_of_siblings_takes_the_puts_before_it_and_none_that_follows_a_copy() {
    let scripts = Script::with_contexts();
    let states = check(&scripts, &[siblings()], 4);
    println!("{} scripts, {states} states", scripts.len());
}

/// The shortest such history has a remove, an add, and a second copy of the remove.
#[test]
fn a_remove_that_lists_every_visible_id_takes_a_later_add() {
    for kind in kinds().into_iter().chain([siblings()]) {
        let kinds = [kind];
        let search = |script| Search::new(script, &kinds, Rule::ListAllSeen).run(1).err();
        let found = Script::without_contexts().into_iter().find_map(search).expect("a fault");
        assert_eq!((found.fault, found.copies()), (Fault::TakesLaterAdd, 3), "{found:#?}");
    }
}

#[test]
fn the_search_detects_other_wrong_rules() {
    for (rule, scripts, fault) in [
        (Rule::TrustKnownCopy, Script::without_contexts(), Fault::TakesLaterAdd),
        (Rule::LeaveAllYounger, Script::without_contexts(), Fault::LeavesAddWithAllStreams),
        (Rule::RepeatNothing, Script::without_contexts(), Fault::LeavesSeenAdd),
        (Rule::ListOnlyContext, Script::with_contexts(), Fault::ShowsReplacedSibling),
    ] {
        let search = |script| Search::new(script, &[siblings()], rule).run(1).err();
        let found = scripts.into_iter().find_map(search);
        assert_eq!(found.map(|found| found.fault), Some(fault), "{rule:?}");
    }
}
