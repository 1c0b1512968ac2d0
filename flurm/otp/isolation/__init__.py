"""Actors whose callbacks run in a child OS process, so that they do not compete for the daemon's GIL.

A GenServer that sets `isolated` is still an ordinary process of its actor system. Its mailbox, name, links, monitors
and timers stay in the parent, so supervisors, the watchdog and callers need not know the difference. Only its state and
its callbacks move. For each message, the process's thread asks the child to run the callback, and meanwhile performs
the runtime operations that the callback requests.

    parent                                  child
    the process's thread  <- callbacks ->   the main thread
    a reader thread       <- background ->  threads started with `beside`; a tick twice a second

The exit of the child crashes the process, and the exit of the process kills the child. A child that stops ticking is
killed, like an Erlang node that misses its `net_ticktime`. The simulator ignores `isolated`.

Start with `proxy`, the parent's side. `os_process` manages one child, `child` runs in it, and `channel` carries the
messages.
"""
