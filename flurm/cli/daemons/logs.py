"""Logging setup of the daemons: one line per event, as text on a terminal and as JSON elsewhere."""

import atexit
import contextlib
import os
import stat
import sys
import syslog
import threading
from collections.abc import MutableMapping
from pathlib import Path
from typing import Any, Protocol

import structlog

from flurm.cli.daemons.log_rate_limit import LogRateLimiter
from flurm.cli.daemons.log_rotation import rotate
from flurm.cli.daemons.log_writer import BackgroundLogWriter
from flurm.config import Config
from flurm.portable import trusted_paths
from flurm.util.log_levels import LEVELS, NamedLogger, filter_by_module_level
from flurm.util.output_errors import write_all
from flurm.util.supervised_threads import handle_uncaught_exception
from flurm.util.terminal_text import sanitize_text

EXIT_FLUSH_TIMEOUT_S = 2.0
"""How long an exiting daemon waits for queued log lines to be written."""


class LogSink(Protocol):
    """A destination for log lines."""

    def write(self, text: str, /) -> Any: ...
    def flush(self) -> Any: ...


class LogFile:
    """An append-only log file that other users cannot read. Call `reopen` after it is rotated.

    A deleted file or directory is recreated. Raises OSError if the file cannot be opened.
    """

    def __init__(self, path: Path, fd: int | None = None) -> None:
        """Adopt `fd`, or open `path` for appending, creating it and its directory if needed. Raises OSError."""
        self.path = path
        self.fd = _open_log_file(path) if fd is None else fd

    def write(self, text: str, /) -> None:
        """Append text, first recreating the file if it was deleted."""
        if os.fstat(self.fd).st_nlink == 0:
            with contextlib.suppress(OSError):
                self.reopen()
        os.write(self.fd, text.encode(errors="replace"))

    def flush(self) -> None:
        """Do nothing, because writes are unbuffered."""

    def reopen(self) -> None:
        """Switch to the file that is now at `path`. On failure, raise OSError and keep the old file."""
        new_fd = _open_log_file(self.path)
        self._redirect_to(new_fd)
        os.close(new_fd)

    def _redirect_to(self, new_fd: int) -> None:
        """Make the log's existing descriptor refer to the file that `new_fd` has open."""
        os.dup2(new_fd, self.fd, inheritable=False)


class StdioLogFile(LogFile):
    """A self-rotating log file that captures the stdout and stderr of this process and its children.

    The streams either point to the file already or are redirected by the first `reopen`. The file is rotated at
    `log_max_bytes` and recreated if another program moves it.
    """

    def __init__(self, path: Path, config: Config) -> None:
        """Treat stderr as the log file at `path`, with the rotation limits in `config`.

        Nothing is opened or redirected until `reopen`.
        """
        self.path, self.fd = path, 2
        self._max_bytes, self._max_files = config.log_max_bytes, config.log_max_files

    @classmethod
    def from_stderr(cls, path: Path, config: Config) -> StdioLogFile | None:
        """Return a log for `path` if stderr already points to that file, or else None."""
        with contextlib.suppress(OSError):
            return cls(path, config) if trusted_paths.is_same_file(path, 2) else None
        return None

    def write(self, text: str, /) -> None:
        """Append a line, rotating first if needed. If rotation fails, the current file keeps growing."""
        data = text.encode(errors="replace")
        with contextlib.suppress(OSError):
            self._rotate_if_needed(len(data))
        os.write(self.fd, data)

    def _rotate_if_needed(self, size: int) -> None:
        """Reopen the log if it was moved, or rotate it if `size` more bytes would exceed the limit."""
        info = os.fstat(self.fd)
        if not stat.S_ISREG(info.st_mode):
            return
        if not trusted_paths.is_same_file(self.path, self.fd):
            self.reopen()
        elif info.st_size and 0 < self._max_bytes < info.st_size + size:
            rotate(self.path, info, self._max_files)
            self.reopen()
            os.fchmod(self.fd, stat.S_IMODE(info.st_mode))
            os.fchown(self.fd, info.st_uid, info.st_gid)

    def _redirect_to(self, new_fd: int) -> None:
        """Redirect this process's stdout and stderr to the file that `new_fd` has open."""
        for stream in (1, 2):
            os.dup2(new_fd, stream)


def _open_log_file(path: Path) -> int:
    """Open a log for appending, creating its directory if needed, and return the descriptor."""
    os.close(trusted_paths.make_directory(path.parent))
    return trusted_paths.open_log(path)


class Syslog:
    """A log sink that writes to syslog, for daemons without a configured log file."""

    def __init__(self, name: str) -> None:
        """Open syslog's daemon facility, tagging messages with `name` and the PID."""
        syslog.openlog(name, syslog.LOG_PID, syslog.LOG_DAEMON)

    def write(self, text: str, /) -> None:
        """Log each line."""
        for line in filter(None, text.splitlines()):
            syslog.syslog(line)

    def flush(self) -> None:
        """Do nothing, because writes are unbuffered."""


class StderrSink:
    """A log sink that writes to stderr without Python's buffer.

    A blocked write would otherwise hold the buffer's lock and keep the process from exiting.
    """

    def write(self, text: str, /) -> None:
        """Write the whole text to descriptor 2."""
        # If stderr was closed at startup, its descriptor may now belong to another file.
        if sys.stderr is not None:
            write_all(2, text.encode(errors="replace"))

    def flush(self) -> None:
        """Do nothing, because writes are unbuffered."""


class FanOutSink:
    """A log sink that copies each line to several sinks, each through its own background writer.

    A blocked sink delays neither the logger nor the other sinks. Callers must serialize their writes.
    """

    def __init__(self, *sinks: LogSink) -> None:
        """Give each log sink its own background writer, which ignores I/O errors."""
        self._writers = [BackgroundLogWriter(BestEffortSink(sink).write) for sink in sinks]
        self._line = ""

    def write(self, text: str, /) -> None:
        """Append text to the current log line, which `flush` sends to all sinks."""
        self._line += text

    def flush(self) -> None:
        """Queue the completed line for every sink."""
        line, self._line = self._line, ""
        for writer in self._writers:
            writer.enqueue(line)

    def finish(self) -> None:
        """Wait briefly for the queued lines to be written."""
        for writer in self._writers:
            writer.finish(EXIT_FLUSH_TIMEOUT_S)


class BestEffortSink:
    """A sink wrapper that ignores I/O errors, so that a full disk loses lines but does not stop the daemon."""

    def __init__(self, stream: LogSink) -> None:
        """Wrap the log sink `stream` so that its I/O errors are ignored."""
        self._stream = stream

    def write(self, text: str) -> None:
        """Write the text, ignoring OSError."""
        with contextlib.suppress(OSError):
            self._stream.write(text)

    def flush(self) -> None:
        """Flush the stream, ignoring OSError."""
        with contextlib.suppress(OSError):
            self._stream.flush()


class _LoggerFactory:
    """A structlog factory for loggers that share one stream and carry their module's name."""

    def __init__(self, stream: BestEffortSink) -> None:
        """Keep the sink to which all loggers of this structlog factory write."""
        self._stream = stream

    def __call__(self, *names: Any) -> NamedLogger:
        """Create a logger named after the first argument of `structlog.get_logger`, if any."""
        return NamedLogger(self._stream, names[0] if names else "")


def start_logging(level: str, sink: LogSink | None = None, *, also_stderr: bool = False) -> None:
    """Send the daemon's log to `sink`, and to stderr if `sink` is None or `also_stderr` is set."""
    sinks: list[LogSink] = [StderrSink()] if sink is None else [sink, StderrSink()] if also_stderr else [sink]
    fan_out = FanOutSink(*sinks)
    atexit.register(fan_out.finish)
    threading.excepthook = handle_uncaught_exception
    configure(level, fan_out, terminal=sink is None and os.isatty(2))


def configure(level: str, stream: LogSink, *, terminal: bool = False) -> None:
    """Configure structlog to write events at or above `level` to `stream`."""
    renderer: structlog.typing.Processor
    renderer = structlog.dev.ConsoleRenderer() if terminal else structlog.processors.JSONRenderer()
    # JSON escapes control characters. A terminal would interpret them.
    sanitizers = [_escape_values] if terminal else []
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            filter_by_module_level,
            *sanitizers,
            LogRateLimiter(),
            structlog.processors.TimeStamper(fmt="iso"),
            structlog.processors.format_exc_info,
            renderer,
        ],
        logger_factory=_LoggerFactory(BestEffortSink(stream)),
        cache_logger_on_first_use=False,
    )
    LEVELS.set(level)


def _escape_values(logger: Any, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
    """Escape control characters in an event's strings, so that request data cannot forge log lines."""
    for name, value in event.items():
        if isinstance(value, str):
            event[name] = sanitize_text(value)
    return event


def reopen(file: LogFile | None) -> None:
    """Reopen the log file after rotation and log the outcome. Do nothing if `file` is None."""
    if file is None:
        return
    log = structlog.get_logger(__name__)
    try:
        file.reopen()
    except OSError as error:
        log.error("cannot reopen the log file", reason=str(error))
    else:
        log.info("log file reopened")


def reopen_if_moved(file: LogFile | None) -> None:
    """Reopen the log file if its path no longer refers to the open file."""
    with contextlib.suppress(OSError):  # An inaccessible path could not be reopened either.
        if file is not None and not trusted_paths.is_same_file(file.path, file.fd):
            reopen(file)
