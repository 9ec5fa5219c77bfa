//! The scheduling priority of a thread.

use std::io;

/// Makes the calling thread's nice value `steps` higher than that of the process's main thread. Threads that it spawns
/// inherit the value. Does nothing outside Linux, where a nice value applies to the whole process.
///
/// # Errors
/// The thread's nice value is higher already, or a security policy denies the call.
pub fn lower_thread_priority(steps: u8) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{getpid, getpriority_process, setpriority_process};
        let nice = getpriority_process(Some(getpid()))? + i32::from(steps);
        setpriority_process(Some(rustix::thread::gettid()), nice)?;
    }
    #[cfg(not(target_os = "linux"))]
    let _ = steps;
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_the_calling_thread_is_lowered_and_only_once() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let before = nice();
        let lowered = std::thread::spawn(move || {
            (0..2).for_each(|_| lower_thread_priority(3).unwrap());
            nice()
        });
        assert_eq!((lowered.join().unwrap(), nice()), ((before + 3).min(19), before));
    }
}
