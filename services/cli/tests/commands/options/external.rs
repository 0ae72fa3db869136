//! The drivers of the ways that external clients use. Each call has a connection of its own.

use std::{
    future::{poll_fn, ready},
    net::SocketAddr,
};

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http::{HeaderMap, HeaderValue, Request};
use qmesh::outside::{QuicConnection, WebSocket, WebSocketMessage};
use qmesh_gateway::PortAddress;
use qmesh_qtalk::{Dialer, Handlers, Peer, PeerConfig};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, ReadBuf},
    net::TcpStream,
};

use super::scene::{DURABLE, Scene, Setting, Stop, TRACEPARENT};

type Driven = Result<(), Stop>;

const JSON: (&str, &str) = ("content-type", "application/json");

pub(super) fn header(setting: &Setting) -> Result<Option<(&'static str, String)>, Stop> {
    Ok(Some(match (setting, setting.entry()) {
        (_, Some((key, value))) => (key, value.to_owned()),
        (Setting::None, _) => return Ok(None),
        (Setting::Timeout(time), _) => ("qmesh-timeout-ms", time.as_millis().to_string()),
        (Setting::Traceparent, _) => ("traceparent", TRACEPARENT.to_owned()),
        (Setting::Key(key), _) => ("qmesh-key", key.clone()),
        _ => return Err(Stop::NoMeans),
    }))
}

fn no_options(setting: &Setting) -> Driven {
    if *setting == Setting::None { Ok(()) } else { Err(Stop::NoMeans) }
}

fn success_if(is_success: bool, response: &[u8]) -> Driven {
    if is_success { Ok(()) } else { Err(Stop::Failed(String::from_utf8_lossy(response).into_owned())) }
}

fn http_port(scene: &Scene) -> SocketAddr {
    let PortAddress::Http(socket) = scene.gateway[0] else { unreachable!() };
    socket
}

async fn dial(address: SocketAddr) -> Result<TcpStream, Stop> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Sends a request to the gateway.
async fn exchange(
    scene: &Scene,
    path: &str,
    headers: &[(&str, &str)],
    body: &'static [u8],
    setting: &Setting,
) -> Result<String, Stop> {
    exchange_at(scene, http_port(scene), path, headers, body, setting).await
}

/// Sends a request over HTTP/2: a `GET` if it has no body. Returns the status, headers, body and trailers as text.
async fn exchange_at(
    scene: &Scene,
    port: SocketAddr,
    path: &str,
    headers: &[(&str, &str)],
    body: &'static [u8],
    setting: &Setting,
) -> Result<String, Stop> {
    let option = header(setting)?;
    let request = Request::builder()
        .method(if body.is_empty() { "GET" } else { "POST" })
        .uri(format!("http://{port}{path}"));
    let headers = headers.iter().copied().chain(option.as_ref().map(|(name, value)| (*name, value.as_str())));
    let request = headers.fold(request, |request, (name, value)| request.header(name, value)).body(())?;
    let (mut sender, connection) = h2::client::handshake(dial(port).await?).await?;
    scene.caller().spawn(async { drop(connection.await) });
    let (response, mut upload) = sender.send_request(request, false)?;
    upload.send_data(Bytes::from_static(body), true)?;
    let (head, mut body) = response.await?.into_parts();
    let mut text = format!("{} {:?}", head.status, head.headers);
    while let Some(Ok(chunk)) = body.data().await {
        text += &String::from_utf8_lossy(&chunk);
    }
    Ok(format!("{text} {:?}", body.trailers().await).replace("%20", " ").replace('"', ""))
}

pub(super) async fn http(scene: &Scene, setting: Setting) -> Driven {
    let response =
        exchange(scene, &format!("/{}/{}", setting.service(), scene.way.method), &[JSON], b"{}", &setting)
            .await?;
    success_if(response.starts_with('2'), response.as_bytes())
}

pub(super) async fn forwarded(scene: &Scene, setting: Setting) -> Driven {
    /// Too large to travel with its head.
    static UPLOAD: [u8; 80 << 10] = [0; _];
    let body: &[u8] = if scene.way.method == "post" { &UPLOAD } else { b"" };
    let response = exchange_at(scene, scene.http_proxy, "/", &[], body, &setting).await?;
    success_if(response.starts_with('2'), response.as_bytes())
}

pub(super) async fn published(scene: &Scene, setting: Setting) -> Driven {
    let response = exchange(scene, "/published", &[], b"", &setting).await?;
    success_if(response.starts_with('2'), response.as_bytes())
}

pub(super) async fn connect(scene: &Scene, setting: Setting) -> Driven {
    let headers = [JSON, ("connect-protocol-version", "1")];
    let response = exchange(scene, &format!("/{}/Run", setting.service()), &headers, b"{}", &setting).await?;
    success_if(response.starts_with('2'), response.as_bytes())
}

pub(super) async fn grpc(scene: &Scene, setting: Setting) -> Driven {
    grpc_as("application/grpc", scene, setting).await
}

pub(super) async fn grpc_web(scene: &Scene, setting: Setting) -> Driven {
    grpc_as("application/grpc-web+proto", scene, setting).await
}

async fn grpc_as(media_type: &str, scene: &Scene, setting: Setting) -> Driven {
    let response = exchange(
        scene,
        &format!("/{}/Run", setting.service()),
        &[("content-type", media_type)],
        &[0; 5],
        &setting,
    )
    .await?;
    success_if(response.contains("grpc-status: 0"), response.as_bytes())
}

pub(super) async fn graphql(scene: &Scene, setting: Setting) -> Driven {
    let query = match setting.service() {
        DURABLE => r#"{"query":"mutation { tDurable_run }"}"#,
        _ => r#"{"query":"{ tTarget_run }"}"#,
    };
    let response = exchange(scene, "/graphql", &[JSON], query.as_bytes(), &setting).await?;
    success_if(response.contains("_run:true"), response.as_bytes())
}

pub(super) async fn messages(scene: &Scene, setting: Setting) -> Driven {
    let message = br#"{"mailbox":"ada","payload":{"text":"hello"}}"#;
    let response = exchange(scene, "/mailbox.Messages/send", &[JSON], message, &setting).await?;
    success_if(response.starts_with('2'), response.as_bytes())
}

pub(super) async fn document(scene: &Scene, setting: Setting) -> Driven {
    let response = exchange(scene, "/qmesh/documents/notes", &[], b"", &setting).await?;
    success_if(response.contains("no document"), response.as_bytes())
}

async fn websocket(scene: &Scene, path: &str, protocol: &'static str) -> Result<WebSocket, Stop> {
    let (port, mut headers) = (http_port(scene), HeaderMap::new());
    headers.insert("sec-websocket-protocol", HeaderValue::from_static(protocol));
    Ok(WebSocket::connect(dial(port).await?, &format!("ws://{port}{path}"), headers, 1 << 20).await?)
}

async fn binary(socket: &mut WebSocket) -> Result<Bytes, Stop> {
    let mut messages = socket.filter(|message| ready(!matches!(message, Ok(WebSocketMessage::Ping(_)))));
    match messages.next().await.transpose()? {
        Some(WebSocketMessage::Binary(frame)) => Ok(frame),
        other => Err(Stop::Failed(format!("{other:?}"))),
    }
}

pub(super) async fn yjs(scene: &Scene, _: Setting) -> Driven {
    let mut socket = websocket(scene, "/qmesh/yjs/notes", "yjs").await?;
    // The first step of a sync, with an empty state vector.
    socket.send(WebSocketMessage::Binary(Bytes::from_static(&[0, 0, 1, 0]))).await?;
    let message = binary(&mut socket).await?;
    success_if(message[0] < 2, &message)
}

pub(super) async fn browser(scene: &Scene, setting: Setting) -> Driven {
    let text = |text: &str| [&[0x78, u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
    // In CBOR: the timeout, key, trace and metadata.
    let mut options = [vec![0xf6], vec![0xf6], vec![0xf6], vec![0xa0]];
    match (&setting, setting.entry()) {
        (_, Some((key, value))) => options[3] = [vec![0xa1], text(key), text(value)].concat(),
        (Setting::Timeout(time), _) => {
            options[0] = [&[0x1a][..], &u32::try_from(time.as_millis())?.to_be_bytes()].concat()
        }
        (Setting::Key(key), _) => options[1] = text(key),
        (Setting::Traceparent, _) => options[2] = text(TRACEPARENT),
        (other, _) => no_options(other)?,
    }
    let call =
        [vec![5, 1], text(setting.service()), text("run"), vec![0xf4, 0], options.concat(), vec![0xa0]]
            .concat();
    let mut socket = websocket(scene, "/qmesh/socket", "qmesh.v1").await?;
    socket.send(WebSocketMessage::Binary(Bytes::from_static(b"\0\x01\x01\xf6\xf6\x01\0"))).await?;
    binary(&mut socket).await?;
    socket.send(WebSocketMessage::Binary(call.into())).await?;
    loop {
        let frame = binary(&mut socket).await?;
        // The kinds of an answer and of an error.
        if let kind @ (11 | 12) = frame[0] {
            return success_if(kind == 11, &frame);
        }
    }
}

pub(super) async fn qtalk(scene: &Scene, setting: Setting) -> Driven {
    no_options(&setting)?;
    let PortAddress::Qtalk(listener) = &scene.gateway[1] else { unreachable!() };
    let session = Box::pin(Dialer::new().dial(&listener.address)).await?;
    let peer = Peer::new(session, PeerConfig::new(listener.codec), Handlers::new());
    peer.call_frame("/t.Target/Run", Bytes::from_static(b"[]")).await?;
    Ok(())
}

pub(super) async fn gopherpipe(scene: &Scene, setting: Setting) -> Driven {
    /// In gob: the type of the envelope, and a unary call without a body.
    const CALL: &[u8] = b"\x55\xff\x85\x03\x01\x01\x08Envelope\x01\xff\x86\0\x01\x05\x01\x07RPCType\x01\x06\0\
        \x01\x0bServiceName\x01\x0c\0\x01\x0aMethodName\x01\x0c\0\x01\x06CallID\x01\x06\0\x01\x04Body\x01\x0a\0\0\0\
        \x14\xff\x86\x01\x01\x01\x08t.Target\x01\x03Run\0";
    no_options(&setting)?;
    let PortAddress::GopherPipe { socket, .. } = scene.gateway[2] else { unreachable!() };
    let mut stream = dial(socket).await?;
    stream.write_all(&[&[1][..], &u32::try_from(CALL.len())?.to_be_bytes(), CALL].concat()).await?;
    let (kind, mut payload) = (stream.read_u8().await?, vec![0; stream.read_u32().await? as usize]);
    stream.read_exact(&mut payload).await?;
    success_if(kind == 1, &payload)
}

/// Sends commands, and reads until the line `success` or an error.
async fn nats(scene: &Scene, commands: &str, success: &str) -> Driven {
    let (mut stream, mut lines) = (BufReader::new(dial(scene.nats).await?), String::new());
    stream
        .write_all(format!("CONNECT {{\"verbose\":false,\"headers\":true}}\r\n{commands}\r\n").as_bytes())
        .await?;
    while stream.read_line(&mut lines).await? > 0
        && !lines.contains("-ERR")
        && !lines.contains("Service-Error:")
    {
        if lines.lines().last() == Some(success) {
            return Ok(());
        }
    }
    Err(Stop::Failed(lines))
}

pub(super) async fn nats_request(scene: &Scene, setting: Setting) -> Driven {
    let line = header(&setting)?.map(|(name, value)| format!("{}: {value}\r\n", name.to_uppercase()));
    let headers = format!("NATS/1.0\r\n{}\r\n", line.unwrap_or_default());
    let (service, size) = (setting.service(), headers.len());
    nats(scene, &format!("SUB inbox 1\r\nHPUB {service}.run inbox {size} {size}\r\n{headers}"), "true").await
}

pub(super) async fn nats_publish(scene: &Scene, _: Setting) -> Driven {
    nats(scene, "PUB news 0\r\n\r\nPING", "PONG").await
}

pub(super) async fn nats_subscribe(scene: &Scene, _: Setting) -> Driven {
    nats(scene, "SUB news 1\r\nPING", "PONG").await
}

pub(super) async fn qight(scene: &Scene, _: Setting) -> Driven {
    let text = |text: &str| [&(text.len() as u64).to_le_bytes(), text.as_bytes()].concat();
    let now = std::time::UNIX_EPOCH.elapsed()?.as_secs().to_le_bytes();
    let envelope =
        [text("1"), text("bob"), text("ada"), now.into(), 600_u32.to_le_bytes().into(), text("hello")]
            .concat();
    let command = [&b"SEND"[..], &u32::try_from(envelope.len())?.to_be_bytes(), &envelope].concat();
    let connection = QuicConnection::dial(scene.qight, "localhost", "qight", None, 0).await?;
    let (mut reader, mut writer) = connection.open().await?;
    assert_eq!(poll_fn(|cx| writer.poll_write(cx, &command)).await?, command.len());
    writer.finish();
    let mut bytes = [0; 256];
    let mut reply = ReadBuf::new(&mut bytes);
    poll_fn(|cx| reader.poll_read(cx, &mut reply)).await?;
    success_if(reply.filled() == b"OK\n", reply.filled())
}

pub(super) async fn tunnel(scene: &Scene, setting: Setting) -> Driven {
    no_options(&setting)?;
    let address = scene.tunnel.address().to_string().trim_start_matches("tcp://").parse()?;
    dial(address).await?.read_u8().await?;
    Ok(())
}

pub(super) async fn command(scene: &Scene, setting: Setting) -> Driven {
    let flag = match &setting {
        Setting::None => None,
        Setting::Timeout(time) => Some(format!("--timeout={}ms", time.as_millis())),
        Setting::Idle(time) => Some(format!("--idle={}ms", time.as_millis())),
        Setting::Key(key) => Some(format!("--by-key={key}")),
        Setting::IdempotencyKey(key) => Some(format!("--idempotency-key={key}")),
        Setting::Version(version) => Some(format!("--service-version={version}")),
        _ => return Err(Stop::NoMeans),
    };
    let method = format!("{}/{}", setting.service(), scene.way.method);
    let args: Vec<_> = ["call", &method, "{}"].into_iter().chain(flag.as_deref()).collect();
    scene.command(&args).await.map(drop)
}
