use std::collections::VecDeque;
use std::iter::from_fn;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn write(user: u32, connection: u32, range: u64) -> Arrival {
    let class = Some(OperationClass::Write);
    let queue = QueueId { range: Some(RangeId(range)), wire_level: 0, class };
    Arrival { connection, user, queue, priority: Priority::Normal, timeout: 10 * SECOND }
}

/// Admits requests until one is refused.
fn fill(rule: &mut Rule, arrival: Arrival) -> Vec<Ticket> {
    from_fn(|| rule.admit(arrival, Duration::ZERO).ok()).collect()
}

/// A node that serves one client's requests in order.
struct Model {
    rule: Rule,
    arrival: Arrival,
    /// The requests go to this many ranges in turn, from range 1 on.
    ranges: u64,
    offered: u64,
    queue: VecDeque<Ticket>,
    now: Duration,
    last_delay: Duration,
    longest_delay: Duration,
}

impl Model {
    fn new() -> Self {
        let (now, last_delay) = (Duration::ZERO, Duration::ZERO);
        Self {
            rule: Rule::new(1 << 20),
            arrival: write(1, 1, 1),
            ranges: 1,
            offered: 0,
            queue: VecDeque::new(),
            now,
            last_delay,
            longest_delay: last_delay,
        }
    }

    /// Offers requests up to `window` in flight, and serves `rate` a second. Returns whether any was refused.
    fn run(&mut self, seconds: usize, window: usize, rate: usize) -> bool {
        let mut has_refused = false;
        for _ in 0..seconds * 100 {
            self.serve_for_10_ms(rate);
            let room = window.saturating_sub(self.queue.len());
            let admitted: Vec<_> = from_fn(|| self.offer().ok()).take(room).collect();
            self.queue.extend(admitted);
            has_refused |= self.queue.len() < window;
        }
        has_refused
    }

    /// Offers `offered` requests a second without waiting for replies. Returns whether any was refused.
    fn run_open_loop(&mut self, seconds: usize, offered: usize, rate: usize) -> bool {
        let mut has_refused = false;
        for _ in 0..seconds * 100 {
            self.serve_for_10_ms(rate);
            for _ in 0..offered / 100 {
                let ticket = self.offer();
                has_refused |= ticket.is_err();
                self.queue.extend(ticket);
            }
        }
        has_refused
    }

    fn offer(&mut self) -> Result<Ticket, Refusal> {
        self.offered += 1;
        let range = Some(RangeId(1 + self.offered % self.ranges));
        let queue = QueueId { range, ..self.arrival.queue };
        self.rule.admit(Arrival { queue, ..self.arrival }, self.now)
    }

    fn serve_for_10_ms(&mut self, rate: usize) {
        self.now += SECOND / 100;
        for ticket in self.queue.drain(..self.queue.len().min(rate / 100)) {
            self.last_delay = self.now - ticket.began;
            self.longest_delay = self.longest_delay.max(self.last_delay);
            let end =
                if self.last_delay < self.arrival.timeout { End::Served } else { End::TimedOut };
            self.rule.finish(&ticket, end, self.last_delay, self.now);
        }
    }

    fn overloaded() -> Self {
        let mut model = Self::new();
        assert!(model.run(10, 8_000, 4_000));
        model
    }

    /// No range has enough requests in flight for a refusal of its own.
    fn overloaded_in_many_ranges(timeout: Duration) -> Self {
        let mut model = Self { ranges: 1_000, ..Self::new() };
        model.arrival.timeout = timeout;
        assert!(model.run(10, 8_000, 2_000));
        model
    }

    /// Admits a request, and finishes it without a delay.
    fn serve_at_once(&mut self, arrival: Arrival) {
        let ticket = self.rule.admit(arrival, self.now).unwrap();
        self.rule.finish(&ticket, End::Served, Duration::ZERO, self.now);
    }

    fn admitted(&mut self, arrival: Arrival) -> usize {
        from_fn(|| self.rule.admit(arrival, self.now).ok()).take(100).count()
    }
}

#[test]
fn a_standing_queue_shrinks_to_the_target_and_shedding_ends_with_the_overload() {
    let mut model = Model::overloaded();
    for _ in 0..10 {
        assert!(model.run(1, 8_000, 4_000));
        assert!((400..600).contains(&model.last_delay.as_millis()), "{:?}", model.last_delay);
    }
    let refusal = model.rule.admit(model.arrival, model.now).unwrap_err();
    assert_eq!(refusal, Refusal { cause: Cause::QueueDelay, retry_after: RETRY_AFTER_MIN });
    model.run(1, 100, 4_000);
    assert!(!model.run(1, 8_000, 4_000), "a burst is no overload");
}

#[test]
fn a_standing_queue_spares_light_connections_locks_and_other_ranges() {
    let mut model = Model::overloaded();
    assert_eq!(model.admitted(write(1, 1, 1)), 0);
    assert_eq!(model.admitted(write(1, 2, 1)), LIGHT_REQUESTS);
    assert_eq!(model.admitted(write(1, 1, 2)), 100);
    assert_eq!(model.admitted(Arrival { priority: Priority::HeldLock, ..write(1, 1, 1) }), 100);
}

#[test]
fn a_queue_across_many_ranges_shrinks_to_a_quarter_of_the_timeout_or_the_target() {
    for (timeout, expected_ms) in [(SECOND * 3 / 2, 500), (10 * SECOND, 2_500)] {
        let mut model = Model::overloaded_in_many_ranges(timeout);
        assert!(model.run(5, 8_000, 2_000));
        assert!(model.last_delay.as_millis().abs_diff(expected_ms) < 100, "{:?}", model.last_delay);
        model.run(4, 100, 2_000);
        assert!(!model.run(1, 8_000, 2_000), "a burst is no overload");
    }
}

#[test]
fn a_queue_across_many_ranges_spares_light_connections_locks_and_other_kinds_of_requests() {
    let mut model = Model::overloaded_in_many_ranges(10 * SECOND);
    let busy = write(1, 1, 2_000);
    assert_eq!(model.admitted(busy), 0);
    assert_eq!(model.admitted(write(1, 2, 1)), LIGHT_REQUESTS);
    assert_eq!(model.admitted(Arrival { priority: Priority::HeldLock, ..busy }), 100);
    let gets = QueueId { class: Some(OperationClass::Get), ..busy.queue };
    assert_eq!(model.admitted(Arrival { queue: gets, ..busy }), 100);
}

#[test]
fn a_prompt_reply_shows_that_the_node_is_not_the_bottleneck_unless_it_is_a_renewal() {
    let mut model = Model::overloaded_in_many_ranges(10 * SECOND);
    let light = write(1, 2, 2_000);
    model.serve_at_once(Arrival { priority: Priority::HeldLock, ..light });
    assert_eq!(model.admitted(write(1, 1, 2_000)), 0);
    model.serve_at_once(light);
    assert_eq!(model.admitted(write(1, 1, 2_000)), 100);
}

#[test]
fn one_slow_range_refuses_nothing_for_another_even_beside_a_stuck_one() {
    let mut model = Model::new();
    model.arrival.timeout = 4 * SECOND;
    let stuck = model.rule.admit(write(1, 1, 3), model.now).unwrap();
    assert!(model.run(20, 1_000, 300));
    model.rule.finish(&stuck, End::TimedOut, model.now, model.now);
    assert_eq!(model.admitted(Arrival { timeout: SECOND, ..write(1, 1, 2) }), 100);
}

#[test]
fn pauses_and_elections_are_no_overload() {
    for ranges in [1, 64] {
        let mut model = Model { ranges, ..Model::new() };
        for pause in [1, 2, 30, 1] {
            assert!(!model.run(pause, 3_000, 0));
            assert!(!model.run(1, 3_000, 20_000));
        }
    }
}

#[test]
fn a_growing_queue_is_shed_before_its_delay_reaches_seconds() {
    let mut model = Model::new();
    assert!(model.run_open_loop(6, 8_000, 4_000));
    assert!(model.longest_delay < 3 * SECOND / 2, "{:?}", model.longest_delay);
}

#[test]
fn a_queue_that_grows_only_during_a_pause_is_no_overload() {
    let mut model = Model::new();
    assert!(!model.run_open_loop(1, 2_000, 0));
    assert!(!model.run_open_loop(3, 2_000, 4_000));
    assert!(model.longest_delay >= SECOND && model.last_delay < DELAY_DRAINED);
}

#[test]
fn a_range_that_loses_its_quorum_is_no_longer_overloaded() {
    let mut model = Model::overloaded();
    model.run(3, 8_000, 0);
    assert!(!model.run(1, 9_000, 0));
}

#[test]
fn a_slow_node_refuses_one_client_only_if_its_requests_risk_their_deadline() {
    let mut model = Model::new();
    assert!(!model.run(20, 1_024, 300));
    model.arrival.timeout = 4 * SECOND;
    assert!(model.run(20, 1_024, 300));
    assert!((1_800..2_200).contains(&model.last_delay.as_millis()), "{:?}", model.last_delay);
}

#[test]
fn timeouts_count_as_overload_only_after_delayed_successes() {
    for (stuck_seconds, is_overload) in [(0, true), (2, false)] {
        let mut model = Model::new();
        model.arrival.timeout = SECOND;
        model.run(stuck_seconds, 8_000, 0);
        assert_eq!(model.run(10, 8_000, 4_000), is_overload);
        assert_eq!(model.last_delay < SECOND, is_overload);
    }
}

#[test]
fn a_short_timeout_does_not_lower_the_expected_delay() {
    for mut model in [Model::overloaded(), Model::overloaded_in_many_ranges(SECOND * 3 / 2)] {
        let light = Arrival { connection: 2, timeout: DELAY_DRAINED, ..model.arrival };
        let ticket = model.rule.admit(light, model.now).unwrap();
        model.now += light.timeout;
        model.rule.finish(&ticket, End::TimedOut, light.timeout, model.now);
        assert_eq!(model.admitted(model.arrival), 0);
    }
}

#[test]
fn a_request_that_would_expire_in_the_queue_is_refused_below_the_target() {
    for (mut model, rate) in
        [(Model::overloaded(), 4_000), (Model::overloaded_in_many_ranges(SECOND * 3 / 2), 2_000)]
    {
        // The queue shrinks to about 400 ms.
        (0..10).for_each(|_| model.serve_for_10_ms(rate));
        assert_eq!(model.admitted(Arrival { timeout: DELAY_DRAINED, ..model.arrival }), 0);
        assert!(model.admitted(model.arrival) > 0);
    }
}

#[test]
fn busy_connections_leave_room_for_a_light_one() {
    let mut rule = Rule::new(4096);
    for turn in 0..100_000 {
        let _ = rule.admit(write(1, turn % 48, u64::from(turn % 997)), Duration::ZERO);
    }
    assert!(fill(&mut rule, write(1, 48, 1)).len() >= LIGHT_REQUESTS);
}

#[test]
fn countless_connections_leave_room_for_other_users_ranges_and_locks() {
    let mut rule = Rule::new(4096);
    let mut tickets: Vec<_> =
        (0..10_000).flat_map(|connection| fill(&mut rule, write(1, connection, 1))).collect();
    assert_eq!(tickets.len(), 4096 + 512);
    let renewal = Arrival { priority: Priority::HeldLock, ..write(1, 0, 1) };
    for (arrival, room) in [(write(2, 0, 1), 256), (write(1, 0, 2), 256), (renewal, 1024)] {
        let admitted = fill(&mut rule, arrival);
        assert_eq!(admitted.len(), room);
        tickets.extend(admitted);
    }
    for ticket in &tickets {
        rule.finish(ticket, End::Other, SECOND, SECOND);
    }
    assert_eq!(rule.in_flight(), 0);
    assert!(rule.connections.is_empty() && rule.users.is_empty());
    assert!(rule.queues.0.is_empty() && rule.joint_queues.0.is_empty());
}
