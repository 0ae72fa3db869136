//! One `y-websocket` connection: it passes updates between the client and the document's owner.
//!
//! The client never learns what is stored. After any doubt, such as a failed call or a new owner, the session
//! syncs again, and the client then sends all that the owner lacks. The connection stays open meanwhile.

use std::{convert::Infallible, future::pending, io, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt as _, SinkExt as _, StreamExt as _,
    future::{BoxFuture, OptionFuture},
};
use qmesh_ingress::{
    Named,
    budget::{Account, Reservation},
};
use qmesh_replicas::{
    Error, Member, Right, Watch,
    relay::{AwarenessState, Difference, Incoming, Relay, Updates},
};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::{
    awareness::Tracker,
    message::{Message, State},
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

struct Session {
    relay: Relay,
    right: Right,
    account: Account,
    awareness: Tracker,
    /// A state vector that the client has reached. `None` before its first message.
    known: Option<Bytes>,
    /// The delay before the next sync, if one is needed.
    sync: Option<Duration>,
    /// The client's updates, each with whether it answers a sync.
    unsent: Vec<(Bytes, bool)>,
    unsent_bytes: usize,
    output: Vec<Frame>,
}

/// The result of a call to the owner.
enum Called {
    Synced(Difference, Reservation),
    /// Whether an update lacked something that the client may have.
    Sent {
        is_incomplete: bool,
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

pub(super) async fn run(
    shared: &Shared,
    named: &Named,
    name: &str,
    socket: &mut WebSocket,
) -> Result<Infallible, Error> {
    let (relay, awareness, right) = Box::pin(Relay::open_for(&shared.node, name, named)).await?;
    let (updates, states) = (relay.updates(), awareness.watch());
    let (account, awareness) = (shared.memory.account(&named.caller), Tracker::new(awareness));
    let (known, sync, unsent, unsent_bytes, output) = Default::default();
    let mut session = Session { relay, right, account, awareness, known, sync, unsent, unsent_bytes, output };
    let mut call = Call::default();
    let Err(error) = exchange(&mut session, &mut call, socket, updates, states).await;
    // Store the edits of a client that has closed right after them.
    if error.is_transient() {
        session.awareness.leave();
        let sent = call.future.take().filter(|_| !call.is_sync);
        let unsent = session.unsent.into_iter().map(|(update, _)| update).collect();
        OptionFuture::from(sent).await.transpose()?;
        session.relay.send(unsent).await?;
    }
    Err(error)
}

async fn exchange(
    session: &mut Session,
    call: &mut Call,
    socket: &mut WebSocket,
    mut updates: Updates,
    mut states: Watch<Member<AwarenessState>>,
) -> Result<Infallible, Error> {
    // The first item asks for a sync, as the client's first message does.
    updates.next().await;
    let mut pings = interval(YJS_PING_INTERVAL);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut ping_count, mut silent_pings, mut bytes_read) = (0_u64, 0, 0);
    loop {
        let is_synced = session.known.is_some() && session.sync.is_none() && !call.is_sync;
        let is_reading = session.unsent_bytes < UNSENT_BYTES_MAX;
        tokio::select! {
            called = call.finished() => session.finish(called)?,
            frame = socket.next(), if is_reading => {
                session.receive(frame)?;
                while session.unsent_bytes < UNSENT_BYTES_MAX && session.output.is_empty()
                    && let Some(frame) = socket.next().now_or_never()
                {
                    session.receive(frame)?;
                }
            }
            incoming = updates.next(), if is_synced => {
                let mut bytes = session.forward(incoming)?;
                while bytes < WRITE_BYTES && let Some(incoming) = updates.next().now_or_never() {
                    bytes += session.forward(incoming)?;
                }
            }
            Some(event) = states.next(), if is_synced => {
                session.awareness.show(event, &mut |it| session.output.push(Frame::Binary(session.account.hold(it))));
            }
            _ = pings.tick() => {
                let is_silent = is_reading && std::mem::replace(&mut bytes_read, socket.bytes_read()) == bytes_read;
                (ping_count, silent_pings) = (ping_count + 1, if is_silent { silent_pings + 1 } else { 0 });
                if silent_pings >= SILENT_PINGS_MAX {
                    return Err(lost("the client does not respond"));
                }
                // Scripts do not see pings, and the client reconnects after 30 s without a message.
                session.output.extend([Frame::Ping(Bytes::new()), Frame::Binary(Message::Awareness(&[0]).encode())]);
                if ping_count % 2 == 0 && call.future.is_none() {
                    let relay = session.relay.clone();
                    call.future = Some(Box::pin(async move { relay.right().await.map(Called::Checked) }));
                }
            }
        }
        session.start(call);
        call.during(write(socket, std::mem::take(&mut session.output))).await?;
    }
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
    fn receive(&mut self, frame: Option<io::Result<Frame>>) -> Result<(), Error> {
        let bytes = match frame {
            Some(Ok(Frame::Binary(bytes))) => bytes,
            Some(Ok(Frame::Ping(_) | Frame::Pong(_))) => return Ok(()),
            Some(Ok(Frame::Text(_))) => return Err(Error::Invalid("Yjs messages are binary".to_owned())),
            Some(Err(error)) if error.kind() == io::ErrorKind::FileTooLarge => {
                return Err(Error::Limit(
                    "the message is too large; undo the edit, or split it into updates of up to 3 MiB"
                        .to_owned(),
                ));
            }
            Some(Err(error)) => return Err(lost(error)),
            Some(Ok(Frame::Close { .. })) | None => return Err(lost("the client has closed the connection")),
        };
        // The copies are charged, and do not keep the socket's buffer alive.
        let copy = |payload| self.account.hold(Bytes::copy_from_slice(payload));
        match Message::decode(&bytes)? {
            Some(Message::Step1(vector)) => {
                (self.known, self.sync) = (Some(copy(vector)), Some(Duration::ZERO))
            }
            Some(Message::Step2(_) | Message::Update(_)) if self.right < Right::Write => {
                self.deny("this caller may only read the document, so its edits are not stored");
            }
            Some(message @ (Message::Step2(update) | Message::Update(update))) => {
                self.unsent_bytes += update.len() + size_of::<(Bytes, bool)>();
                self.unsent.push((copy(update), matches!(message, Message::Step2(_))));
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
            Incoming::Resync => {
                self.sync = Some(Duration::ZERO);
                Ok(WRITE_BYTES)
            }
        }
    }

    /// Starts the next call, if none is in flight.
    fn start(&mut self, call: &mut Call) {
        if call.future.is_some() {
            return;
        }
        if !self.unsent.is_empty() && self.sync.is_none() {
            let (relay, (updates, answers)): (_, (Vec<_>, Vec<_>)) =
                (self.relay.clone(), self.unsent.drain(..).unzip());
            self.unsent_bytes = 0;
            call.future = Some(Box::pin(async move {
                // If the answer to a sync is incomplete, the client lacks the rest too.
                let mut results = relay.send(updates).await?.into_iter().zip(answers);
                Ok(Called::Sent {
                    is_incomplete: results.any(|(is_complete, is_answer)| !is_complete && !is_answer),
                })
            }));
        } else if let Some(known) = self.known.clone()
            && let Some(delay) = self.sync.take()
        {
            let (relay, mut memory) = (self.relay.clone(), self.account.clone().into_reservation());
            call.is_sync = true;
            call.future = Some(Box::pin(async move {
                sleep(delay).await;
                let difference = relay.sync(known, |bytes| memory.resize(2 * bytes).map_err(lost)).await?;
                Ok(Called::Synced(difference, memory))
            }));
        }
    }

    fn finish(&mut self, called: Result<Called, Error>) -> Result<(), Error> {
        match called {
            Ok(Called::Synced(Difference { state_vector, update }, memory)) => {
                self.output.push(Frame::Binary(memory.attach(Message::Step2(&update).encode())));
                if self.right == Right::Write {
                    self.output.push(Frame::Binary(Message::Step1(&state_vector).encode()));
                }
                // A state vector that the client has sent meanwhile stays.
                self.known = self.known.take().filter(|_| self.sync.is_some()).or(Some(state_vector));
            }
            Ok(Called::Sent { is_incomplete: false }) => {}
            Ok(Called::Checked(right)) if std::mem::replace(&mut self.right, right) >= right => {}
            Ok(Called::Sent { .. } | Called::Checked(_)) => self.sync = Some(RESYNC_DELAY),
            Err(error) if error.is_transient() => self.sync = Some(RESYNC_DELAY),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
