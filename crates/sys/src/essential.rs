//! Threads and tasks without which a process cannot work. Rust and tokio let the rest run on after one has panicked.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::OnceLock;

static HANDLER: OnceLock<fn(&str)> = OnceLock::new();

/// Sets the function that gets the name of an essential thread or task that has panicked. Only the first call counts.
pub fn set_panic_handler(handler: fn(&str)) {
    HANDLER.get_or_init(|| handler);
}

/// Runs the work of an essential thread. A panic goes to the handler, and continues if that returns.
pub fn run<T>(name: &str, work: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        if let Some(handler) = HANDLER.get() {
            handler(name);
        }

        resume_unwind(panic)
    })
}

/// Like [`run`], for a task.
pub fn task(
    name: &'static str,
    work: impl Future<Output = ()> + Send + 'static,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    let mut work = Box::pin(work);
    Box::pin(std::future::poll_fn(move |context| run(name, || work.as_mut().poll(context))))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::task::{Context, Waker};

    use super::*;

    thread_local!(static REPORTED: RefCell<Vec<String>> = RefCell::default());

    #[test]
    fn only_a_panic_reaches_the_handler() {
        set_panic_handler(|name| REPORTED.with_borrow_mut(|all| all.push(name.to_owned())));

        assert_eq!(run("finished", || 7), 7);
        drop(task("cancelled", std::future::pending()));

        let mut failing = task("failing", async { panic!("expected") });
        let poll = || failing.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(catch_unwind(AssertUnwindSafe(poll)).is_err());

        assert_eq!(REPORTED.take(), ["failing"]);
    }
}
