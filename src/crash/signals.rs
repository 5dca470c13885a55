//! The panic hook and the handler of fatal signals. Both report the entry, and then let the process
//! end as it would have without them, with the same signal and core dump.

use std::ffi::{c_int, c_long, c_void};
use std::sync::OnceLock;
use std::{mem, panic, ptr};

use libc::{SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGSEGV, SIGTRAP, sigaction, siginfo_t};
use rustix::process::getpid;
use rustix::thread::gettid;

use super::{report, take_suspect};

const FATAL: [(c_int, &str); 6] = [
    (SIGSEGV, "SIGSEGV"),
    (SIGBUS, "SIGBUS"),
    (SIGILL, "SIGILL"),
    (SIGFPE, "SIGFPE"),
    (SIGTRAP, "SIGTRAP"),
    (SIGABRT, "SIGABRT"),
];

/// The handler needs a stack of its own to report a stack overflow. The one that the standard
/// library sets up has too little space for formatting.
const HANDLER_STACK_BYTES: usize = 128 << 10;

struct Installed {
    /// The thread that applies entries.
    thread: c_int,
    is_json: bool,
    /// The earlier actions, in the order of [`FATAL`].
    previous: [sigaction; FATAL.len()],
}

static INSTALLED: OnceLock<Installed> = OnceLock::new();

/// Enables crash reports, as JSON or as text. Must be called on the thread that applies entries,
/// after the log has started. Only the first call of a process has an effect.
pub fn install(is_json: bool) {
    let previous = FATAL.map(|(signal, _)| swap_action(signal, None));
    let thread = gettid().as_raw_pid();
    if INSTALLED.set(Installed { thread, is_json, previous }).is_err() {
        return;
    }
    let log_panic = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        log_panic(info);
        take_suspect(|suspect| report::write(suspect, "panic", is_json));
    }));
    let stack = Vec::<u8>::with_capacity(HANDLER_STACK_BYTES);
    let ss_sp = mem::ManuallyDrop::new(stack).as_mut_ptr().cast();
    let stack = libc::stack_t { ss_sp, ss_flags: 0, ss_size: HANDLER_STACK_BYTES };
    // SAFETY: the memory is never freed, and nothing else uses it.
    unsafe { libc::sigaltstack(&stack, ptr::null_mut()) };
    let mut action = default_action();
    action.sa_sigaction = handle as *const () as usize;
    action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK | libc::SA_RESTART;
    for (signal, _) in FATAL {
        swap_action(signal, Some(&action));
    }
}

extern "C" fn handle(signal: c_int, info: &siginfo_t, _context: *mut c_void) {
    let Some(installed) = INSTALLED.get() else { return };
    let Some(at) = FATAL.iter().position(|(fatal, _)| *fatal == signal) else { return };
    // kill(2) picks any thread. The report has to come from the one that applies entries, so that
    // `kill -ABRT` names an entry that hangs.
    let is_elsewhere = gettid().as_raw_pid() != installed.thread;
    if info.si_code == libc::SI_USER && is_elsewhere && send(installed.thread, signal) {
        return;
    }
    take_suspect(|suspect| report::write(suspect, FATAL[at].1, installed.is_json));
    if info.si_code > 0 && [SIGSEGV, SIGBUS].contains(&signal) {
        // The instruction faults again, and the standard library's handler then reports a stack
        // overflow as such.
        swap_action(signal, Some(&installed.previous[at]));
    } else {
        swap_action(signal, Some(&default_action()));
        send(gettid().as_raw_pid(), signal);
    }
}

/// Sends a signal to a thread of this process. Returns false if the thread has exited.
fn send(thread: c_int, signal: c_int) -> bool {
    let [process, thread, signal] = [getpid().as_raw_pid(), thread, signal].map(c_long::from);
    // SAFETY: tgkill(2) takes three numbers and touches no memory.
    unsafe { libc::syscall(libc::SYS_tgkill, process, thread, signal) == 0 }
}

fn default_action() -> sigaction {
    // SAFETY: all zeros mean SIG_DFL, without flags and with an empty mask.
    unsafe { mem::zeroed() }
}

/// Returns the action of a signal, and replaces it if there is a new one.
fn swap_action(signal: c_int, new: Option<&sigaction>) -> sigaction {
    let mut old = default_action();
    // SAFETY: both pointers are valid. A new action is the default, one that was installed before,
    // or `handle`, which is async-signal-safe.
    unsafe { sigaction(signal, new.map_or(ptr::null(), ptr::from_ref), &mut old) };
    old
}
