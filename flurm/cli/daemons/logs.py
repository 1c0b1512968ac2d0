"""How the daemons log: one line per event, for people on a terminal, as JSON in a file."""

from __future__ import annotations

import atexit
import contextlib
import os
import stat
import sys
import syslog
from collections.abc import MutableMapping
from pathlib import Path
from typing import Any, Protocol

import structlog

from flurm.cli.daemons.log_limit import Repetitions
from flurm.cli.daemons.log_relay import Relay
from flurm.cli.daemons.log_rotation import rotate
from flurm.config import Config
from flurm.console.visible import visible
from flurm.log_levels import LEVELS, NamedLogger, drop_unwanted
from flurm.storage import trusted_paths
from flurm.streams import write_all

LAST_LINES_S = 2.0
"""How long a daemon that ends waits for its log."""


class Sink(Protocol):
    """Where lines go."""

    def write(self, text: str, /) -> Any: ...
    def flush(self) -> Any: ...


class LogFile:
    """A file that lines are added to, which others may not read; `reopen` it once it has been moved away.

    One that was removed, alone or with its directory, is made anew. Raises OSError where it cannot be opened.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.handle = _opened(path)

    def write(self, text: str, /) -> None:
        """Append."""
        if os.fstat(self.handle).st_nlink == 0:
            with contextlib.suppress(OSError):
                self.reopen()
        os.write(self.handle, text.encode(errors="replace"))

    def flush(self) -> None:
        """Nothing waits to be written."""

    def reopen(self) -> None:
        """Write to the file that has the name now. Raises OSError, and goes on with the old one."""
        fresh = _opened(self.path)
        self._use(fresh)
        os.close(fresh)

    def _use(self, fresh: int) -> None:
        os.dup2(fresh, self.handle, inheritable=False)


class Streams(LogFile):
    """Standard output and error as a log file: whatever this process and its programs print is in it.

    They go there already, or from the first `reopen` on. It is a log of FLURM's own, which nobody has to look after: it
    is rotated when it has `log_max_bytes`, and made anew when somebody else has moved it away.
    """

    def __init__(self, path: Path, config: Config) -> None:
        self.path, self.handle = path, 2
        self._most_bytes, self._most_files = config.log_max_bytes, config.log_max_files

    @classmethod
    def at(cls, path: Path, config: Config) -> Streams | None:
        """The log file, where standard error goes to the file at `path`."""
        with contextlib.suppress(OSError):
            return cls(path, config) if trusted_paths.is_at(path, 2) else None
        return None

    def write(self, text: str, /) -> None:
        """Append a line. Where no new file can be had, the old one grows."""
        data = text.encode(errors="replace")
        with contextlib.suppress(OSError):
            self._make_room(len(data))
        os.write(self.handle, data)

    def _make_room(self, size: int) -> None:
        found = os.fstat(self.handle)
        if not stat.S_ISREG(found.st_mode):
            return
        if not trusted_paths.is_at(self.path, self.handle):
            self.reopen()
        elif found.st_size and 0 < self._most_bytes < found.st_size + size:
            rotate(self.path, found, self._most_files)
            self.reopen()
            os.fchmod(self.handle, stat.S_IMODE(found.st_mode))
            os.fchown(self.handle, found.st_uid, found.st_gid)

    def _use(self, fresh: int) -> None:
        for stream in (1, 2):
            os.dup2(fresh, stream)


def _opened(path: Path) -> int:
    os.close(trusted_paths.make_directory(path.parent))
    return trusted_paths.open_log(path)


class Syslog:
    """The system's log, for daemons that were told of no file."""

    def __init__(self, name: str) -> None:
        syslog.openlog(name, syslog.LOG_PID, syslog.LOG_DAEMON)

    def write(self, text: str, /) -> None:
        """Log each line."""
        for line in filter(None, text.splitlines()):
            syslog.syslog(line)

    def flush(self) -> None:
        """Nothing waits to be written."""


class StandardError:
    """Standard error without Python's buffer, whose lock a write that hangs would keep from the program's end."""

    def write(self, text: str, /) -> None:
        """Write all of it. Where it was closed at the start, its number is some other file's by now."""
        if sys.stderr is not None:
            write_all(2, text.encode(errors="replace"))

    def flush(self) -> None:
        """Nothing waits to be written."""


class Relayed:
    """Places that each get every line, and of which none holds up a logger or another one. Loggers take turns."""

    def __init__(self, *sinks: Sink) -> None:
        self._relays = [Relay(Lossy(each).write) for each in sinks]
        self._line = ""

    def write(self, text: str, /) -> None:
        """Add to the line."""
        self._line += text

    def flush(self) -> None:
        """The line is whole."""
        line, self._line = self._line, ""
        for relay in self._relays:
            relay.hand(line)

    def finish(self) -> None:
        """Give the last lines their time."""
        for relay in self._relays:
            relay.finish(LAST_LINES_S)


class Lossy:
    """A stream on which a full disk costs log lines, and not the process that writes them."""

    def __init__(self, stream: Sink) -> None:
        self._stream = stream

    def write(self, text: str) -> None:
        """Write, if that can be done."""
        with contextlib.suppress(OSError):
            self._stream.write(text)

    def flush(self) -> None:
        """Flush, if that can be done."""
        with contextlib.suppress(OSError):
            self._stream.flush()


class _Factory:
    """Makes loggers that write to one stream and know the module they are for."""

    def __init__(self, stream: Lossy) -> None:
        self._stream = stream

    def __call__(self, *names: Any) -> NamedLogger:
        return NamedLogger(self._stream, names[0] if names else "")


def begin(level: str, sink: Sink | None = None, *, shown: bool = False) -> None:
    """Have a daemon log to `sink`, and to standard error where there is none or the lines are to be `shown` too."""
    sinks: list[Sink] = [StandardError()] if sink is None else [sink, StandardError()] if shown else [sink]
    relayed = Relayed(*sinks)
    atexit.register(relayed.finish)
    configure(level, relayed, terminal=sink is None and os.isatty(2))


def configure(level: str, stream: Sink, *, terminal: bool = False) -> None:
    """Send structlog's events to `stream` from `level` on."""
    renderer: structlog.typing.Processor
    renderer = structlog.dev.ConsoleRenderer() if terminal else structlog.processors.JSONRenderer()
    # JSON has names for line ends and the like; a terminal would begin another line, or do as it is told
    cleaned = [_on_one_line] if terminal else []
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            drop_unwanted,
            *cleaned,
            Repetitions(),
            structlog.processors.TimeStamper(fmt="iso"),
            structlog.processors.format_exc_info,
            renderer,
        ],
        logger_factory=_Factory(Lossy(stream)),
        cache_logger_on_first_use=False,
    )
    LEVELS.set(level)


def _on_one_line(logger: Any, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """structlog processor: what is logged of a request writes no lines of its own."""
    for name, value in event.items():
        if isinstance(value, str):
            event[name] = visible(value)
    return event


def reopen(file: LogFile | None) -> None:
    """Write to the file that has the name now: the one before has been moved away. Without a file nothing happens."""
    if file is None:
        return
    log = structlog.get_logger(__name__)
    try:
        file.reopen()
    except OSError as error:
        log.error("cannot reopen the log file", reason=str(error))
    else:
        log.info("log file reopened")


def follow_name(file: LogFile | None) -> None:
    """`reopen` a file that is no longer where it was."""
    with contextlib.suppress(OSError):  # who may not look there could not open it either
        if file is not None and not trusted_paths.is_at(file.path, file.handle):
            reopen(file)
