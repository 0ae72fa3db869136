//! The messages of `y-websocket`. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use qmesh_replicas::{
    Error,
    relay::{Decoder, put_bytes, put_number},
};

const SYNC: u8 = 0;
const AWARENESS: u8 = 1;
const AUTH: u8 = 2;
const STEP_1: u8 = 0;
const STEP_2: u8 = 1;
const UPDATE: u8 = 2;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message<'a> {
    /// A state vector, which asks for all that it lacks.
    Step1(&'a [u8]),
    /// The update that answers a state vector.
    Step2(&'a [u8]),
    Update(&'a [u8]),
    /// A count, and that many [`State`]s.
    Awareness(&'a [u8]),
    /// A notice that the client logs. Clients do not send it.
    Denied(&'a str),
}

/// The awareness of one client.
#[derive(Clone, Copy, Debug)]
pub(super) struct State<'a> {
    pub(super) client: u64,
    pub(super) clock: u64,
    /// `null` if the client has left.
    pub(super) json: &'a str,
}

impl<'a> Message<'a> {
    /// Returns `None` for other kinds of messages, which applications may add.
    pub(super) fn decode(bytes: &'a [u8]) -> Result<Option<Self>, Error> {
        let mut input = Decoder(bytes);
        Ok(match u8::try_from(input.number()?) {
            Ok(SYNC) => match u8::try_from(input.number()?) {
                Ok(STEP_1) => Some(Self::Step1(input.bytes()?)),
                Ok(STEP_2) => Some(Self::Step2(input.bytes()?)),
                Ok(UPDATE) => Some(Self::Update(input.bytes()?)),
                _ => None,
            },
            Ok(AWARENESS) => Some(Self::Awareness(input.bytes()?)),
            _ => None,
        })
    }

    pub(super) fn encode(&self) -> Bytes {
        let (head, payload): (&[u8], _) = match *self {
            Self::Step1(payload) => (&[SYNC, STEP_1], payload),
            Self::Step2(payload) => (&[SYNC, STEP_2], payload),
            Self::Update(payload) => (&[SYNC, UPDATE], payload),
            Self::Awareness(payload) => (&[AWARENESS], payload),
            Self::Denied(reason) => (&[AUTH, 0], reason.as_bytes()),
        };
        let mut output = Vec::with_capacity(payload.len() + 8);
        output.extend_from_slice(head);
        put_bytes(&mut output, payload);
        output.into()
    }
}

impl<'a> State<'a> {
    /// Passes each state of an awareness message to `take`.
    pub(super) fn decode_each(payload: &'a [u8], mut take: impl FnMut(Self)) -> Result<(), Error> {
        let mut input = Decoder(payload);
        for _ in 0..input.count()? {
            take(Self { client: input.number()?, clock: input.number()?, json: input.text()? });
        }
        Ok(())
    }

    /// Encodes an awareness message with this state alone.
    pub(super) fn encode(self) -> Bytes {
        let mut payload = vec![1];
        put_number(&mut payload, self.client);
        put_number(&mut payload, self.clock);
        put_bytes(&mut payload, self.json.as_bytes());
        Message::Awareness(&payload).encode()
    }
}

/// Whether a client's state vector has insertions that the owner's lacks.
pub(super) fn is_ahead(client: &[u8], owner: &[u8]) -> Result<bool, Error> {
    fn clocks(vector: &[u8]) -> Result<impl Iterator<Item = Result<(u64, u64), Error>>, Error> {
        let mut input = Decoder(vector);
        Ok((0..input.count()?).map(move |_| Ok((input.number()?, input.number()?))))
    }
    let stored: BTreeMap<_, _> = clocks(owner)?.collect::<Result<_, _>>()?;
    clocks(client)?.try_fold(false, |is_ahead, it| {
        it.map(|(id, clock)| is_ahead || clock > *stored.get(&id).unwrap_or(&0))
    })
}

/// Decodes arbitrary bytes as a message.
///
/// # Panics
/// If the message changes when it is encoded and decoded again.
#[cfg(any(test, feature = "__fuzzing"))]
pub fn gateway_yjs(bytes: &[u8]) {
    let Ok(Some(message)) = Message::decode(bytes) else { return };
    assert_eq!(Message::decode(&message.encode()).ok().flatten().as_ref(), Some(&message));
    if let Message::Step1(vector) = message {
        drop(is_ahead(vector, &[1, 7, 1]));
    }
    if let Message::Awareness(payload) = message {
        drop(State::decode_each(payload, |state| assert!(Message::decode(&state.encode()).is_ok())));
    }
}
