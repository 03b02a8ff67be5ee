use super::Change::{Add, Delete, Edit, Remove};
use super::*;
use crate::Level::{Causal, Eventual, Strict};
use crate::problem::rule_of;

const VALID: &str = "valid";
const MISSING: &str = "an added element is missing";
const BACK: &str = "a removed element is back";

/// An acknowledged causal write.
fn write(session: usize, node: u32, change: Change) -> Step {
    ended(session, node, change, End::Ok)
}

fn ended(session: usize, node: u32, change: Change, end: End) -> Step {
    Step::Write { session, level: Causal, node, change, end }
}

fn copy(of: usize) -> Step {
    Step::Copy { of, node: 3 }
}

fn set(elements: &[u8]) -> Shown {
    elements.iter().map(|element| (*element, None)).collect()
}

/// A map whose field 0 has the value of this step.
fn map(put: usize) -> Shown {
    [(0, Some(put))].into()
}

fn read(session: usize, level: Level, node: u32, shown: Shown) -> Step {
    Step::Read { session, level, node, shown }
}

fn last(shown: Shown) -> Step {
    Step::Final { node: 1, shown }
}

fn round(steps: &[Step]) -> Round {
    Round { key: "k".to_owned(), shape: Shape::Set, steps: steps.to_vec() }
}

/// The verdict on the steps, followed by a read.
fn verdict(steps: &[Step], read: Step) -> &'static str {
    rule_of(check_round(&round(&[steps, &[read]].concat()), Nodes::Steady))
}

/// The verdicts on a final read with the element 0, and without it.
fn finals(steps: &[Step]) -> [&'static str; 2] {
    [set(&[0]), set(&[])].map(|shown| verdict(steps, last(shown)))
}

#[test]
fn an_add_survives_the_copies_of_an_earlier_remove_of_its_session() {
    for remove in [Remove(0), Delete] {
        for end in [End::Ok, End::Superseded, End::Retried] {
            let steps = [ended(0, 1, remove, end), write(0, 2, Add(0)), copy(0)];
            assert_eq!(finals(&steps), [VALID, MISSING]);
            assert_eq!(verdict(&steps, read(0, Causal, 3, set(&[]))), MISSING);
            assert_eq!(verdict(&steps, read(0, Eventual, 3, set(&[]))), VALID);
            assert_eq!(verdict(&steps, read(1, Causal, 3, set(&[]))), VALID);
        }
    }
}

#[test]
fn an_add_of_another_session_follows_a_remove_only_after_a_reply_from_its_node() {
    let (remove, add) = (write(0, 1, Remove(0)), write(1, 1, Add(0)));
    let reply_of = |node| read(1, Eventual, node, set(&[]));
    assert_eq!(finals(&[remove.clone(), reply_of(1), add.clone(), copy(0)]), [VALID, MISSING]);
    assert_eq!(finals(&[remove.clone(), reply_of(2), add.clone(), copy(0)]), [VALID, VALID]);
    assert_eq!(finals(&[reply_of(1), remove, add, copy(1)]), [VALID, VALID]);
}

#[test]
fn an_unknown_write_may_take_effect_at_any_time_and_a_failed_one_never() {
    let add = write(0, 1, Add(0));
    let [unknown, failed] = [End::Unknown, End::Failed].map(|end| ended(0, 1, Remove(0), end));
    assert_eq!(finals(&[unknown.clone(), add.clone()]), [VALID, VALID]);
    assert_eq!(finals(&[add.clone(), unknown]), [VALID, VALID]);
    assert_eq!(finals(&[add, failed]), [VALID, MISSING]);

    let remove = write(0, 1, Remove(0));
    let [unknown, failed] = [End::Unknown, End::Failed].map(|end| ended(0, 1, Add(0), end));
    assert_eq!(finals(&[unknown.clone(), remove]), [VALID, VALID]);
    assert_eq!(finals(&[unknown.clone(), read(1, Causal, 2, set(&[0]))]), [VALID, MISSING]);
    assert_eq!(finals(&[unknown]), [VALID, VALID]);
    assert_eq!(finals(&[failed]), ["a phantom element", VALID]);
}

#[test]
fn a_remove_takes_the_adds_of_its_session_whatever_its_receipt_says() {
    for end in [End::Ok, End::Superseded, End::Retried] {
        let remove = Step::Write { session: 0, level: Eventual, node: 2, change: Remove(0), end };
        let steps = [write(0, 1, Add(0)), write(0, 3, Add(0)), remove, copy(0)];
        assert_eq!(finals(&steps), [BACK, VALID]);
        assert_eq!(verdict(&steps, read(0, Causal, 3, set(&[0]))), BACK);
        assert_eq!(verdict(&steps, read(0, Eventual, 3, set(&[0]))), VALID);
        assert_eq!(verdict(&steps, read(1, Causal, 3, set(&[0]))), VALID);
    }
}

#[test]
fn only_a_causal_remove_takes_the_add_that_a_causal_read_has_shown() {
    let steps = |read_at, level| {
        let (change, end) = (Remove(0), End::Superseded);
        let remove = Step::Write { session: 0, level, node: 2, change, end };
        [write(1, 1, Add(0)), read(0, read_at, 1, set(&[0])), remove]
    };
    assert_eq!(finals(&steps(Causal, Causal)), [BACK, VALID]);
    assert_eq!(finals(&steps(Causal, Eventual)), [VALID, VALID]);
    assert_eq!(finals(&steps(Eventual, Causal)), [VALID, VALID]);
}

#[test]
fn a_read_of_a_set_does_not_tell_two_adds_apart_but_a_read_of_a_map_does() {
    let add = write(1, 1, Add(0));
    let steps = |shown| [add.clone(), add.clone(), read(0, Causal, 2, shown), write(0, 2, Delete)];
    assert_eq!(finals(&steps(set(&[0]))), [VALID, VALID]);
    assert_eq!(verdict(&steps(map(0)), last(map(1))), VALID);
    assert_eq!(verdict(&steps(map(0)), last(map(0))), BACK);
}

#[test]
fn a_remove_takes_the_adds_of_its_node_unless_it_is_superseded() {
    let (add, remove) = (write(1, 1, Add(0)), write(0, 1, Remove(0)));
    assert_eq!(finals(&[add.clone(), remove.clone()]), [BACK, VALID]);
    let left = [add.clone(), remove.clone(), last(set(&[0]))];
    assert_eq!(rule_of(check_round(&round(&left), Nodes::Changing)), VALID);
    assert_eq!(verdict(&left[..2], read(0, Causal, 2, set(&[0]))), VALID);

    let strict = Step::Write { session: 1, level: Strict, node: 1, change: Add(0), end: End::Ok };
    for steps in [
        [add.clone(), ended(0, 1, Remove(0), End::Superseded)],
        [add.clone(), ended(0, 1, Remove(0), End::Retried)],
        [add, write(0, 2, Remove(0))],
        [ended(1, 1, Add(0), End::Retried), remove.clone()],
        [strict, remove],
    ] {
        assert_eq!(finals(&steps), [VALID, VALID], "{steps:?}");
    }
}

#[test]
fn an_edit_adds_one_element_and_removes_another() {
    let edit = write(0, 1, Edit { add: 1, remove: 0 });
    let steps = [write(0, 1, Add(0)), edit, write(0, 2, Add(0)), copy(1)];
    assert_eq!(verdict(&steps[..2], last(set(&[1]))), VALID);
    assert_eq!(verdict(&steps[..2], last(set(&[0, 1]))), BACK);
    assert_eq!(verdict(&steps, last(set(&[0, 1]))), VALID);
    assert_eq!(verdict(&steps, last(set(&[0]))), MISSING);
    assert_eq!(verdict(&steps, last(set(&[1]))), MISSING);
}

#[test]
fn a_concurrent_put_may_win_but_a_replaced_one_may_not() {
    let steps = [write(0, 1, Add(0)), write(1, 2, Add(0)), write(0, 1, Add(0))];
    let verdicts = [0, 1, 2, 3].map(|put| verdict(&steps, last(map(put))));
    let replaced = "a field has a value that a later put has replaced";
    assert_eq!(verdicts, [replaced, VALID, VALID, "a phantom element"]);
}

#[test]
fn a_run_needs_a_copy_of_a_remove_after_a_later_add() {
    let (remove, add) = (write(0, 1, Remove(0)), write(0, 1, Add(0)));
    let early = round(&[remove.clone(), copy(0), add.clone(), last(set(&[0]))]);
    assert_eq!(rule_of(check([&early], Nodes::Steady)), "unexercised");
    let late = round(&[remove, add, copy(0), last(set(&[0]))]);
    assert_eq!(check([&early, &late], Nodes::Steady), Ok(1));
}

/// Plays a round on one copy of the data, which drops some replies. Returns the round with its final read.
fn play(seed: u64, repeats_removes: bool) -> Round {
    let shape = Shape::ALL[seed as usize % Shape::ALL.len()];
    let mut player = Player::new("k".to_owned(), shape, 3, seed).with_strict_adds();
    let (mut shown, mut applied, mut clock) = (Shown::new(), Writes::new(), 0);
    while let Some(Turn { request, overlapping }) = player.next_turn() {
        for Request { change, step, .. } in overlapping.iter().chain([&request]) {
            let Some(change) = change else { continue };
            let is_new = applied.insert(*step);
            shown.retain(|element, _| !(change.removes(*element) && (is_new || repeats_removes)));
            let value = (shape == Shape::Map).then_some(*step);
            shown.extend(change.added().filter(|_| is_new).map(|element| (element, value)));
        }
        clock += 1;
        let reply = Reply { clock, shown: shown.clone(), ..Reply::default() };
        let is_dropped = (clock + seed).is_multiple_of(23);
        player.complete(request, if is_dropped { Err(Failure::Unknown) } else { Ok(reply) });
    }
    let mut round = player.round().clone();
    round.steps.push(last(shown));
    round
}

#[test]
fn random_rounds_pass_on_a_correct_store_and_often_fail_if_it_repeats_removes() {
    let correct: Vec<_> = (0..1_000).map(|seed| play(seed, false)).collect();
    assert_eq!(rule_of(check(&correct, Nodes::Steady)), VALID);
    let is_found = |seed: &u64| rule_of(check([&play(*seed, true)], Nodes::Steady)) == MISSING;
    let found = (0..1_000).filter(is_found).count();
    assert!(found >= 250, "only {found} rounds show the fault");
}
