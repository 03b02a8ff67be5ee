//! Makes the list of a local write as an origin does, from its base and its overlay, and checks that list.

use std::collections::BTreeSet;

use latitude_crdt::{Element, Listing, State, Transient, Write, repeated_removals};
use latitude_types::{OperationId, Timestamp};

use crate::histories::rules::Rules;
use crate::histories::world::{Delta, NODES, Request, Violation, World, name_if_adding, removes};

/// The ids that a copy lists at the node `at`. `is_known` tells whether that node has another copy.
///
/// # Errors
/// The list has an id too many or too few.
pub(crate) fn checked_list(
    world: &World,
    at: usize,
    request: &Request,
    is_known: bool,
    now: Timestamp,
) -> Result<Vec<OperationId>, Violation> {
    let node = &world.nodes[at];
    let watermarks = others(at).map(|origin| node.held[origin].max(node.base.folded[origin]));
    let watermark = watermarks.fold(now, Timestamp::min);
    let no_copy_up_to = if is_known { Timestamp::ZERO } else { watermark };
    let seen = world.view(at, 0);
    let used = match world.rules {
        Rules::ListAllSeen => Timestamp::MAX,
        Rules::TrustKnownCopy => watermark,
        _ => no_copy_up_to,
    };
    let list = list(world, at, &seen, request, used);

    let id = request.id;
    if let Some(later) = later_add(world, &seen, request, &list) {
        return Err(Violation::Rules(format!("{id:?} takes {later:?}, which may follow a copy")));
    }
    let replaced = ancestors(world, at, &request.context);
    let must_go = |element: &&Element| match request.context.is_empty() {
        true => {
            removes(&request.op, &element.name)
                && element.time().time <= no_copy_up_to.max(id.birth)
        }
        false => replaced.contains(&element.id),
    };
    let shown = worst_view(world, at, &Write::local(&id, &request.op, &list));
    match shown.elements().iter().find(must_go) {
        Some(left) => Err(Violation::Rules(format!("a reader of {id:?} sees {left:?}"))),
        None => Ok(list),
    }
}

fn others(at: usize) -> impl Iterator<Item = usize> {
    (0..NODES).filter(move |origin| *origin != at)
}

fn foreign(world: &World, at: usize) -> impl Iterator<Item = &Delta> {
    others(at).flat_map(move |origin| world.unfolded(at, origin))
}

fn list(
    world: &World,
    at: usize,
    seen: &State,
    Request { id, op, context }: &Request,
    no_copy_up_to: Timestamp,
) -> Vec<OperationId> {
    let own: Vec<_> = world.unfolded(at, at).map(Delta::write).collect();
    let foreign: Vec<_> = foreign(world, at).map(Delta::write).collect();
    let repeated = match world.rules {
        Rules::RepeatNothing => Vec::new(),
        _ => repeated_removals(op, context, world.nodes[at].base.state.elements(), &own, &foreign),
    };
    let mut ids = Listing::new(seen, id, op, context, &repeated, no_copy_up_to).ids;
    if let Some(name) = name_if_adding(op).filter(|_| world.rules == Rules::RemoveAllSeen) {
        let same = seen.elements().iter().filter(|other| other.name == name && other.id != *id);
        ids.extend(same.map(|other| other.id));
    }
    ids
}

/// An add in the list of a remove that is younger than an earlier copy of that remove.
fn later_add(
    world: &World,
    seen: &State,
    request: &Request,
    list: &[OperationId],
) -> Option<OperationId> {
    let copies = world.streams.iter().flatten().filter(|delta| delta.id == request.id);
    let first = copies.map(|delta| delta.origin_ts).min()?;
    // A log write is younger than its birth.
    let time = |id: &OperationId| {
        let element = seen.elements().iter().find(|element| element.id == *id);
        element.map_or(id.birth, |element| element.time().time)
    };
    list.iter().copied().find(|id| time(id) > first)
}

/// A context, and the siblings that it has replaced through a chain of puts in the node's overlay.
fn ancestors(world: &World, at: usize, context: &[OperationId]) -> BTreeSet<OperationId> {
    let unfolded: BTreeSet<_> = world.overlay(at, 0).iter().map(|delta| delta.id).collect();
    let mut found: BTreeSet<_> = context.iter().copied().collect();
    for put in world.made.iter().rev() {
        if unfolded.contains(&put.id) && found.contains(&put.id) {
            found.extend(&put.context);
        }
    }
    found
}

/// The view of a reader that has the node's base and stream, the write, and the adds of other origins without their lists.
fn worst_view(world: &World, at: usize, write: &Write<'_>) -> State {
    let base = &world.nodes[at].base;
    let (mut state, mut ids) = (base.state.clone(), Transient::new(&base.ids));
    let own = world.unfolded(at, at).map(Delta::write);
    let foreign = foreign(world, at).map(|delta| Write::local(&delta.id, &delta.op, &[]));
    for write in own.chain(foreign).chain([*write]) {
        world.rules.merge(world.value_type, &mut state, &write, &mut ids);
    }
    state
}
