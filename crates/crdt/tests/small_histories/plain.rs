//! The plain model. It has no ids, types or merges: an add is visible if a reader has a copy of it, and no delta that
//! lists it. Write 0 is born at time 1, write 1 at time 2, and so on.

pub(super) const WRITES: usize = 4;
/// The birth of the youngest write.
pub(super) const LAST_BIRTH: usize = WRITES;

/// A set of writes, with one bit for each.
pub(super) type Writes = u64;
/// A set of deltas, with one bit for each pair of a write and a list.
pub(super) type Deltas = u64;
/// The number of different lists.
pub(super) const LISTS: usize = 1 << WRITES;

/// The positions of the bits that are set.
pub(super) fn members(mut set: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let member = (set != 0).then_some(set.trailing_zeros() as usize);
        set &= set.wrapping_sub(1);
        member
    })
}

/// All subsets, starting with the whole set.
pub(super) fn subsets(set: u64) -> impl Iterator<Item = u64> {
    std::iter::successors(Some(set), move |subset| Some(subset.checked_sub(1)? & set))
}

pub(super) fn delta(write: usize, list: Writes) -> Deltas {
    1 << (write * LISTS + list as usize)
}

/// The write and the list of each delta.
pub(super) fn each(deltas: Deltas) -> impl Iterator<Item = (usize, Writes)> {
    members(deltas).map(|bit| (bit / LISTS, (bit % LISTS) as Writes))
}

pub(super) fn copies_of(write: usize, deltas: Deltas) -> Deltas {
    deltas & (((1 << LISTS) - 1) << (write * LISTS))
}

pub(super) fn writes_in(deltas: Deltas) -> Writes {
    each(deltas).fold(0, |writes, (write, _)| writes | (1 << write))
}

fn listed_in(deltas: Deltas) -> Writes {
    each(deltas).fold(0, |listed, (_, list)| listed | list)
}

pub(super) fn birth(write: usize) -> usize {
    write + 1
}

fn born_up_to(time: usize) -> Writes {
    (1 << time) - 1
}

/// A broken guarantee.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// The merged state differs from the plain model.
    WrongMerge,
    /// A copy lists an add that may follow an earlier copy.
    TakesLaterAdd,
    /// A copy lists an add that neither its origin nor its client has seen.
    TakesUnseenAdd,
    /// A reader of a remove sees an add that the remover's session may have seen.
    LeavesSeenAdd,
    /// A reader of a remove sees an add, although the origin knew no copy and needed no more streams.
    LeavesAddWithAllStreams,
    /// A reader of a write sees a sibling of its context, or one that these had replaced.
    ShowsReplacedSibling,
    /// The receipt is wrong about the elements that the origin still shows.
    WrongReceipt,
}

/// The writes of a history, as their clients created them.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Script {
    /// The adds or puts. The other writes are removes.
    pub(super) adds: Writes,
    /// The siblings that the client of each write has read.
    pub(super) contexts: [Writes; WRITES],
}

impl Script {
    pub(super) fn without_contexts() -> Vec<Self> {
        (0..1 << WRITES).map(|adds| Self { adds, ..Self::default() }).collect()
    }

    /// All scripts in which each context is empty, or has older puts that a reader can see together.
    pub(super) fn with_contexts() -> Vec<Self> {
        let mut scripts = Self::without_contexts();
        for write in 0..WRITES {
            let with_each_context = |script: Self| {
                subsets(script.adds & born_up_to(write))
                    .filter(move |context| script.replaced_by(*context) & context == 0)
                    .map(move |context| {
                        let mut contexts = script.contexts;
                        contexts[write] = context;
                        Self { contexts, ..script }
                    })
            };
            scripts = scripts.into_iter().flat_map(with_each_context).collect();
        }
        scripts
    }

    pub(super) fn is_add(&self, write: usize) -> bool {
        self.adds & (1 << write) != 0
    }

    /// Whether the write removes the elements at its origin, and not those of a context.
    pub(super) fn removes_observed(&self, write: usize) -> bool {
        !self.is_add(write) && self.contexts[write] == 0
    }

    pub(super) fn visible(&self, deltas: Deltas) -> Writes {
        self.adds & writes_in(deltas) & !listed_in(deltas)
    }

    /// The adds that are visible to a reader with these deltas, and with a copy of each add that lists nothing.
    pub(super) fn shown_with(&self, deltas: Deltas) -> Writes {
        self.adds & !listed_in(deltas)
    }

    fn replaced_by(&self, puts: Writes) -> Writes {
        members(puts).fold(0, |replaced, put| replaced | self.contexts[put])
    }

    /// The write's context, and the siblings that it has replaced through a chain of puts in `held`.
    fn ancestors(&self, write: usize, held: Writes) -> Writes {
        let step = |found: Writes, _| found | (self.replaced_by(found & held) & held);
        (0..WRITES).fold(self.contexts[write], step)
    }

    /// The adds that a copy may list, at an origin that has the writes `held`.
    pub(super) fn may_take(&self, write: usize, held: Writes) -> Writes {
        match self.removes_observed(write) {
            true => self.adds & held,
            false => self.ancestors(write, Writes::MAX),
        }
    }

    /// The adds that no reader of a copy may see, by the fault that it would be.
    ///
    /// The write is born after each add that its session has seen. The origin of a causal write holds these adds, and
    /// all ancestors of a context.
    pub(super) fn must_take(
        &self,
        write: usize,
        held: Writes,
        has_all_streams: bool,
    ) -> [(Fault, Writes); 3] {
        let observed = if self.removes_observed(write) { self.adds & held } else { 0 };
        [
            (Fault::LeavesSeenAdd, observed & born_up_to(birth(write))),
            (Fault::LeavesAddWithAllStreams, if has_all_streams { observed } else { 0 }),
            (Fault::ShowsReplacedSibling, self.ancestors(write, held)),
        ]
    }

    /// The adds that may follow the copy `first`, whose origin timestamp is above `watermark`. That timestamp is also
    /// above the write's birth, and above the births in its list.
    pub(super) fn may_follow(&self, write: usize, first: Deltas, watermark: usize) -> Writes {
        let time = members(listed_in(first)).chain([write]).map(birth).fold(watermark, usize::max);
        self.adds & !born_up_to(time)
    }
}
