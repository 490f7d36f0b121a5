//! The system calls of `semel run` that go through libc.

#![allow(unsafe_code, reason = "inherited descriptors, signal dispositions and pre-exec hooks have no safe API")]

use std::{
    fs::File,
    io,
    os::{
        fd::{AsRawFd, FromRawFd, RawFd},
        unix::{net::UnixStream, process::CommandExt},
    },
    process::Command,
};

/// Takes ownership of an inherited socket, which children then don't inherit. Call it before opening any file.
pub(super) fn inherited_socket(fd: RawFd) -> io::Result<UnixStream> {
    // SAFETY: `fcntl` proves that the descriptor is open, and nothing but the standard streams has an owner yet.
    unsafe {
        if fd <= libc::STDERR_FILENO || libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) == -1 {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        Ok(UnixStream::from_raw_fd(fd))
    }
}

/// Points the standard streams at `file`.
pub(super) fn redirect_stdio(file: &File) {
    for fd in libc::STDIN_FILENO..=libc::STDERR_FILENO {
        // SAFETY: both descriptors are open, and stay so.
        unsafe { libc::dup2(file.as_raw_fd(), fd) };
    }
}

/// Whether the other end of a pipe or socket is closed.
pub(super) fn has_hung_up(file: &File) -> bool {
    let mut entry = libc::pollfd { fd: file.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: the pointer leads to one valid entry.
    unsafe { libc::poll(&raw mut entry, 1, 0) };
    entry.revents & libc::POLLHUP != 0
}

/// Copies the `bytes` that a pipe holds, and leaves them in it.
#[cfg(target_os = "linux")]
pub(super) fn peek_pipe(pipe: &File, bytes: u64) -> io::Result<Vec<u8>> {
    let ((mut reader, writer), mut copy) = (io::pipe()?, Vec::new());
    let wanted = usize::try_from(bytes).map_err(io::Error::other)?;
    // SAFETY: both descriptors are open, and the call takes no pointer.
    unsafe { libc::tee(pipe.as_raw_fd(), writer.as_raw_fd(), wanted, libc::SPLICE_F_NONBLOCK) };
    drop(writer);
    io::Read::read_to_end(&mut reader, &mut copy)?;
    if copy.len() == wanted { Ok(copy) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn peek_pipe(_: &File, _: u64) -> io::Result<Vec<u8>> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn is_ignored(signal: i32) -> bool {
    // SAFETY: all zeros is a valid `sigaction`, and without a new action the call only fills it in.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut action) == 0 && action.sa_sigaction == libc::SIG_IGN
    }
}

/// 0 if the group's leader is outside this PID namespace, which rustix can't represent.
pub(super) fn process_group() -> i32 {
    // SAFETY: the call has no preconditions.
    unsafe { libc::getpgrp() }
}

/// On Linux, has the kernel kill the command if this process dies. The hook also makes the standard library use
/// `execvp`, which runs a script without a `#!` line as a shell does.
pub(super) fn kill_with_parent(command: &mut Command) {
    let hook = || {
        #[cfg(target_os = "linux")]
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
        Ok(())
    };
    // SAFETY: the hook makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(hook) };
}
