"""Recorded logs: a snapshot, commands, the reply to each command, and the states that follow.

Besides the commands that tests have applied (`capture`), a log holds probes. A probe is a command that is applied to
the current state and whose result is then discarded. Probes reach rejections that a test rarely asks for: a command
that is repeated, that comes from a user without rights, or that names jobs and nodes which do not exist yet.
"""

import enum
import functools
import hashlib
import lzma
import socket
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgpack
import msgspec
from immutables import Map

from flurm.core import commands, snapshot, versions
from flurm.core.apply import apply
from flurm.core.digest import Digester
from flurm.core.effects import Reply
from tests.support.upgrade.frozen import frozen_versions

FILE = "logs.msgpack.xz"
UNPRIVILEGED_UID = 4242
MAX_PROBED_PER_TYPE = 40
MAX_COMMANDS_PER_TEST = 1200
"""The limit applies to all parametrizations of a test function together."""
MAX_LOG_BYTES = 300_000
DIGEST_PREFIX_BYTES = 2
"""Enough to locate the first command that differs. Whole digests cannot be compressed."""


class Step(msgspec.Struct, array_like=True):
    """One recorded command, with its reply and a prefix of the resulting state's digest."""

    command: bytes
    is_kept: bool
    """False for a probe."""
    reply: Reply
    digest: bytes


class Log(msgspec.Struct, array_like=True):
    """A recorded sequence of commands, with snapshots of the first and last state."""

    source: str
    """The test that the commands came from, as it was named in the recorded release."""
    first_snapshot: bytes
    steps: list[Step]
    last_snapshot: bytes
    migrated_digest: bytes
    """The digest of the last state after the switch to the newest machine version of the recorded release."""


def read(directory: Path) -> list[Log]:
    return msgspec.msgpack.decode(lzma.decompress((directory / FILE).read_bytes()), type=list[Log])


def replay(source: str, first_snapshot: bytes, inputs: Iterable[tuple[bytes, bool]], version: int) -> Log:
    """Apply encoded commands with the code that is running, and return the log with its results."""
    cluster, digester, steps = snapshot.load(first_snapshot), Digester(), []
    for command, is_kept in inputs:
        outcome = apply(cluster, commands.decode(command))
        steps.append(Step(command, is_kept, outcome.reply, digester.digest(outcome.cluster)[:DIGEST_PREFIX_BYTES]))
        cluster = outcome.cluster if is_kept else cluster
    migrated = digester.digest(versions.switch_version(cluster, version))
    return Log(source, first_snapshot, steps, snapshot.dump(cluster), migrated)


def first_difference(log: Log, version: int) -> str | None:
    """Replay a log that was recorded for `version`, and describe the first result that differs."""
    replayed = replay(log.source, log.first_snapshot, ((step.command, step.is_kept) for step in log.steps), version)
    for number, (recorded, step) in enumerate(zip(log.steps, replayed.steps, strict=True)):
        if step != recorded:
            result = "another state" if step.reply == recorded.reply else f"{step.reply} instead of {recorded.reply}"
            return f"{log.source}: command {number} gives {result}: {msgspec.msgpack.decode(step.command)}"
    if replayed.last_snapshot != log.last_snapshot and snapshot.load(replayed.last_snapshot) != snapshot.load(
        log.last_snapshot
    ):
        return f"{log.source}: the final state differs"
    if replayed.migrated_digest != log.migrated_digest:
        return f"{log.source}: the switch to version {version} gives another state"
    return None


def fields_in_use(logs: Iterable[Log]) -> set[str]:
    """Return, as `Class.name`, the enum members and the fields off their default in commands and final states."""
    found, fields_of = set(), functools.cache(msgspec.structs.fields)

    def visit(value: object) -> None:
        if isinstance(value, enum.Enum):
            found.add(f"{type(value).__name__}.{value.name}")
        elif isinstance(value, msgspec.Struct):
            for field in fields_of(type(value)):
                if (item := getattr(value, field.name)) != field.default:
                    found.add(f"{type(value).__name__}.{field.encode_name}")
                    visit(item)
        elif isinstance(value, tuple | dict | Map):
            for item in value if isinstance(value, tuple) else value.values():
                visit(item)

    for log in logs:
        visit((snapshot.load(log.last_snapshot), *(commands.decode(step.command) for step in log.steps)))
    return found


def record(captured: Path, directory: Path) -> None:
    """Write the corpus for the commands in the output file of `capture`."""
    logs, probed = [], Counter()
    oldest_unfrozen, newest = max(frozen_versions(), default=0) + 1, versions.supported_range()[1]
    for source, first_snapshot, inputs in _select_logs(captured):
        try:
            first, steps = snapshot.load(first_snapshot), _with_probes(inputs, probed)
            # Many tests start from an older version. Their commands must pin the newest one too.
            for version in sorted({newest, max(first.machine_version, oldest_unfrozen)}):
                logs.append(replay(source, snapshot.dump(versions.switch_version(first, version)), steps, newest))
        except (msgspec.DecodeError, OverflowError) as error:
            print(f"left out, because its values cannot be stored: {source}: {error}")
    (directory / FILE).write_bytes(lzma.compress(msgspec.msgpack.encode(logs), preset=9))
    print(f"recorded {len(logs)} logs with {sum(len(log.steps) for log in logs)} commands")


def _select_logs(captured: Path) -> Iterator[tuple[str, bytes, list]]:
    """Yield the captured logs, except duplicates, very large logs and those that mention the recording host."""
    host_markers = [f"{Path.cwd()}".encode(), b"pytest-of-", msgspec.msgpack.encode(socket.gethostname())]
    seen, counts = set(), Counter()
    with captured.open("rb") as file:
        for test, first_snapshot, inputs in msgpack.Unpacker(file):
            source, content = test.partition("[")[0], b"".join([first_snapshot, *(data for data, _ in inputs)])
            key = hashlib.sha256(content).digest()
            if key in seen or counts[source] >= MAX_COMMANDS_PER_TEST or len(content) > MAX_LOG_BYTES:
                continue
            if not any(marker in content for marker in host_markers):
                seen.add(key)
                counts[source] += len(inputs)
                yield source, first_snapshot, inputs


def _with_probes(inputs: list, probed: Counter) -> list[tuple[bytes, bool]]:
    """Add probes for the first command of each type: too early, as an unprivileged user, and repeated."""
    early, steps, kinds = [], [], set()
    for data, is_kept in inputs:
        command = commands.decode(data)
        kind = type(command)
        if kind in kinds or probed[kind] >= MAX_PROBED_PER_TYPE:
            steps.append((data, is_kept))
            continue
        kinds.add(kind)
        probed[kind] += 1
        early.append((data, False))
        if hasattr(command, "user_id"):
            steps.append((commands.encode(command.with_(user_id=UNPRIVILEGED_UID)), False))
        steps += [(data, is_kept), (data, False)]
    return early + steps
