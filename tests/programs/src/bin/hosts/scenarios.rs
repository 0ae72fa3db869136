//! The faults injected into the hosts, and the checks for each. Prints how long the hosts took to react.

use std::{io::Write as _, net::Ipv4Addr, time::Duration};

use anyhow::{Context as _, Result, ensure};
use qmesh_tests::{millis, secs};
use tokio::time::{Instant, sleep};

use super::{
    callers::CALL_TIMEOUT,
    world::{A, B, C, World},
};

/// How long a killed node may stay in the directories.
const KILL_DETECTION_MAX: Duration = secs(6);
/// How long a partitioned host may stay in the directories. Detection is slower than for a kill: no session
/// closes, so the failure detector has to time out.
const PARTITION_DETECTION_MAX: Duration = secs(8);
/// How long a revoked host, and its streams, may stay in the mesh.
const REVOCATION_DELAY_MAX: Duration = secs(5);
/// Maximum time to fall back to TCP after UDP is blocked: up to 6.5 s to time out, 3 s until an idle
/// peer is dialled again, and a second to try the next path.
const TCP_FALLBACK_MAX: Duration = secs(12);
/// How long a fault lasts after the hosts noticed it.
const FAULT_DURATION: Duration = secs(3);
/// How long the mesh is watched after a repair.
const OBSERVATION_PERIOD: Duration = secs(2);
/// The time that the failure detector needs to learn its peers' heartbeat intervals. Until then it is slow to
/// detect failures.
const DETECTOR_WARM_UP: Duration = secs(10);
/// The second address of `c`.
const NEW_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 33);

/// Runs all scenarios one after the other.
pub(super) async fn run() -> Result<()> {
    let started_at = Instant::now();
    let mut world = World::start().await.context("the hosts cannot be set up")?;
    let result = all(&mut world, started_at).await;
    if result.is_err() {
        for host in &world.hosts {
            eprintln!("--- {}:\n{}", host.name(), host.log());
        }
    }
    result
}

async fn all(world: &mut World, started_at: Instant) -> Result<()> {
    let starts = async {
        print("three hosts start", &[("all know each other", world.until_converged(started_at).await?)])
    };
    starts.await.context("the hosts discover each other")?;
    sleep(OBSERVATION_PERIOD).await;
    isolate_a(world).await.context("a host is cut off")?;
    let one_way = cut_link_between_a_and_b(world, "what b sends to a is lost", &[(B, A)]);
    one_way.await.context("a path is cut one way")?;
    let both_ways = cut_link_between_a_and_b(world, "a and b reach only c", &[(A, B), (B, A)]);
    both_ways.await.context("a path is cut both ways")?;
    block_udp(world).await.context("UDP is blocked")?;
    change_address(world).await.context("an address changes")?;
    revoke(world).await.context("a certificate is revoked")?;
    kill(world).await.context("a process is killed")?;
    print("done", &[("all scenarios", started_at.elapsed())])
}

/// Partitions `a` from both serving hosts. Calls must fail within their timeout, and succeed again after the
/// partition heals.
async fn isolate_a(world: &World) -> Result<()> {
    let cut = world.cut(&[(A, B), (B, A), (A, C), (C, A)])?;
    // `until` waits for the condition, and returns the time that has elapsed since its first argument.
    let a_detected = world.until(cut, "a sees itself alone", |world| world.sees_exactly(A, &[A])).await?;
    let is_partitioned = |world: &World| {
        world.sees_exactly(A, &[A]) && [B, C].iter().all(|observer| world.sees_exactly(*observer, &[B, C]))
    };
    let all_detected = world.until(cut, "each side sees itself alone", is_partitioned).await?;
    sleep(CALL_TIMEOUT).await;
    ensure!(is_partitioned(world), "a host reappeared during the partition");
    let calls = world.callers.since(cut)?;
    calls.check_deadlines()?;
    ensure!(calls.served_after(all_detected).is_empty(), "calls succeeded during the partition: {calls}");
    print("a is cut off from b and c", &[("a knows", a_detected), ("all know", all_detected)])?;
    print_calls(&calls)?;
    ensure!(all_detected <= PARTITION_DETECTION_MAX, "detecting the partition took {all_detected:?}");
    heal(world, "a is back").await
}

/// Blocks only the path between `a` and `b`. They lose their session, but no host may be declared dead and no
/// call may fail.
async fn cut_link_between_a_and_b(world: &World, what: &str, links: &[(usize, usize)]) -> Result<()> {
    let cut = world.cut(links)?;
    let a_detected = world.until(cut, "a has no session with b", |world| !world.has_session(A, B)).await?;
    let disconnected = |world: &World| !world.has_session(A, B) && !world.has_session(B, A);
    let both_detected = world.until(cut, "a and b have no session", disconnected).await?;
    sleep(FAULT_DURATION).await;
    world.check_no_host_missing(cut)?;
    ensure!(disconnected(world), "a and b have a session despite the partition");
    let calls = world.callers.since(cut)?;
    let disturbed = calls.disturbed_for();
    print(what, &[("a knows", a_detected), ("both know", both_detected), ("all calls go to c", disturbed)])?;
    print_calls(&calls)?;
    calls.check_all_succeeded()?;
    let served: Vec<_> = calls.served_after(both_detected).into_keys().collect();
    ensure!(served == ["c"], "calls were served by {served:?}");
    heal(world, "the path is back").await?;
    world.check_no_host_missing(cut)
}

/// Heals all links. Once the hosts converge, calls must be as fast as before the fault.
async fn heal(world: &World, what: &str) -> Result<()> {
    let healed = world.heal()?;
    let converged_after = world.until_converged(healed).await?;
    sleep(millis(100)).await;
    let settled = Instant::now();
    // A host that was ejected before its session timed out gets calls again after the backoff of its probes.
    let both_serve = |world: &World| {
        world
            .callers
            .since(settled)
            .is_ok_and(|calls| calls.served_after(Duration::ZERO).into_keys().eq(["b", "c"]))
    };
    let served_after = world.until(healed, "b and c serve calls", both_serve).await?;
    sleep(OBSERVATION_PERIOD).await;
    let disturbed = world.callers.since(healed)?.disturbed_for();
    print(
        what,
        &[("all agree", converged_after), ("both serve", served_after), ("calls are as before", disturbed)],
    )?;
    world.callers.since(settled)?.check_all_succeeded()?;
    world.check_no_host_missing(settled)
}

/// Drops UDP between all hosts. Sessions fall back to TCP, including those of a host that starts during the
/// fault, and return to QUIC when UDP works again. No call may fail once the original sessions have timed
/// out.
async fn block_udp(world: &mut World) -> Result<()> {
    let blocked = world.block_udp()?;
    let moved = world.until(blocked, "all sessions use TCP", |world| world.all_sessions_use("tcp")).await?;
    let on_tcp_since = Instant::now();
    world.hosts[C].restart().await?;
    let joined =
        world.until(on_tcp_since, "c is back over TCP", |world| world.all_sessions_use("tcp")).await?;
    sleep(OBSERVATION_PERIOD).await;
    let unblocked_at = world.heal()?;
    let quic_restored_after =
        world.until(unblocked_at, "all sessions use QUIC", |world| world.all_sessions_use("quic")).await?;
    sleep(OBSERVATION_PERIOD).await;
    // A call on a blocked session may time out after its successor is in use.
    let calls = world.callers.since(on_tcp_since)?.without_earlier();
    print(
        "UDP is blocked",
        &[("TCP is in use", moved), ("c restarts by TCP", joined), ("QUIC is back", quic_restored_after)],
    )?;
    print_calls(&calls)?;
    calls.check_all_succeeded()?;
    ensure!(calls.served_after(joined).contains_key("c"), "c served no call: {calls}");
    ensure!(moved <= TCP_FALLBACK_MAX, "it took {moved:?} until TCP was in use");
    Ok(())
}

/// Gives `c` another address. A node announces the address that it was started with, so `c` is
/// restarted.
async fn change_address(world: &mut World) -> Result<()> {
    let old = world.hosts[C].network.address;
    for observer in [A, B] {
        world.hosts[observer].network.count_packets_to(old)?;
    }
    let started_at = Instant::now();
    // Long enough for a keep-alive of an idle session.
    sleep(secs(3)).await;
    let packets_before = packets_to_old_address(world)?;
    ensure!(packets_before.iter().all(|packets| *packets > 0), "no packets to {old} were counted");
    let moved = Instant::now();
    world.move_to(C, NEW_ADDRESS)?;
    world.hosts[C].restart().await?;
    let restarted = moved.elapsed();
    let converged_after = world.until_converged(moved).await?;
    // Wait for dials that are already in progress, which may last until the handshake timeout.
    sleep(secs(5)).await;
    let packets_after_move = packets_to_old_address(world)?;
    sleep(FAULT_DURATION).await;
    let calls = world.callers.since(started_at)?;
    print("c moves, and is restarted", &[("it runs again", restarted), ("all agree", converged_after)])?;
    print_calls(&calls)?;
    ensure!(packets_to_old_address(world)? == packets_after_move, "{old} is still dialled");
    calls.check_all_succeeded()?;
    ensure!(calls.served_after(converged_after + secs(1)).contains_key("c"), "c served no call: {calls}");
    Ok(())
}

/// Returns the number of packets that `a` and `b` have sent to the original address of `c`.
fn packets_to_old_address(world: &World) -> Result<[u64; 2]> {
    Ok([world.hosts[A].network.packet_count()?, world.hosts[B].network.packet_count()?])
}

/// Revokes the certificate of `c`. It must soon be removed from the mesh, along with the streams that it
/// serves. No call may fail. A new certificate lets `c` rejoin.
async fn revoke(world: &mut World) -> Result<()> {
    let stream = world.stream(A, C).await?;
    let revoked = world.revoke(C, B)?;
    let is_c_removed = |world: &World| [A, B].iter().all(|observer| world.sees_exactly(*observer, &[A, B]));
    let all_detected = world.until(revoked, "a and b see c gone", is_c_removed).await?;
    let cut = stream.await?.duration_since(revoked);
    sleep(FAULT_DURATION).await;
    let calls = world.callers.since(revoked)?;
    print("c is revoked", &[("all know", all_detected), ("its stream ends", cut)])?;
    print_calls(&calls)?;
    calls.check_all_succeeded()?;
    ensure!(
        all_detected.max(cut) <= REVOCATION_DELAY_MAX,
        "removing c took {all_detected:?}, and ending its stream took {cut:?}"
    );
    ensure!(is_c_removed(world), "c came back");
    let reissued_at = Instant::now();
    world.reissue_certificate(C).await?;
    print("c has a new certificate", &[("all agree", world.until_converged(reissued_at).await?)])?;
    sleep(DETECTOR_WARM_UP).await;
    Ok(())
}

/// Kills `b`, so that it cannot notify its peers. No call may fail.
async fn kill(world: &mut World) -> Result<()> {
    let killed = Instant::now();
    world.hosts[B].kill().await?;
    let a_detected = world.until(killed, "a sees b gone", |world| world.sees_exactly(A, &[A, C])).await?;
    let is_b_removed = |world: &World| [A, C].iter().all(|observer| world.sees_exactly(*observer, &[A, C]));
    let all_detected = world.until(killed, "all see b gone", is_b_removed).await?;
    sleep(OBSERVATION_PERIOD).await;
    let calls = world.callers.since(killed)?;
    let disturbed = calls.disturbed_for();
    print(
        "b is killed",
        &[("a knows", a_detected), ("all know", all_detected), ("all calls go to c", disturbed)],
    )?;
    print_calls(&calls)?;
    calls.check_all_succeeded()?;
    ensure!(all_detected <= KILL_DETECTION_MAX, "detecting the kill took {all_detected:?}");
    ensure!(is_b_removed(world), "b came back");
    Ok(())
}

fn print(what: &str, times: &[(&str, Duration)]) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{what}")?;
    for (what, time) in times {
        writeln!(out, "  {what:20} after {:5.2} s", time.as_secs_f64())?;
    }
    Ok(())
}

fn print_calls(calls: &super::callers::Calls) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "  {calls}")?)
}
