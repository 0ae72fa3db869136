//! A stream that a third party can abort.

use std::task::Poll::{Pending, Ready};

use futures_util::{StreamExt, stream};

use super::Receiver;
use crate::call::Failure;

impl<T: Send + 'static> Receiver<T> {
    /// Wraps the stream so that it can be aborted. `is_aborted` is checked before each item. `abort` must
    /// resolve with the failure once `is_aborted` returns `true`. Both ends of the stream get that failure.
    pub(crate) fn abort_when(
        self,
        is_aborted: impl Fn() -> bool + Send + 'static,
        abort: impl Future<Output = Failure> + Send + 'static,
    ) -> Self {
        let (mut items, mut abort) = (Some(self), Box::pin(abort));
        Self::of_source(
            stream::poll_fn(move |cx| {
                let Some(from) = &mut items else { return Ready(None) };
                if !is_aborted()
                    && let Ready(next) = from.poll_next_unpin(cx)
                {
                    return Ready(next);
                }
                // No item is ready, so register for a wake-up in case the stream is aborted.
                let Ready(why) = abort.as_mut().poll(cx) else { return Pending };
                if let Some(from) = items.take() {
                    // Drop the inner receiver, and pass the failure to its senders.
                    from.give_up(why.clone());
                }
                Ready(Some(Err(why)))
            })
            .boxed(),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    };

    use futures_util::FutureExt;

    use super::super::stream;
    use crate::call::{Cancel, Failure, Reason};

    #[tokio::test]
    async fn an_abort_reaches_both_ends_even_while_items_are_ready() {
        let (sender, receiver) = stream(8);
        let (is_aborted, abort) = (Arc::new(AtomicBool::new(false)), Arc::new(Cancel::default()));
        let (abort_flag, abort_signal) = (Arc::clone(&is_aborted), Arc::clone(&abort));
        let mut receiver = receiver.abort_when(move || abort_flag.load(Relaxed), async move {
            abort_signal.cancelled().await;
            Failure::unknown(Reason::Refused, "no longer")
        });
        for item in 0..3 {
            sender.send(item).await.unwrap();
        }
        assert_eq!(receiver.recv().await, Ok(Some(0)));
        is_aborted.store(true, Relaxed);
        abort.cancel();
        for _ in 0..2 {
            assert_eq!(receiver.recv().await.unwrap_err().detail(), "no longer");
        }
        assert_eq!(sender.send(3).now_or_never().unwrap().unwrap_err().detail(), "no longer");
    }

    #[tokio::test]
    async fn a_stream_that_is_not_aborted_ends_normally() {
        let (sender, receiver) = stream(2);
        sender.send(1).await.unwrap();
        sender.finish();
        let receiver = receiver.abort_when(|| false, std::future::pending());
        assert_eq!(receiver.collect().await, Ok(vec![1]));
    }
}
