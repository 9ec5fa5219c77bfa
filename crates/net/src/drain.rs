//! The signal that tells a connection that its server is shutting down.

use std::pin::{Pin, pin};
use std::task::{Poll, Waker};

use tokio::sync::watch;

/// Resolves when the server starts to shut down.
pub(crate) type DrainSignal = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Resolves once `draining` is true or its sender is dropped.
///
/// A connection polls its signal several times per request, and polling a `watch` receiver takes a lock that it shares
/// with the other receivers. So the receiver is polled only to register a waker, and after the value has changed.
pub(crate) fn drain_signal(mut draining: watch::Receiver<bool>) -> DrainSignal {
    Box::pin(async move {
        let probe = draining.clone();
        // A task that has used up its cooperative budget would otherwise get `Pending` without being registered.
        let mut wait = pin!(tokio::task::unconstrained(draining.wait_for(|draining| *draining)));
        let mut registered: Option<Waker> = None;
        std::future::poll_fn(|cx| {
            let is_registered = registered.as_ref().is_some_and(|it| it.will_wake(cx.waker()));
            if is_registered && matches!(probe.has_changed(), Ok(false)) {
                return Poll::Pending;
            }
            registered = Some(cx.waker().clone());
            wait.as_mut().poll(cx).map(drop)
        })
        .await;
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    use std::task::{Context, Wake};

    use super::*;

    #[derive(Default)]
    struct WokenFlag(AtomicBool);

    impl Wake for WokenFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }

    #[test]
    fn latest_waker_is_woken_by_a_shutdown_or_a_dropped_server() {
        for is_dropped in [false, true] {
            let (sender, receiver) = watch::channel(false);
            let mut signal = drain_signal(receiver);
            let flag = Arc::new(WokenFlag::default());
            let waker = Waker::from(flag.clone());
            let mut poll = |waker: &Waker| signal.as_mut().poll(&mut Context::from_waker(waker));
            for waker in [Waker::noop(), &waker, &waker] {
                assert!(poll(waker).is_pending());
            }
            let _sender = (!is_dropped).then_some(sender).inspect(|it| it.send(true).unwrap());
            assert!(flag.0.load(Relaxed));
            assert!(poll(&waker).is_ready());
        }
    }
}
