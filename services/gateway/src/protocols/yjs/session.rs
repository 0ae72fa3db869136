//! One `y-websocket` connection: it passes updates between the client and the document's owner.
//!
//! The first step 2 makes the client report `sync`, so it waits until the client's earlier edits are stored. Later edits
//! get no receipt. After any doubt, such as a failed call or a new owner, the session syncs again, and the client then
//! sends all that the owner lacks. If that fails for some seconds, the connection is closed.

use std::{convert::Infallible, future::pending, io, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _, future::BoxFuture};
use qmesh_ingress::{
    Named,
    budget::{Account, Reservation},
};
use qmesh_replicas::{
    Error, Member, Right, Watch,
    relay::{AwarenessState, Difference, Incoming, Relay, Updates},
};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::{
    awareness::Tracker,
    message::{Message, State, is_ahead},
};
use crate::{
    dispatch::shared::Shared,
    http::websocket::{Message as Frame, WebSocket},
};

/// The time between pings to a Yjs client. The right of its caller is checked at every second one.
const YJS_PING_INTERVAL: Duration = Duration::from_secs(5);
/// A Yjs connection is closed after this many pings without any input, so that its awareness leaves.
const SILENT_PINGS_MAX: u32 = 2;
/// A Yjs connection is closed if a write takes longer.
const YJS_WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// The gateway stops reading from a Yjs client whose unsent updates have this many bytes.
const UNSENT_BYTES_MAX: usize = 256 << 10;
/// The bytes of stored updates after which a write to the client starts.
const WRITE_BYTES: usize = 64 << 10;
/// The delay before a sync that follows a failed call or an incomplete update.
const RESYNC_DELAY: Duration = Duration::from_millis(250);
/// A Yjs connection is closed when its owner or store has been failing for this long. A planned move takes less.
const OUTAGE_GRACE: Duration = Duration::from_secs(2);
/// How long the gateway tries to store the last edits of a Yjs client that is gone.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(60);
const READ_ONLY: &str = "this caller may only read the document, so its edits are not stored";

pub(super) struct Session {
    relay: Relay,
    updates: Updates,
    states: Watch<Member<AwarenessState>>,
    right: Right,
    account: Account,
    awareness: Tracker,
    call: Call,
    /// A state vector that the client has reached. `None` before its first message.
    known: Option<Bytes>,
    /// The delay before the next sync, if one is needed.
    sync: Option<Duration>,
    first_sync: FirstSync,
    /// The number of steps 1 that the client has not answered.
    unanswered: usize,
    /// The client's updates that are not confirmed, each with whether it answers a sync.
    unstored: Vec<(Bytes, bool)>,
    /// The bytes of those that no call carries.
    unsent_bytes: usize,
    /// Since when calls fail.
    failing_since: Option<Instant>,
    /// Whether an edit of a reader was dropped.
    has_dropped: bool,
    output: Vec<Frame>,
}

/// The progress of the first step 2.
enum FirstSync {
    Due,
    /// It waits for the client's edits. A client with an empty state vector has none for its answer.
    Held {
        message: Bytes,
        state_vector: Bytes,
        needs_answer: bool,
    },
    /// The client has edits, but may not write. It gets the content without a step 2.
    Withheld,
    Sent,
}

/// The result of a call to the owner.
enum Called {
    Synced(Difference, Reservation),
    Sent {
        count: usize,
        /// Whether an update lacked something that the client may have.
        is_incomplete: bool,
        /// Whether all that the first step 2 waits for is stored now.
        releases: bool,
    },
    Checked(Right),
}

/// The one call in flight.
#[derive(Default)]
struct Call {
    future: Option<BoxFuture<'static, Result<Called, Error>>>,
    is_sync: bool,
}

fn lost(why: impl ToString) -> Error {
    Error::Unavailable(why.to_string())
}

async fn write(socket: &mut WebSocket, frames: Vec<Frame>) -> Result<(), Error> {
    if frames.is_empty() {
        return Ok(());
    }
    let writing = async {
        for frame in frames {
            socket.feed(frame).await?;
        }
        socket.flush().await
    };
    timeout(YJS_WRITE_TIMEOUT, writing).await.map_err(|_late| lost("the client does not read"))?.map_err(lost)
}

impl Call {
    /// Cancel safe.
    async fn finished(&mut self) -> Result<Called, Error> {
        let Some(future) = &mut self.future else { return pending().await };
        let called = future.await;
        *self = Self::default();
        called
    }

    /// Keeps the call going during other work, because a sync holds a permit that other connections need.
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let calling = async {
            if let Some(future) = &mut self.future {
                let called = future.await;
                self.future = Some(Box::pin(std::future::ready(called)));
            }
            pending().await
        };
        tokio::select! {
            biased;
            result = work => result,
            never = calling => never,
        }
    }
}

impl Session {
    pub(super) async fn open(shared: &Shared, named: &Named, name: &str) -> Result<Self, Error> {
        let (relay, awareness, right) = Box::pin(Relay::open_for(&shared.node, name, named)).await?;
        Ok(Self {
            updates: relay.updates(),
            states: awareness.watch(),
            relay,
            right,
            account: shared.memory.account(&named.caller),
            awareness: Tracker::new(awareness),
            call: Call::default(),
            known: None,
            sync: None,
            first_sync: FirstSync::Due,
            unanswered: 0,
            unstored: Vec::new(),
            unsent_bytes: 0,
            failing_since: None,
            has_dropped: false,
            output: Vec::new(),
        })
    }

    /// Serves the connection. `log` gets the first refusal that leaves it open.
    pub(super) async fn run(
        &mut self,
        socket: &mut WebSocket,
        log: impl FnOnce(&str),
    ) -> Result<Infallible, Error> {
        // The first item asks for a sync, as the client's first message does.
        self.updates.next().await;
        let (relay, mut pings, mut log) = (self.relay.clone(), interval(YJS_PING_INTERVAL), Some(log));
        let mut outage = std::pin::pin!(relay.outage(OUTAGE_GRACE));
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut ping_count, mut silent_pings, mut bytes_read) = (0_u64, 0, 0);
        loop {
            let is_synced =
                self.known.is_some() && self.sync.is_none() && !self.call.is_sync && !self.is_held();
            let is_reading = self.unsent_bytes < UNSENT_BYTES_MAX;
            tokio::select! {
                error = &mut outage => return Err(error),
                called = self.call.finished() => self.finish(called)?,
                frame = socket.next(), if is_reading => {
                    self.receive(frame)?;
                    while self.unsent_bytes < UNSENT_BYTES_MAX && self.output.is_empty()
                        && let Some(frame) = socket.next().now_or_never()
                    {
                        self.receive(frame)?;
                    }
                }
                incoming = self.updates.next(), if is_synced => {
                    let mut bytes = self.forward(incoming)?;
                    while bytes < WRITE_BYTES && let Some(incoming) = self.updates.next().now_or_never() {
                        bytes += self.forward(incoming)?;
                    }
                }
                Some(event) = self.states.next(), if is_synced => {
                    self.awareness.show(event, &mut |it| self.output.push(Frame::Binary(self.account.hold(it))));
                }
                _ = pings.tick() => {
                    let is_silent = is_reading && std::mem::replace(&mut bytes_read, socket.bytes_read()) == bytes_read;
                    (ping_count, silent_pings) = (ping_count + 1, if is_silent { silent_pings + 1 } else { 0 });
                    if silent_pings >= SILENT_PINGS_MAX {
                        return Err(lost("the client does not respond"));
                    }
                    // Scripts do not see pings, and the client reconnects after 30 s without a message.
                    self.output.extend([Frame::Ping(Bytes::new()), Frame::Binary(Message::Awareness(&[0]).encode())]);
                    if ping_count % 2 == 0 && self.call.future.is_none() && !self.is_held() {
                        let relay = self.relay.clone();
                        self.call.future = Some(Box::pin(async move { relay.right().await.map(Called::Checked) }));
                    }
                }
            }
            if let Some(log) = log.take_if(|_| self.has_dropped) {
                log(READ_ONLY);
            }
            self.start();
            self.call.during(write(socket, std::mem::take(&mut self.output))).await?;
        }
    }

    /// Stores the edits of a client whose connection has ended right after them.
    pub(super) async fn flush(mut self) -> Result<(), Error> {
        self.awareness.leave();
        self.first_sync = FirstSync::Due;
        self.call.future.take_if(|_| self.call.is_sync);
        let until = Instant::now() + FLUSH_TIME_MAX;
        while !self.unstored.is_empty() {
            if self.call.future.is_none() {
                self.send(false);
            }
            match self.call.finished().await {
                Ok(Called::Sent { count, .. }) => drop(self.unstored.drain(..count)),
                Ok(_) => {}
                Err(error) if error.is_transient() && Instant::now() < until => sleep(OUTAGE_GRACE).await,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    pub(super) const fn has_synced(&self) -> bool {
        matches!(self.first_sync, FirstSync::Sent)
    }

    const fn is_held(&self) -> bool {
        matches!(self.first_sync, FirstSync::Held { .. })
    }

    fn receive(&mut self, frame: Option<io::Result<Frame>>) -> Result<(), Error> {
        let bytes = match frame {
            Some(Ok(Frame::Binary(bytes))) => bytes,
            Some(Ok(Frame::Ping(_) | Frame::Pong(_))) => return Ok(()),
            Some(Ok(Frame::Text(_))) => return Err(Error::Invalid("Yjs messages are binary".to_owned())),
            Some(Err(error)) if error.kind() == io::ErrorKind::FileTooLarge => {
                let advice = "undo the edit, and connect with a copy of the Y.Doc";
                return Err(Error::Limit(format!("the message is too large; {advice}")));
            }
            Some(Err(error)) => return Err(lost(error)),
            Some(Ok(Frame::Close { .. })) | None => return Err(lost("the client has closed the connection")),
        };
        // The copies are charged, and do not keep the socket's buffer alive.
        let copy = |payload| self.account.hold(Bytes::copy_from_slice(payload));
        let message = Message::decode(&bytes)?;
        if matches!(message, Some(Message::Step2(_))) {
            self.unanswered = self.unanswered.saturating_sub(1);
        }
        match message {
            Some(Message::Step1(vector)) => {
                (self.known, self.sync) = (Some(copy(vector)), Some(Duration::ZERO))
            }
            Some(Message::Step2(_) | Message::Update(_)) if self.right < Right::Write => {
                self.drop_edit();
            }
            Some(message @ (Message::Step2(update) | Message::Update(update))) => {
                self.unsent_bytes += update.len() + size_of::<(Bytes, bool)>();
                self.unstored.push((copy(update), matches!(message, Message::Step2(_))));
            }
            Some(Message::Awareness(payload)) => {
                let mut refusal = None;
                State::decode_each(payload, |state| {
                    if let Err(why) = self.awareness.receive(state) {
                        refusal = Some(why);
                    }
                })?;
                refusal.inspect(|why| self.deny(&format!("the awareness state is not shared: {why}")));
            }
            Some(Message::Denied(_)) | None => {}
        }
        Ok(())
    }

    fn drop_edit(&mut self) {
        self.has_dropped = true;
        self.deny(READ_ONLY);
    }

    fn deny(&mut self, why: &str) {
        self.output.push(Frame::Binary(Message::Denied(why).encode()));
    }

    /// Queues a stored update for the client, and returns its size.
    fn forward(&mut self, incoming: Option<Incoming>) -> Result<usize, Error> {
        match incoming.ok_or_else(|| lost("the node has stopped"))? {
            Incoming::Update(update) => {
                self.output.push(Frame::Binary(self.account.hold(Message::Update(&update).encode())));
                Ok(update.len() + size_of::<Frame>())
            }
            // After a restore, a reader may have content that the owner lacks. Only a new connection shows that.
            Incoming::Resync if self.right < Right::Write => Err(lost("the document was reloaded")),
            Incoming::Resync => {
                self.sync = Some(Duration::ZERO);
                Ok(WRITE_BYTES)
            }
        }
    }

    /// Starts the next call, if none is in flight.
    fn start(&mut self) {
        if self.call.future.is_some() {
            return;
        }
        if let FirstSync::Held { needs_answer, .. } = self.first_sync {
            let releases = !needs_answer || self.unanswered == 0;
            if releases || !self.unstored.is_empty() {
                self.send(releases);
            }
        } else if !self.unstored.is_empty() && self.sync.is_none() {
            self.send(false);
        } else if let Some(known) = self.known.clone()
            && let Some(delay) = self.sync.take()
        {
            let (relay, mut memory) = (self.relay.clone(), self.account.clone().into_reservation());
            self.call.is_sync = true;
            self.call.future = Some(Box::pin(async move {
                sleep(delay).await;
                let difference = relay.sync(known, |bytes| memory.resize(2 * bytes).map_err(lost)).await?;
                Ok(Called::Synced(difference, memory))
            }));
        }
    }

    fn send(&mut self, releases: bool) {
        let (relay, (updates, answers)): (_, (Vec<_>, Vec<_>)) =
            (self.relay.clone(), self.unstored.iter().cloned().unzip());
        self.unsent_bytes = 0;
        self.call.future = Some(Box::pin(async move {
            let results = relay.send(updates).await?;
            // If the answer to a sync is incomplete, the client lacks the rest too.
            let is_incomplete =
                results.iter().zip(&answers).any(|(is_complete, is_answer)| !is_complete && !is_answer);
            Ok(Called::Sent { count: answers.len(), is_incomplete, releases })
        }));
    }

    fn finish(&mut self, called: Result<Called, Error>) -> Result<(), Error> {
        match called {
            Ok(Called::Synced(difference, memory)) => self.answer(difference, memory)?,
            Ok(Called::Sent { count, is_incomplete, releases }) => {
                self.unstored.drain(..count);
                self.failing_since = None;
                if releases
                    && let FirstSync::Held { message, state_vector, .. } =
                        std::mem::replace(&mut self.first_sync, FirstSync::Sent)
                {
                    self.deliver(message, state_vector);
                }
                self.sync = self.sync.or_else(|| is_incomplete.then_some(RESYNC_DELAY));
            }
            Ok(Called::Checked(right)) if std::mem::replace(&mut self.right, right) >= right => {}
            Ok(Called::Checked(_)) => self.sync = Some(RESYNC_DELAY),
            Err(error) => {
                let is_brief = self.failing_since.get_or_insert_with(Instant::now).elapsed() < OUTAGE_GRACE;
                if !error.is_transient() || !is_brief || self.known.is_none() {
                    return Err(error);
                }
                if self.is_held() {
                    self.first_sync = FirstSync::Due;
                }
                self.sync = Some(RESYNC_DELAY);
            }
        }
        Ok(())
    }

    /// Asks for the client's edits, and sends or holds the result of a sync.
    fn answer(
        &mut self,
        Difference { state_vector, update }: Difference,
        memory: Reservation,
    ) -> Result<(), Error> {
        let known = self.known.clone().unwrap_or_default();
        self.failing_since.take_if(|_| self.unstored.is_empty());
        if self.right == Right::Write {
            self.output.push(Frame::Binary(Message::Step1(&state_vector).encode()));
            self.unanswered += 1;
            if !self.has_synced() {
                let needs_answer = known[..] != [0] || self.has_dropped;
                let message = memory.attach(Message::Step2(&update).encode());
                self.first_sync = FirstSync::Held { message, state_vector, needs_answer };
                return Ok(());
            }
        } else if matches!(self.first_sync, FirstSync::Due) {
            self.first_sync = FirstSync::Sent;
            if is_ahead(&known, &state_vector)? {
                self.first_sync = FirstSync::Withheld;
                self.drop_edit();
            }
        }
        let message = if self.has_synced() { Message::Step2(&update) } else { Message::Update(&update) };
        self.deliver(memory.attach(message.encode()), state_vector);
        Ok(())
    }

    fn deliver(&mut self, message: Bytes, state_vector: Bytes) {
        self.output.push(Frame::Binary(message));
        // A state vector that the client has sent meanwhile stays.
        self.known = self.known.take().filter(|_| self.sync.is_some()).or(Some(state_vector));
    }
}
