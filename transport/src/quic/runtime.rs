//! The runtime that quinn uses: tokio, with quinn's drivers as [I/O tasks](crate::scheduler).

use std::{io, net::UdpSocket, pin::Pin, sync::Arc};

use futures_util::future::BoxFuture;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};

use crate::scheduler::schedule;

#[derive(Debug)]
pub(super) struct ScheduledRuntime;

#[expect(clippy::disallowed_types, reason = "quinn's interface has the standard library's `Instant`")]
impl Runtime for ScheduledRuntime {
    fn new_timer(&self, at: std::time::Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, driver: BoxFuture<'static, ()>) {
        TokioRuntime.spawn(Box::pin(schedule(driver)));
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> std::time::Instant {
        TokioRuntime.now()
    }
}
