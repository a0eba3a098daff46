//! Simulates three nodes, their clients and one backend. Times are in milliseconds.

use super::*;

const TIMEOUT: u64 = 3000;
const INITIAL: usize = 16;
const MAX: usize = 64;
const NODES: usize = 3;
const STEP: u64 = 10;
const RECONNECT_DELAY: u64 = 1000;
/// As many threads as there can be requests, so that none is queued.
const UNLIMITED: usize = usize::MAX;
const SEEDS: u64 = 10;

struct Node {
    limit: ConcurrencyLimit,
    /// The clients that have no request in flight.
    clients: Vec<Client>,
    /// The requests in flight, each with its client if that still waits.
    requests: BTreeMap<RequestId, Option<Client>>,
}

#[derive(Clone, Copy)]
struct Client {
    arrival: u64,
    class: SenderClass,
    /// If set, the backend takes this long for the request, without a thread.
    own_latency: Option<u64>,
}

impl Client {
    fn is_quick(&self) -> bool {
        self.own_latency.is_some_and(|latency| latency < TIMEOUT)
    }

    /// A slow client repeats its request even after a response.
    fn is_slow(&self) -> bool {
        self.own_latency.is_some_and(|latency| latency >= TIMEOUT)
    }

    fn retrying(self, now: u64) -> Self {
        Self { arrival: now + RECONNECT_DELAY, class: SenderClass::Suspect, ..self }
    }
}

#[derive(Clone, Copy)]
struct Job {
    node: usize,
    id: RequestId,
    sent_at: u64,
}

/// The backend works in order of arrival, and never skips a request.
struct Simulation {
    start: Instant,
    now: u64,
    random: u64,
    nodes: Vec<Node>,
    threads: usize,
    service_time: std::ops::Range<u64>,
    /// The percentage of requests that get no response, and cost nothing.
    dropped_percent: u64,
    /// The percentage of requests that are answered at once, without a thread.
    instant_percent: u64,
    /// If set, the running requests share this many cores, so all of them slow down together.
    cores: Option<u64>,
    /// True if clients give up after one timeout, as those of events do.
    has_deadline: bool,
    is_paused: bool,
    queue: VecDeque<Job>,
    /// Each with the time at which it is done.
    running: Vec<(u64, Job)>,
    /// The same for requests that need no thread.
    unqueued: Vec<(u64, Job)>,
    sent: usize,
    /// Responses that no client was waiting for.
    wasted: usize,
    last_latency: u64,
    lowest_limit: f64,
    longest_quick_wait: u64,
}

impl Simulation {
    fn new(seed: u64, threads: usize, service_time: std::ops::Range<u64>) -> Self {
        let node = |_| Node {
            limit: ConcurrencyLimit::new(Concurrency { initial: INITIAL, max: MAX }, Duration::from_millis(TIMEOUT)),
            clients: Vec::new(),
            requests: BTreeMap::new(),
        };
        Self {
            start: Instant::now(),
            now: 0,
            random: seed,
            nodes: (0..NODES).map(node).collect(),
            threads,
            service_time,
            dropped_percent: 0,
            instant_percent: 0,
            cores: None,
            has_deadline: false,
            is_paused: false,
            queue: VecDeque::new(),
            running: Vec::new(),
            unqueued: Vec::new(),
            sent: 0,
            wasted: 0,
            last_latency: 0,
            lowest_limit: MAX as f64,
            longest_quick_wait: 0,
        }
    }

    fn random_below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % bound
    }

    fn instant(&self) -> Instant {
        self.start + Duration::from_millis(self.now)
    }

    /// Adds clients that arrive within 300 ms.
    fn add_wave(&mut self, clients: usize) {
        for n in 0..clients {
            let arrival = self.now + self.random_below(300);
            self.nodes[n % NODES].clients.push(Client { arrival, class: SenderClass::Regular, own_latency: None });
        }
    }

    /// Adds a client to the first node, whose request takes `latency` whatever else the backend does.
    fn add_client(&mut self, delay: u64, latency: u64) {
        let client = Client { arrival: self.now + delay, class: SenderClass::Regular, own_latency: Some(latency) };
        self.nodes[0].clients.push(client);
    }

    /// Adds clients that arrive within one timeout.
    fn add_slow_clients(&mut self, clients: usize, latency: u64) {
        for _ in 0..clients {
            let delay = self.random_below(TIMEOUT);
            self.add_client(delay, latency);
        }
    }

    /// Runs for `time`, while a client whose request takes `latency` arrives in each `interval`. Returns the longest
    /// time that one of them has waited for a slot.
    fn run_with_quick_clients(&mut self, time: u64, interval: u64, latency: u64) -> u64 {
        self.longest_quick_wait = 0;
        for _ in 0..time / interval {
            self.add_client(0, latency);
            self.run_for(interval);
        }
        let waiting = self.nodes[0].clients.iter().filter(|client| client.is_quick());
        waiting.map(|client| self.now - client.arrival).fold(self.longest_quick_wait, u64::max)
    }

    fn run_for(&mut self, time: u64) {
        for _ in 0..time / STEP {
            self.step();
        }
    }

    /// Runs until all clients are in, and returns how long that took.
    fn finish(&mut self) -> u64 {
        let began = self.now;
        while self.nodes.iter().any(|node| !node.clients.is_empty() || node.requests.values().any(Option::is_some)) {
            self.step();
            assert!(self.now - began < 2_000_000, "the wave never ends");
        }
        self.now - began
    }

    fn is_saturated(&self) -> bool {
        self.nodes.iter().any(|node| node.limit.saturated_at().is_some())
    }

    fn step(&mut self) {
        self.now += STEP;
        self.share_cores();
        if !self.is_paused {
            self.deliver_responses();
        }
        for node in 0..NODES {
            if self.now.is_multiple_of(TIMEOUT / 10) {
                self.check_requests(node);
            }
            self.send_requests(node);
            self.lowest_limit = self.lowest_limit.min(self.nodes[node].limit.limit);
        }
        while self.running.len() < self.threads
            && let Some(job) = self.queue.pop_front()
        {
            let extra = self.random_below(self.service_time.end - self.service_time.start + 1);
            self.running.push((self.now + self.service_time.start + extra, job));
        }
    }

    /// Gives this step to some of the running requests, in turn, and delays the others.
    fn share_cores(&mut self) {
        let Some(cores) = self.cores else { return };
        let served = self.running.len().min(cores as usize);
        self.running[served..].iter_mut().for_each(|(done_at, _)| *done_at += STEP);
        self.running.rotate_left(served);
    }

    fn deliver_responses(&mut self) {
        let now = self.instant();
        let done = self.running.extract_if(.., |(done_at, _)| *done_at <= self.now);
        for (_, job) in done.chain(self.unqueued.extract_if(.., |(done_at, _)| *done_at <= self.now)) {
            let node = &mut self.nodes[job.node];
            match node.requests.remove(&job.id).flatten() {
                None => self.wasted += 1,
                Some(client) if client.is_slow() => node.clients.push(client.retrying(self.now)),
                Some(_) => {}
            }
            node.limit.end_with_response(job.id, now);
            self.last_latency = self.now - job.sent_at;
        }
    }

    fn check_requests(&mut self, node: usize) {
        let now = self.instant();
        let Node { limit, clients, requests } = &mut self.nodes[node];
        requests.retain(|id, waiting_client| {
            let state = limit.check(*id, now);
            let is_past_deadline = self.has_deadline && now - limit.in_flight[id].sent_at >= limit.timeout;
            if state != RequestState::Awaited || is_past_deadline {
                clients.extend(waiting_client.take().map(|client| client.retrying(self.now)));
            }
            if state == RequestState::Lost {
                limit.end_without_response(*id, now);
            }
            state != RequestState::Lost
        });
    }

    /// Sends events in order of arrival, and logins newest first.
    fn send_requests(&mut self, index: usize) {
        let now = self.instant();
        loop {
            let Node { limit, clients, requests } = &mut self.nodes[index];
            let slots = limit.slots(now);
            if requests.len() >= slots.total {
                return;
            }
            let admits_suspects = limit.suspect_requests().count() < slots.suspects;
            let may_send = |client: Client| {
                client.arrival <= self.now && (client.class == SenderClass::Regular || admits_suspects)
            };
            let waiting = (0..clients.len()).filter(|n| may_send(clients[*n]));
            let arrival = |n: &usize| clients[*n].arrival;
            let next = if self.has_deadline { waiting.min_by_key(arrival) } else { waiting.max_by_key(arrival) };
            let Some(next) = next else { return };
            let client = clients.swap_remove(next);
            let id = limit.begin(client.class, now);
            requests.insert(id, Some(client));
            self.sent += 1;
            if client.is_quick() {
                self.longest_quick_wait = self.longest_quick_wait.max(self.now - client.arrival);
            }

            let job = Job { node: index, id, sent_at: self.now };
            let percentile = self.random_below(100);
            let instant_latency = (percentile < self.instant_percent).then_some(0);
            if let Some(latency) = client.own_latency.or(instant_latency) {
                self.unqueued.push((self.now + latency, job));
            } else if percentile >= self.dropped_percent {
                self.queue.push_back(job);
            }
        }
    }
}

#[test]
fn wave_takes_little_longer_than_a_saturated_backend_needs() {
    for (clients, threads, service_time) in [(300, 3, 100), (2000, 3, 100), (300, 3, 1000), (300, 1, 330)] {
        let mut total_wasted = 0;
        for seed in 0..SEEDS {
            let mut simulation = Simulation::new(seed, threads, service_time..service_time);
            simulation.add_wave(clients);
            let took = simulation.finish();
            let needed = (clients / threads) as u64 * service_time;
            let Simulation { wasted, last_latency, .. } = simulation;
            let case = format!("{clients} clients, {threads} × {service_time} ms, seed {seed}");
            assert!(took < needed * 3 / 2, "{case}: took {took} ms");
            assert!(last_latency < 2 * TIMEOUT, "{case}: the backend's queue is still {last_latency} ms long");
            assert!(simulation.is_saturated(), "{case}");
            total_wasted += wasted;
        }
        assert!(total_wasted <= clients * SEEDS as usize / 20, "{total_wasted} requests were wasted");
    }
}

#[test]
fn wave_of_requests_with_a_deadline_wastes_few() {
    for (clients, threads, service_time) in [(720, 3, 100), (720, 1, 100), (2000, 10, 100), (300, 3, 1000)] {
        let mut simulation = Simulation::new(0, threads, service_time..service_time);
        simulation.has_deadline = true;
        simulation.add_wave(clients);
        simulation.finish();
        assert!(simulation.sent < clients * 3 / 2, "{threads} × {service_time} ms: {} requests", simulation.sent);
    }
}

#[test]
fn distant_backend_gets_all_slots_after_one_round_trip() {
    let mut simulation = Simulation::new(0, UNLIMITED, 400..400);
    simulation.add_wave(NODES * (INITIAL + MAX));
    assert!(simulation.finish() < 3 * 400);
}

#[test]
fn wave_ends_if_the_backend_runs_all_requests_at_once() {
    for service_time in [30, 100, 330] {
        let mut simulation = Simulation::new(0, UNLIMITED, service_time..service_time);
        simulation.cores = Some(1);
        simulation.add_wave(1000);
        let took = simulation.finish();
        assert!(took < 2 * 1000 * service_time, "{service_time} ms each: took {took} ms");
    }
}

#[test]
fn quick_responses_to_some_requests_do_not_hide_the_queue_of_the_others() {
    for service_time in [100, 1000] {
        let mut wasted = 0;
        for seed in 0..SEEDS {
            let mut simulation = Simulation::new(seed, 3, service_time..service_time);
            simulation.instant_percent = 20;
            simulation.add_wave(600);
            simulation.finish();
            wasted += simulation.wasted;
        }
        assert!(wasted < 60 * SEEDS as usize, "{service_time} ms: {wasted} wasted");
    }
}

#[test]
fn backend_that_responds_in_time_is_never_throttled() {
    for service_time in [80..80, 300..300, 1500..2000, 10..2900] {
        let mut simulation = Simulation::new(0, UNLIMITED, service_time);
        simulation.add_wave(2000);
        simulation.finish();
        assert_eq!((simulation.lowest_limit, simulation.sent), (MAX as f64, 2000));
        assert!(!simulation.is_saturated());
    }
}

#[test]
fn slow_backend_gets_its_slots_back_after_a_pause() {
    for pause in (900..5000).step_by(100) {
        let mut simulation = Simulation::new(pause, UNLIMITED, 2000..2000);
        simulation.add_wave(10 * NODES * MAX);
        simulation.run_for(2000);
        simulation.is_paused = true;
        simulation.run_for(pause);
        simulation.is_paused = false;
        let took = simulation.finish();
        assert!(took < 15 * 2000, "slow start and the other rounds took {took} ms after a pause of {pause} ms");
    }
}

#[test]
fn limit_returns_to_its_maximum_after_idleness() {
    let mut simulation = Simulation::new(0, 3, 100..100);
    simulation.add_wave(300);
    simulation.finish();
    assert!(simulation.lowest_limit < MAX as f64 / 2.0);

    simulation.threads = UNLIMITED;
    simulation.service_time = 2000..2000;
    simulation.run_for(TIMEOUT * u64::from(IDLE_TIMEOUTS));
    simulation.add_wave(NODES);
    simulation.finish();
    assert!(simulation.nodes.iter().all(|node| !node.limit.is_reduced()));
}

#[test]
fn limit_returns_to_its_maximum_when_capacity_is_added() {
    let mut simulation = Simulation::new(0, 3, 100..100);
    simulation.add_wave(3000);
    simulation.run_for(20_000);
    simulation.threads = UNLIMITED;
    simulation.run_for(1000);
    assert!(simulation.nodes.iter().all(|node| !node.limit.is_reduced()));
}

#[test]
fn hung_backend_gets_only_probes_and_does_not_count_as_saturated() {
    let mut simulation = Simulation::new(0, UNLIMITED, 100..100);
    simulation.is_paused = true;
    simulation.add_wave(600);
    simulation.run_for(5 * TIMEOUT);
    assert!(simulation.sent <= NODES * (MAX + 5), "{} requests were sent", simulation.sent);
    assert!(simulation.nodes.iter().all(|node| node.limit.is_stalled(simulation.instant())));

    simulation.is_paused = false;
    assert!(simulation.finish() < TIMEOUT);
    assert!(!simulation.is_saturated());
}

#[test]
fn slow_backend_catches_up_after_a_long_hang() {
    for seed in 0..SEEDS {
        let mut simulation = Simulation::new(seed, 3, 1000..1000);
        simulation.is_paused = true;
        simulation.add_wave(300);
        simulation.run_for(120_000);
        simulation.is_paused = false;
        simulation.finish();
        assert!(simulation.sent < 3 * 300, "{} requests were sent", simulation.sent);
    }
}

#[test]
fn backend_that_was_unreachable_is_used_again_after_one_probe() {
    for outage in (1..100).step_by(7) {
        let mut simulation = Simulation::new(outage, UNLIMITED, 100..100);
        simulation.dropped_percent = 100;
        simulation.add_wave(600);
        simulation.run_for(outage * 1000);
        simulation.dropped_percent = 0;
        let took = simulation.finish();
        assert!(took < 2 * TIMEOUT, "{took} ms after an outage of {outage} s");
    }
}

#[test]
fn requests_that_hang_among_others_do_not_lower_the_limit() {
    for seed in 0..SEEDS {
        let mut simulation = Simulation::new(seed, UNLIMITED, 100..100);
        simulation.dropped_percent = 5;
        simulation.add_wave(2000);
        simulation.finish();
        assert_eq!(simulation.lowest_limit, MAX as f64);
    }
}

#[test]
fn few_late_responses_do_not_lower_the_limit() {
    let mut simulation = Simulation::new(0, UNLIMITED, 10_000..10_000);
    simulation.add_wave(NODES);
    simulation.run_for(60_000);
    assert!(simulation.wasted > 0);
    assert_eq!(simulation.lowest_limit, MAX as f64);
}

/// The latencies of slow requests: just beyond the timeout, well beyond it, and for ever.
const SLOW_LATENCIES: [u64; 5] = [3200, 4000, 6000, 20_000, 1_000_000];

#[test]
fn slow_requests_delay_no_quick_ones() {
    for (seed, slow_latency) in (0..).zip(SLOW_LATENCIES) {
        for (slow_clients, quick_latency, interval) in [(20, 10, 330), (40, 10, 330), (40, 10, 10_000), (20, 300, 50)] {
            for has_deadline in [false, true] {
                let mut simulation = Simulation::new(seed, UNLIMITED, 0..0);
                simulation.has_deadline = has_deadline;
                simulation.run_with_quick_clients(interval, interval, quick_latency);
                simulation.run_for(quick_latency);
                simulation.add_slow_clients(slow_clients, slow_latency);
                let wait = simulation.run_with_quick_clients(60_000, interval, quick_latency);
                let case = format!("{slow_clients} × {slow_latency} ms beside {quick_latency} ms every {interval} ms");
                assert!(wait <= STEP, "{case}: waited {wait} ms");
                assert!(!simulation.is_saturated(), "{case}");
            }
        }
    }
}

#[test]
fn more_slow_senders_than_there_are_slots_delay_no_quick_request() {
    for (seed, slow_latency) in (0..).zip(SLOW_LATENCIES) {
        let mut simulation = Simulation::new(seed, UNLIMITED, 0..0);
        let mut wait = 0;
        for _ in 0..10 {
            wait = wait.max(simulation.run_with_quick_clients(2 * TIMEOUT, 330, 10));
            simulation.add_slow_clients(MAX / 4, slow_latency);
        }
        assert!(wait <= STEP, "{slow_latency} ms: waited {wait} ms");
        assert!(!simulation.is_saturated(), "{slow_latency} ms");
    }
}

#[test]
fn suspect_gets_a_slot_for_a_quick_request() {
    for (seed, slow_latency) in (0..).zip(SLOW_LATENCIES) {
        let mut simulation = Simulation::new(seed, UNLIMITED, 0..0);
        simulation.has_deadline = true;
        simulation.add_slow_clients(MAX / 4, slow_latency);
        simulation.run_with_quick_clients(30_000, 330, 10);
        for _ in 0..20 {
            let suspect = Client { arrival: simulation.now, class: SenderClass::Suspect, own_latency: Some(10) };
            simulation.nodes[0].clients.push(suspect);
            let wait = simulation.run_with_quick_clients(1000, 330, 10);
            assert!(wait <= STEP, "{slow_latency} ms: waited {wait} ms");
        }
    }
}

#[test]
fn wave_of_suspects_ends() {
    for (threads, service_time) in [(3, 100), (1, 100), (3, 1000)] {
        let mut simulation = Simulation::new(0, threads, service_time..service_time);
        simulation.has_deadline = true;
        simulation.add_wave(300);
        for client in simulation.nodes.iter_mut().flat_map(|node| &mut node.clients) {
            client.class = SenderClass::Suspect;
        }
        simulation.finish();
        assert!(simulation.sent < 2 * 300, "{threads} × {service_time} ms: {} requests", simulation.sent);
    }
}

#[test]
fn quick_requests_recover_after_slow_ones_have_taken_all_slots() {
    for (seed, slow_latency) in (0..).zip(SLOW_LATENCIES) {
        let mut simulation = Simulation::new(seed, UNLIMITED, 0..0);
        simulation.add_slow_clients(2 * MAX, slow_latency);
        simulation.run_with_quick_clients(60_000, 330, 10);
        let wait = simulation.run_with_quick_clients(60_000, 330, 10);
        assert!(wait <= STEP, "{slow_latency} ms: waited {wait} ms");
    }
}

#[test]
fn backend_whose_slowest_responses_are_late_is_never_throttled() {
    for seed in 0..SEEDS {
        for service_time in [10..4000, 1500..3200] {
            let mut simulation = Simulation::new(seed, UNLIMITED, service_time);
            simulation.add_wave(2000);
            simulation.finish();
            assert_eq!(simulation.lowest_limit, MAX as f64);
        }
    }
}

#[test]
fn queue_of_events_is_noticed_beside_quick_refusals() {
    for seed in 0..SEEDS {
        let mut simulation = Simulation::new(seed, 3, 100..100);
        simulation.has_deadline = true;
        simulation.instant_percent = 20;
        simulation.add_wave(2000);
        simulation.finish();
        assert!(simulation.sent < 2000 * 3 / 2, "{} requests were sent", simulation.sent);
        assert!(simulation.is_saturated());
    }
}
