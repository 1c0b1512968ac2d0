"""Wrappers for the Linux features that FLURM uses, with fallbacks for macOS.

    files           durable writes and operations on open directories
    sockets         peer credentials and message-oriented socket pairs
    socket_owners   the user who runs a TCP server on this host
    polling         waiting for many descriptors, a wakeup or a process exit
    alarm           a timer that can be cancelled without waking its thread
    clock_steps     timed waits after the system clock is set back
    machine         CPUs, memory and boot ID
    directory_views whether two machines see the same directory
    kernel          per-process kernel settings
    processes       the process table, from /proc or psutil
    syscalls        Linux calls that some Python builds lack

A Linux-only call belongs here or in a Linux-only module (cgroups, multiple controllers).
tests/integration/install/test_macos.py checks for others and runs jobs with all of them removed. This package imports
only the standard library, `flurm.util`, and psutil on systems without /proc.
"""

import sys

IS_LINUX = sys.platform == "linux"
