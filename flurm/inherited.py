"""What a program inherits of its caller's signals, and FLURM's cannot live with."""

import signal


def hear_signals() -> None:
    """Block none, and learn how children end: where SIGCHLD is ignored, each seems to have ended well."""
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
