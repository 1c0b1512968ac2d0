"""Resetting of inherited signal settings that would break FLURM's programs."""

import signal


def reset_inherited_signals() -> None:
    """Unblock all signals and restore the default SIGCHLD handling.

    If SIGCHLD is ignored, every child process appears to have exited successfully.
    """
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
