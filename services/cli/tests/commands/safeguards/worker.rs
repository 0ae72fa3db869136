//! A worker that speaks the protocol of the Python and Node.js packages, so that it can run in virtual time.

use std::{collections::BTreeMap, path::Path};

use futures_util::future::{AbortHandle, abortable};
use qmesh::{Codec, NodeRef};
use qmesh_host::{Claim, Host, Port};
use qmesh_services::topics::Topics;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, tcp::OwnedReadHalf},
    sync::mpsc,
};

use super::{backend::Backend, caller::SERVICE};

/// The packages' default `concurrency`.
const DEFAULT_CONCURRENCY: usize = 256;
const METHODS: [&str; 8] = ["pause", "detach", "nest_unmarked", "work", "hang", "nest", "ping", "feed"];

const HELLO: u64 = 1;
const WELCOME: u64 = 2;
const CALL: u64 = 3;
const INVOKE: u64 = 4;
const REPLY: u64 = 5;
const FAILURE: u64 = 7;
const CANCEL: u64 = 8;
const END: u64 = 10;
const PING: u64 = 12;
const PONG: u64 = 13;

/// The id of the call that offers the service.
const OFFER_ID: u64 = 1;
/// A nested call has the id of its parent plus this.
const CHILD_OFFSET: u64 = 3;
/// The same for a call that its parent does not wait for.
const DETACHED_OFFSET: u64 = 1_000_001;

struct Worker {
    outside: NodeRef,
    backend: Backend,
    frames: mpsc::Sender<Value>,
    handlers: BTreeMap<u64, AbortHandle>,
    feeds: Vec<u64>,
}

/// The worker's tasks belong to `outside`, so that they outlast `node`.
pub(super) async fn attach(
    node: &NodeRef,
    outside: NodeRef,
    folder: &Path,
    backend: Backend,
    concurrency: Option<usize>,
) -> Host {
    let Claim::Vacant(port) = Port::claim(folder, true, "").unwrap() else { panic!("the folder is new") };
    let endpoint = serde_json::to_value(port.endpoint()).unwrap();
    let host = Host::start(node.clone(), port, Topics::new()).unwrap();
    let socket = TcpStream::connect(endpoint["tcp"].as_str().unwrap()).await.unwrap();
    socket.set_nodelay(true).unwrap();
    let (reader, mut writer) = socket.into_split();
    let (frames, mut queued) = mpsc::channel::<Value>(1024);
    outside.spawn(async move {
        while let Some(frame) = queued.recv().await {
            let bytes = Codec::MessagePack.encode(&frame).unwrap();
            let length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
            writer.write_all(&[&length[..], &bytes].concat()).await?;
        }
        std::io::Result::Ok(())
    });
    let worker =
        Worker { outside: outside.clone(), backend, frames, handlers: BTreeMap::new(), feeds: Vec::new() };
    let hello =
        json!({"version": 1, "token": endpoint["token"], "language": "python", "pid": 1, "linger_ms": 0});
    worker.send(json!([HELLO, hello]));
    outside.spawn(worker.run(reader, concurrency));
    host
}

impl Worker {
    async fn run(mut self, mut reader: OwnedReadHalf, concurrency: Option<usize>) {
        while let Ok(length) = reader.read_u32().await {
            let mut bytes = vec![0; length as usize];
            reader.read_exact(&mut bytes).await.unwrap();
            let frame: Value = Codec::MessagePack.decode(&bytes).unwrap();
            let id = frame[1].as_u64().unwrap_or_default();
            match frame[0].as_u64().unwrap() {
                WELCOME => self.offer(concurrency),
                INVOKE => self.invoke(id, METHODS[usize::try_from(frame[3].as_u64().unwrap()).unwrap()]),
                REPLY if id == OFFER_ID || id >= DETACHED_OFFSET => {}
                REPLY => self.send(json!([REPLY, id - CHILD_OFFSET, 0, null, null])),
                CANCEL => self.handlers.remove(&id).iter().for_each(AbortHandle::abort),
                PING => self.pong(frame[1].is_array()),
                _ => panic!("unexpected frame: {frame}"),
            }
        }
    }

    fn offer(&self, concurrency: Option<usize>) {
        let methods = METHODS
            .map(|name| json!({"name": name, "answer": {"type": "integer"}, "download": name == "feed"}));
        let service = json!({"name": SERVICE, "methods": methods}).to_string();
        let arguments = json!({
            "offer": 1,
            "concurrency": concurrency.unwrap_or(DEFAULT_CONCURRENCY),
            "strict": concurrency.is_some(),
            "service": service,
        });
        self.send(json!([CALL, OFFER_ID, "", "serve", null, null, arguments]));
    }

    fn invoke(&mut self, id: u64, method: &'static str) {
        match method {
            "nest" => self.send(json!([CALL, id + CHILD_OFFSET, "tests.Relay", "back", id, null, {}, true])),
            "detach" => {
                self.send(json!([CALL, id + DETACHED_OFFSET, "tests.Relay", "back", id, null, {}]));
                self.invoke(id, "pause");
            }
            "nest_unmarked" => {
                self.send(json!([CALL, id + CHILD_OFFSET, "tests.Relay", "back", id, null, {}]))
            }
            "feed" => {
                self.feeds.push(id);
                self.send(json!([REPLY, id, null, null, null]));
            }
            _ => {
                let backend = self.backend.clone();
                let frames = self.frames.clone();
                let (work, handle) = abortable(async move { backend.run(method).await });
                self.handlers.insert(id, handle);
                self.outside.spawn(async move {
                    let answer = match work.await {
                        Ok(()) => json!([REPLY, id, 0, null, null]),
                        Err(_aborted) => {
                            json!([FAILURE, id, "unknown", "cancelled", null, "cancelled", null])
                        }
                    };
                    frames.send(answer).await
                });
            }
        }
    }

    fn pong(&mut self, is_draining: bool) {
        self.send(json!([PONG]));
        while is_draining && let Some(id) = self.feeds.pop() {
            self.send(json!([END, id, null, null]));
        }
    }

    fn send(&self, frame: Value) {
        self.frames.try_send(frame).unwrap();
    }
}
