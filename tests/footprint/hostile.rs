//! The resident memory that hostile peers can make a real node use, over QUIC.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use futures_util::future::join_all;
use qmesh::{Address, Identity};
// A `Stranger` is a test peer that can send any bytes.
use qmesh_tests::{
    Process, millis, secs,
    stranger::{Stranger, frame, header, kind, open, open_request, read_frame},
};
use tokio::{
    net::UdpSocket,
    sync::RwLockReadGuard,
    time::{Instant, sleep, timeout},
};

use crate::MACHINE;

const BINARY: &str = env!("CARGO_BIN_EXE_qmesh-tests-node");
const MIB: u64 = 1 << 20;

/// A node in its own process, and its address.
struct Target {
    process: Process,
    address: Address,
    identity: Identity,
    _data_dir: tempfile::TempDir,
    /// Keeps isolated tests from running at the same time. See `MACHINE`.
    _machine: RwLockReadGuard<'static, ()>,
}

impl Target {
    async fn start() -> Result<Self> {
        let machine = MACHINE.read().await;
        let data_dir = tempfile::tempdir()?;
        let process = Process::start(BINARY, data_dir.path(), "target").await?;
        let identity = Identity::dev(data_dir.path())?;
        let address = address(data_dir.path())?;
        let target = Self { process, address, identity, _data_dir: data_dir, _machine: machine };
        // Warm up, so that one-time allocations are not attributed to a peer.
        let stranger = Stranger::over_quic(&target.identity, target.address.clone())?;
        for _ in 0..20 {
            drop(stranger.introduce("dev").await?);
        }
        Ok(target)
    }

    /// Returns the node's peak memory growth while `attack` runs.
    async fn peak_growth_during(&self, attack: impl Future<Output = Result<()>>) -> Result<u64> {
        let before = self.process.resident_bytes()?;
        let mut peak = before;
        let mut attack = std::pin::pin!(attack);
        loop {
            tokio::select! {
                ended = &mut attack => {
                    ended?;
                    return Ok(peak.max(self.process.resident_bytes()?) - before);
                }
                () = sleep(millis(50)) => peak = peak.max(self.process.resident_bytes()?),
            }
        }
    }
}

fn address(data_dir: &Path) -> Result<Address> {
    let file = data_dir.join("nodes/target/address");
    let text = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    Ok(text.lines().next().context("the address file is empty")?.parse()?)
}

/// Peers without a certificate of the mesh: some never finish the handshake, and some are rejected.
#[tokio::test]
async fn a_peer_without_a_certificate_uses_less_than_a_megabyte() -> Result<()> {
    const PEERS: u64 = 48;
    let target = Target::start().await?;
    let socket = target.address.socket().context("a socket address")?;
    let elsewhere = tempfile::tempdir()?;
    let foreign = Identity::dev(elsewhere.path())?;
    let attack = async {
        let dials = (0..PEERS).map(async |number| {
            if number % 2 == 0 {
                let stranger = Stranger::over_quic(&foreign, target.address.clone())?;
                ensure!(stranger.dial().await.is_err(), "a certificate of another CA was accepted");
                return Ok(());
            }
            // The relay drops the node's responses.
            let relay = UdpSocket::bind("127.0.0.1:0").await?;
            let stranger = Stranger::over_quic(&foreign, Address::quic(relay.local_addr()?))?;
            let forward = async {
                let mut buffer = vec![0; 65_536];
                for _ in 0..100 {
                    let (length, _) = relay.recv_from(&mut buffer).await?;
                    relay.send_to(&buffer[..length], socket).await?;
                }
                Ok::<_, anyhow::Error>(())
            };
            let dialled = timeout(secs(4), async { tokio::join!(forward, stranger.dial()).1.is_ok() }).await;
            ensure!(!dialled.unwrap_or(false), "a handshake completed without the node's responses");
            Ok(())
        });
        join_all(dials).await.into_iter().collect()
    };
    let growth = target.peak_growth_during(attack).await?;
    let each = growth / PEERS;
    println!("{PEERS} peers without a certificate: {} KiB, {} KiB each", growth >> 10, each >> 10);
    assert!(each < MIB / 2, "{each} bytes for each peer");
    target.process.shut_down().await
}

/// A member of the mesh (a peer with a valid certificate) opens as many channels as allowed, starts a
/// maximum-size call on each, finishes none, and reads nothing.
#[tokio::test]
#[ignore = "slow"]
async fn slow_a_member_uses_no_more_memory_than_its_limit() -> Result<()> {
    // The limits of `QuicConfig::lan`, and the allowance per channel from docs/reference/limits.md.
    const CHANNELS: u64 = 4096;
    const SESSION_WINDOW: u64 = 16 * MIB;
    const SEND_WINDOW: u64 = 8 * MIB;
    const LARGE_FRAMES: u64 = 64 * MIB;
    const CHANNEL_BYTES: u64 = 32 << 10;
    let target = Target::start().await?;
    let stranger = Stranger::over_quic(&target.identity, target.address.clone())?;
    let (session, _control) = stranger.introduce("dev").await?;
    let (mut opened, mut sent) = (0_u64, 0_u64);
    let attack = async {
        let request =
            frame(kind::OPEN, &open_request("tests.Work", "msgpack", &[("whoami", "whoami() -> String")]));
        let floods = [4 << 20, 60 << 10].map(|length| header(kind::CALL, length, &vec![0; 59 << 10]));
        let mut held = Vec::new();
        let end = Instant::now() + secs(40);
        while opened < CHANNELS - 1 && Instant::now() < end {
            let mut channel = open(&*session, request.clone()).await?;
            let (kind, _) = read_frame(&mut channel).await?.context("no response")?;
            ensure!(kind == kind::OPENED, "the channel was refused");
            opened += 1;
            held.push(channel);
        }
        // Write until the flow-control windows are full.
        for (channel, flood) in held.iter_mut().zip(floods.iter().cycle()) {
            if timeout(millis(2), channel.writer.write_all(flood.clone())).await.is_ok() {
                sent += flood.len() as u64;
            }
        }
        sleep(secs(1)).await;
        Ok(())
    };
    let growth = target.peak_growth_during(attack).await?;
    let limit = SESSION_WINDOW + SEND_WINDOW + LARGE_FRAMES + opened * CHANNEL_BYTES;
    println!(
        "a hostile member: {opened} channels, {} KiB sent whole: {} KiB of its {} KiB",
        sent >> 10,
        growth >> 10,
        limit >> 10
    );
    ensure!(opened > 500, "only {opened} channels in time");
    assert!(growth < limit, "{growth} bytes; the limit is {limit}");
    target.process.shut_down().await
}

/// A member requests a gigabyte over several channels, and reads none of it.
#[tokio::test]
async fn unread_responses_stay_within_their_memory_limit() -> Result<()> {
    const CHANNELS: usize = 4;
    const CALLS: u8 = 64;
    // `Limits::unread_answers_bytes_max`, plus the data in flight: the send window of `QuicConfig::lan`.
    const LIMIT: u64 = (64 + 8) * MIB;
    // One response under construction, as a value and encoded, plus memory that the allocator retains.
    const SLACK: u64 = 32 * MIB;
    let target = Target::start().await?;
    let stranger = Stranger::over_quic(&target.identity, target.address.clone())?;
    let (session, _control) = stranger.introduce("dev").await?;
    let attack = async {
        let method = ("text", "text(bytes: usize, millis: u64) -> String");
        let request = frame(kind::OPEN, &open_request("tests.Work", "msgpack", &[method]));
        // Each call returns 4,000,000 bytes after 100 ms, so all start before any responds. The timeout is
        // ten seconds.
        let call =
            |number| frame(kind::CALL, &[number, 0, 0x90, 0x4e, 0x92, 0xce, 0x00, 0x3d, 0x09, 0x00, 100]);
        let calls: Vec<u8> = (0..CALLS).flat_map(call).collect();
        let mut held = Vec::new();
        for _ in 0..CHANNELS {
            let mut channel = open(&*session, request.clone()).await?;
            let (kind, _) = read_frame(&mut channel).await?.context("no response")?;
            ensure!(kind == kind::OPENED, "the channel was refused");
            channel.writer.write_all(calls.clone().into()).await?;
            held.push(channel);
        }
        sleep(secs(3)).await;
        // Other peers are still served.
        let bystander = Stranger::over_quic(&target.identity, target.address.clone())?;
        let (session, _control) = bystander.introduce("dev").await?;
        let whoami = open_request("tests.Work", "msgpack", &[("whoami", "whoami() -> String")]);
        let mut channel = open(&*session, frame(kind::OPEN, &whoami)).await?;
        read_frame(&mut channel).await?.context("no response")?;
        channel.writer.write_all(frame(kind::CALL, &[0, 0, 0x90, 0x4e, 0x90])).await?;
        let (_, response) = timeout(secs(5), read_frame(&mut channel)).await??.context("no response")?;
        ensure!(response[..2] == [0, 0], "the bystander's call failed: {response:?}");
        Ok(())
    };
    let growth = target.peak_growth_during(attack).await?;
    let wanted = u64::from(CALLS) * CHANNELS as u64 * 4;
    println!("{wanted} MB of answers that nobody reads: {} KiB of {} KiB", growth >> 10, LIMIT >> 10);
    assert!(growth > 32 * MIB, "only {growth} bytes: no responses were generated");
    assert!(growth < LIMIT + SLACK, "{growth} bytes; the limit is {LIMIT}");
    target.process.shut_down().await
}

/// A member makes one large call on each of many channels in turn, and keeps the channels open.
#[tokio::test]
async fn finished_large_calls_release_their_memory() -> Result<()> {
    const CHANNELS: u64 = 40;
    const CALL: usize = 4_000_000;
    // One call, as received and as decoded, plus memory that the allocator retains.
    const GROWTH_MAX: u64 = 32 * MIB;
    let target = Target::start().await?;
    let stranger = Stranger::over_quic(&target.identity, target.address.clone())?;
    let (session, _control) = stranger.introduce("dev").await?;
    let attack = async {
        let whoami = open_request("tests.Work", "msgpack", &[("whoami", "whoami() -> String")]);
        // Arguments that the service cannot decode.
        let large = frame(kind::CALL, &[&[0, 0, 0x90, 0x4e][..], &vec![0xc1; CALL]].concat());
        let mut held = Vec::new();
        for _ in 0..CHANNELS {
            let mut channel = open(&*session, frame(kind::OPEN, &whoami)).await?;
            let (kind, _) = read_frame(&mut channel).await?.context("no response")?;
            ensure!(kind == kind::OPENED, "the channel was refused");
            channel.writer.write_all(large.clone()).await?;
            let (_, refused) = read_frame(&mut channel).await?.context("no response")?;
            ensure!(refused[..2] == [0, 2], "expected an error for undecodable arguments: {refused:?}");
            held.push(channel);
        }
        Ok(())
    };
    let growth = target.peak_growth_during(attack).await?;
    println!("{CHANNELS} channels, a call of {CALL} bytes on each: {} KiB", growth >> 10);
    assert!(growth < GROWTH_MAX, "{growth} bytes are held");
    target.process.shut_down().await
}
