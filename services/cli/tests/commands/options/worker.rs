//! The driver that calls as the packages for Python and Node.js do.

use qmesh::Codec;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::scene::{Scene, Setting, Stop, TRACEPARENT};

pub(super) async fn call(scene: &Scene, setting: Setting) -> Result<(), Stop> {
    let options = match (&setting, setting.entry()) {
        (Setting::IdempotencyKey(key), _) => json!({ "idempotency_key": key }),
        (_, Some((key, value))) => json!({ "metadata": { key: value } }),
        (Setting::None, _) => json!(null),
        (Setting::Timeout(time), _) => json!({ "timeout_ms": time.as_secs_f64() * 1000.0 }),
        (Setting::Retries(count), _) => json!({ "retries": count }),
        (Setting::FailFast, _) => json!({ "fail_fast": true }),
        (Setting::Traceparent, _) => json!({ "traceparent": TRACEPARENT }),
        (Setting::Key(key), _) => json!({ "key": key }),
        (Setting::At(node), _) => json!({ "at": node }),
        _ => return Err(Stop::NoMeans),
    };
    let mut host = TcpStream::connect(scene.workers["tcp"].as_str().unwrap()).await?;
    host.set_nodelay(true)?;
    let token = &scene.workers["token"];
    let hello =
        json!([1, { "version": 1, "token": token, "language": "python", "pid": 1, "linger_ms": 3_600_000 }]);
    for frame in [hello, json!([3, 1, setting.service(), "run", null, options, {}])] {
        let frame = Codec::MessagePack.encode(&frame)?;
        host.write_all(&[&u32::try_from(frame.len())?.to_be_bytes()[..], &frame].concat()).await?;
    }
    loop {
        let mut frame = vec![0; host.read_u32().await? as usize];
        host.read_exact(&mut frame).await?;
        let frame: Value = Codec::MessagePack.decode(&frame)?;
        match frame[0].as_u64() {
            // WELCOME and PING.
            Some(2 | 12) => {}
            Some(5) => return Ok(()),
            _ => return Err(Stop::Failed(frame.to_string())),
        }
    }
}
