//! The runtime that quinn uses: tokio, with quinn's drivers as [I/O tasks](crate::scheduler).

use std::{
    io,
    net::UdpSocket,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};

use crate::scheduler::{Timer, schedule_session};

#[derive(Debug)]
pub(super) struct ScheduledRuntime;

#[expect(clippy::disallowed_types, reason = "quinn's interface has the standard library's `Instant`")]
impl Runtime for ScheduledRuntime {
    fn new_timer(&self, at: std::time::Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer::at(at.into()))
    }

    fn spawn(&self, driver: BoxFuture<'static, ()>) {
        TokioRuntime.spawn(Box::pin(schedule_session(driver)));
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        #[cfg(target_os = "linux")]
        let socket = super::packets::PacketSocket::new(socket)?;
        #[cfg(not(target_os = "linux"))]
        let socket = super::portable::PortableSocket::new(socket)?;
        Ok(Arc::new(socket))
    }

    fn now(&self) -> std::time::Instant {
        TokioRuntime.now()
    }
}

#[expect(clippy::disallowed_types, reason = "quinn's interface has the standard library's `Instant`")]
impl AsyncTimer for Timer {
    fn reset(self: Pin<&mut Self>, at: std::time::Instant) {
        self.get_mut().reset(at.into());
    }

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.get_mut().poll(cx)
    }
}
