//! Tests the session against a model client with random disconnects, and each protocol rule separately.

use proptest::{collection::vec, prelude::*};
use qmesh_test_support::{seeded, size};

use super::*;
use crate::protocols::cbor::Reader;

const CALLS_MAX: usize = 100;

/// How many items each stream of the model has.
const ITEMS: u64 = 12;
/// The credit that the model gives to each stream.
const WINDOW: u64 = 20_000;

#[derive(Clone, Copy, Debug)]
enum Step {
    Call,
    Upload,
    Acknowledge,
    Serve,
    Write(usize),
    ToGateway(usize),
    ToClient(usize),
    /// Frames in flight are lost. The gateway may not notice.
    Disconnected {
        is_noticed: bool,
    },
    /// The client connects again. The welcome may be lost.
    Reconnect {
        is_welcomed: bool,
    },
}

/// A client, a network, and a service. Each call has a stream in each direction.
struct World {
    now: Instant,
    session: Session,
    is_connected: bool,
    to_gateway: VecDeque<Incoming>,
    to_client: VecDeque<Bytes>,
    attempt: u64,
    /// All counted frames that the client has sent, which are all frames except pings and acks.
    sent: Vec<Incoming>,
    received: u64,
    /// The client's state of each call, by call id.
    clients: BTreeMap<u64, ClientCall>,
    /// The service's state of each call, by call id.
    served: BTreeMap<u64, ServedCall>,
}

#[derive(Default)]
struct ClientCall {
    credit: i64,
    uploaded: u64,
    downloaded: u64,
    has_ended: bool,
}

#[derive(Default)]
struct ServedCall {
    uploaded: u64,
    is_upload_complete: bool,
    downloaded: u64,
}

/// An item that encodes its call and index. Some are large, so that credit runs out.
fn item(id: u64, index: u64) -> Bytes {
    let mut item = format!("{id}/{index}").into_bytes();
    item.resize(if index % 3 == 1 { 100_000 } else { 16 }, b' ');
    item.into()
}

fn call(id: u64) -> Incoming {
    Incoming::Call(Box::new(Call { id, upload: true, credit: WINDOW, ..Call::default() }))
}

impl World {
    fn new() -> Self {
        let now = Instant::now();
        Self {
            now,
            session: Session::new(0, CALLS_MAX, now),
            is_connected: true,
            to_gateway: VecDeque::new(),
            to_client: VecDeque::new(),
            attempt: 0,
            sent: Vec::new(),
            received: 0,
            clients: BTreeMap::new(),
            served: BTreeMap::new(),
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Call if self.clients.len() < 4 => {
                let id = self.clients.len() as u64 + 1;
                self.clients.insert(id, ClientCall::default());
                self.send(call(id));
            }
            Step::Upload => self.upload(),
            Step::Acknowledge if self.is_connected => {
                self.to_gateway.push_back(Incoming::Ack { received: self.received });
            }
            Step::Serve => self.serve(),
            Step::Write(count) => {
                let frames: Vec<_> = (0..count).map_while(|_| self.session.next_frame()).collect();
                self.to_client.extend(frames.into_iter().filter(|_| self.is_connected));
            }
            Step::ToGateway(count) => (0..count).for_each(|_| self.gateway_reads()),
            Step::ToClient(count) => (0..count).for_each(|_| self.client_reads()),
            Step::Disconnected { is_noticed } => {
                self.is_connected = false;
                self.to_gateway.clear();
                self.to_client.clear();
                if is_noticed {
                    self.session.park(self.now);
                }
            }
            Step::Reconnect { is_welcomed } if !self.is_connected => {
                self.attempt += 1;
                self.session.resume(self.attempt, self.received, self.now).unwrap();
                self.is_connected = is_welcomed;
                let missing = self.sent.iter().skip(self.session.received().try_into().unwrap());
                self.to_gateway.extend(missing.filter(|_| is_welcomed).cloned());
            }
            Step::Call | Step::Acknowledge | Step::Reconnect { .. } => {}
        }
        let waiting = self.session.calls.values().flat_map(|call| &call.upload.as_ref().unwrap().items);
        let unacked = self.session.backlog.frames.iter().map(|unacked| &unacked.frame);
        assert_eq!(self.session.held_bytes(), waiting.chain(unacked).map(cost).sum::<usize>());
    }

    fn send(&mut self, frame: Incoming) {
        self.to_gateway.extend(self.is_connected.then(|| frame.clone()));
        self.sent.push(frame);
    }

    fn upload(&mut self) {
        let mut frames = Vec::new();
        for (&id, call) in
            self.clients.iter_mut().filter(|(_, call)| call.credit > 0 && call.uploaded < ITEMS)
        {
            let value = item(id, call.uploaded);
            call.credit -= i64::try_from(cost(&value)).unwrap();
            call.uploaded += 1;
            frames.push(Incoming::Item { id, value });
            frames.extend((call.uploaded == ITEMS).then_some(Incoming::End { id }));
        }
        frames.into_iter().for_each(|frame| self.send(frame));
    }

    fn serve(&mut self) {
        for (&id, call) in &mut self.served {
            match self.session.take_upload(id) {
                Some(UploadEvent::Item(value)) => {
                    assert!(value == item(id, call.uploaded), "an upload lost or duplicated an item");
                    call.uploaded += 1;
                }
                Some(UploadEvent::End) => call.is_upload_complete = true,
                None => {}
            }
            if call.downloaded < ITEMS && self.session.wants_item(id) {
                self.session.item(id, item(id, call.downloaded));
                call.downloaded += 1;
            }
            if call.downloaded == ITEMS && call.is_upload_complete {
                self.session.end(id, CallResult::Complete);
            }
        }
    }

    fn gateway_reads(&mut self) {
        let Some(frame) = self.to_gateway.pop_front() else { return };
        if let Some(Command::Begin(call)) = self.session.receive(frame, self.now).unwrap() {
            assert!(self.served.insert(call.id, ServedCall::default()).is_none(), "a call ran twice");
        }
    }

    fn client_reads(&mut self) {
        let Some(frame) = self.to_client.pop_front() else { return };
        let mut reader = Reader::new(&frame);
        let (kind, id) = (reader.unsigned().unwrap(), reader.unsigned().unwrap());
        // The frame kinds used here: 4 is `Ack`, 7 is `Credit`, 8 is `Item`, and 9 is `End`.
        if kind == 4 {
            return assert!(id <= self.sent.len() as u64, "more was acknowledged than sent");
        }
        self.received += 1;
        let call = self.clients.get_mut(&id).unwrap();
        assert!(!call.has_ended, "a frame came after the last one");
        match kind {
            7 => call.credit += i64::try_from(reader.unsigned().unwrap()).unwrap(),
            8 => {
                let value = item(id, call.downloaded);
                assert!(reader.rest() == value, "a download lost or duplicated an item");
                call.downloaded += 1;
                self.send(Incoming::Credit { id, bytes: cost(&value) as u64 });
            }
            9 => call.has_ended = true,
            _ => panic!("unexpected frame of kind {kind}"),
        }
    }
}

#[test]
fn calls_and_items_are_delivered_once_and_in_order_despite_disconnects() {
    let step = prop_oneof![
        1 => Just(Step::Call),
        4 => Just(Step::Upload),
        1 => Just(Step::Acknowledge),
        4 => Just(Step::Serve),
        3 => (1..8_usize).prop_map(Step::Write),
        3 => (1..8_usize).prop_map(Step::ToGateway),
        3 => (1..8_usize).prop_map(Step::ToClient),
        1 => any::<bool>().prop_map(|is_noticed| Step::Disconnected { is_noticed }),
        4 => any::<bool>().prop_map(|is_welcomed| Step::Reconnect { is_welcomed }),
    ];
    seeded::run_sized(&vec(step, 0..200), |steps| {
        let mut world = World::new();
        steps.into_iter().for_each(|step| world.step(step));
        world.step(Step::Reconnect { is_welcomed: true });
        let fault_free_round = [
            Step::Upload,
            Step::Serve,
            Step::Write(20),
            Step::ToClient(20),
            Step::Acknowledge,
            Step::ToGateway(40),
        ];
        fault_free_round
            .into_iter()
            .cycle()
            .take(fault_free_round.len() * 30)
            .for_each(|step| world.step(step));
        for (id, call) in &world.clients {
            assert!(call.has_ended && call.downloaded == ITEMS && world.served[id].uploaded == ITEMS);
        }
        assert_eq!(world.session.held_bytes(), 0);
    });
}

/// A session with one call, whose id is 1.
fn session_with_call() -> (Session, Instant) {
    let now = Instant::now();
    let mut session = Session::new(0, CALLS_MAX, now);
    session.receive(call(1), now).unwrap();
    (session, now)
}

fn write_all(session: &mut Session) -> Vec<Bytes> {
    std::iter::from_fn(|| session.next_frame()).collect()
}

#[test]
fn a_stream_pauses_without_credit_and_a_session_pauses_without_acknowledgements() {
    let (mut session, now) = session_with_call();
    session.item(1, item(1, 1));
    assert!(!session.wants_item(1));
    session.receive(Incoming::Credit { id: 1, bytes: u64::MAX }, now).unwrap();
    let mut items = 1;
    while session.wants_item(1) {
        session.item(1, item(1, 1));
        items += 1;
    }
    assert_eq!(items, 11);
    assert_eq!(session.take_upload(1), None);
    assert_eq!(write_all(&mut session).len(), 1 + 11, "no credit is granted while the backlog is full");
    session.receive(Incoming::Ack { received: 1 }, now).unwrap();
    assert!(session.wants_item(1));
}

#[test]
fn a_call_counts_until_its_end_is_acknowledged() {
    for acknowledges in [false, true] {
        let now = Instant::now();
        let mut session = Session::new(0, CALLS_MAX, now);
        for id in 1..=CALLS_MAX as u64 {
            session.receive(call(id), now).unwrap();
            session.end(id, CallResult::Complete);
        }
        write_all(&mut session);
        session.receive(Incoming::Ack { received: acknowledges.into() }, now).unwrap();
        let refusal = session.receive(call(1000), now).err();
        assert_eq!(refusal, (!acknowledges).then_some(Violation::TooManyCalls));
    }
}

#[test]
fn each_protocol_violation_is_detected() {
    let upload_event = |id| Incoming::Item { id, value: Bytes::new() };
    let without_stream = Incoming::Call(Box::new(Call { id: 2, ..Call::default() }));
    for (frames, violation) in [
        (vec![call(1)], Violation::OldId),
        (vec![Incoming::Cancel { id: 2 }], Violation::UnknownId),
        (vec![upload_event(1)], Violation::NoCredit),
        (vec![Incoming::End { id: 1 }, upload_event(1)], Violation::NoStream),
        (vec![without_stream, upload_event(2)], Violation::NoStream),
        (vec![Incoming::Ack { received: 1 }], Violation::WrongCount),
    ] {
        let (mut session, now) = session_with_call();
        assert_eq!(frames.into_iter().find_map(|frame| session.receive(frame, now).err()), Some(violation));
    }
}

#[test]
fn frames_that_race_with_the_end_of_their_call_are_dropped() {
    let (mut session, now) = session_with_call();
    assert_eq!(session.receive(Incoming::Cancel { id: 1 }, now), Ok(Some(Command::Cancel(1))));
    session.end(1, CallResult::Complete);
    session.end(1, CallResult::Answer(Bytes::new()));
    for frame in [Incoming::Cancel { id: 1 }, Incoming::Item { id: 1, value: Bytes::new() }] {
        assert_eq!(session.receive(frame, now), Ok(None));
    }
    assert_eq!(
        write_all(&mut session),
        [Outgoing::Ack { received: 4 }.encode(), Outgoing::End { id: 1 }.encode()]
    );
}

#[test]
fn a_late_hello_of_an_older_connection_changes_nothing() {
    let (mut session, now) = session_with_call();
    session.open(1);
    session.resume(2, 0, now).unwrap();
    assert_eq!(write_all(&mut session).len(), 1);
    assert_eq!(session.resume(1, 0, now), Err(Violation::OldAttempt));
    assert_eq!(session.resume(3, 2, now), Err(Violation::WrongCount));
    assert_eq!(session.next_frame(), None);
}

#[test]
fn an_unresponsive_client_is_pinged_then_parked_and_expires_a_minute_later() {
    let start = Instant::now();
    let mut session = Session::new(0, CALLS_MAX, start);
    let mut happened = Vec::new();
    for _ in 0..4 {
        let now = session.wake_at();
        let due = session.tick(now);
        if due == Some(TimerEvent::Unresponsive) {
            session.park(now);
        }
        happened.push(((now - start).as_secs(), due, write_all(&mut session).len()));
    }
    assert_eq!(
        happened,
        [
            (15, None, 1),
            (30, None, 1),
            (45, Some(TimerEvent::Unresponsive), 0),
            (105, Some(TimerEvent::Expiry), 0)
        ]
    );
}

#[test]
fn a_deadline_passes_while_the_session_is_parked() {
    let (mut session, now) = session_with_call();
    for (id, milliseconds) in [(2, 1000), (3, u64::MAX)] {
        let timeout = Some(Duration::from_millis(milliseconds));
        session.receive(Incoming::Call(Box::new(Call { id, timeout, ..Call::default() })), now).unwrap();
    }
    session.park(now);
    assert_eq!(session.tick(now + Duration::from_secs(1)), None);
    assert_eq!(session.wake_at(), now + Duration::from_secs(1) + DEADLINE_GRACE);
    assert_eq!(session.tick(session.wake_at()), Some(TimerEvent::Deadline(2)));
}

size::also_in_full!(calls_and_items_are_delivered_once_and_in_order_despite_disconnects);
