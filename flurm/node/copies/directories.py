"""One round of copying a job's directory. It runs on a thread of flurmd, and `watcher` reads the files."""

import contextlib
import errno
import json
import os
import posixpath
import socket
import time
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from flurm.node import job_directory, output_records
from flurm.node.copies import peers
from flurm.node.copies.ledger import RETRY_DELAY_S, DirectoryCopy, Round
from flurm.node.copies.watcher import receive_frame, send_frame
from flurm.node.daemon import messages as m
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S
from flurm.node.user_file_ops import WATCH_OP
from flurm.otp import OtpError
from flurm.util.file_copy.operations import Fields, decode, encode
from flurm.util.tree_copy.calls import CopyError, Pipeline
from protocol.job_copies import Holder, directory_copy_name
from protocol.job_directory import marker_text

LOOK_INTERVAL_S, MAX_LOOK_INTERVAL_S, CPU_SHARE = 1.0, 10.0, 0.05
UNFILLED_DELAY_S, ERROR_DELAY_S = 0.3, 10.0
_RELAYED = ("head", "missing", "reserve", "put", "get", "commit", "discard")


class DirectorySender:
    """The connection to the watcher of one run's directory. Only `close` and `forget_holder` may interrupt a round."""

    def __init__(self, system: NodeSystem, run: int) -> None:
        """Prepare to start the watcher at the first round."""
        self._system, self.run = system, run
        self._channel: socket.socket | None = None
        self._is_closed = False
        self._last_holder = ""
        self._skipped: str | None = None
        """The argument of `DirectoryCopy.with_lag` for the last round."""

    def close(self) -> None:
        """End the watcher and the round in progress."""
        self._is_closed = True
        self._disconnect()

    def forget_holder(self) -> None:
        """Make a generation even if the directory has not changed. The holder repeats its request until it has one."""
        self._last_holder = ""

    def run_round(self, copy: DirectoryCopy, holder: Holder | None) -> Round:
        """Look at the directory, and copy it if the moment is right."""
        self._skipped = None
        result = self._try_round(copy, holder)
        if not isinstance(after := result.after, DirectoryCopy):
            return result
        return replace(result, after=after.with_lag(time.time(), self._skipped))

    def _try_round(self, copy: DirectoryCopy, holder: Holder | None) -> Round:
        try:
            if (record := job_directory.load_record(Path(self._system.env.settings.spool_dir), copy.name)) is None:
                return Round(copy, None)  # `flurm clean` has deleted it.
            return self._run_round(copy, record, holder)
        except CopyError as error:
            assert holder is not None
            return failed_round(copy, holder, error)
        except (OSError, OtpError, ValueError) as error:
            self._disconnect()
            return Round(copy, replace(copy, problem=getattr(error, "strerror", None) or str(error)), ERROR_DELAY_S)

    def _run_round(self, copy: DirectoryCopy, record: dict[str, Any], holder: Holder | None) -> Round:
        outputs = output_paths(Path(self._system.env.settings.spool_dir), copy, record["path"])
        if self._channel is None:
            self._connect(watcher_request(copy, record, outputs))
        is_new_holder = holder is not None and holder.name != self._last_holder
        found = self._ask({"do": "look", "is_new_holder": is_new_holder, "ending": msgspec.to_builtins(copy.ending)})
        delay_s = min(max(LOOK_INTERVAL_S, found["cpu_s"] / CPU_SHARE), MAX_LOOK_INTERVAL_S)
        if found["state"] == "unfilled":
            return unfilled_round(copy)
        after, self._skipped = replace(copy, is_filled=True, earlier=None), found.get("skipped")
        if found["state"] == "shared":
            return Round(copy, replace(after, is_shared=True, is_done=True))
        if holder is None:
            return Round(copy, replace(after, problem=copy.problem or peers.NO_HOLDER), delay_s)
        if found["state"] == "current":
            return Round(copy, replace(after, problem=found["unreadable"]), delay_s)
        # The first run starts with an empty generation, so that the next can start elsewhere even if it gets no other.
        is_beginning = not (copy.is_filled or copy.run or (copy.ending and copy.ending.is_clean))
        if not (is_beginning or (found["state"] == "due" and (copy.is_filled or copy.ending))):
            return Round(copy, after, delay_s if copy.is_filled else 0)
        started_s, reply = time.time(), self._send(copy, record, holder, outputs, is_empty=is_beginning)
        if "generation" not in reply:
            return Round(copy, after, delay_s)
        self._last_holder = "" if is_beginning else holder.name
        is_last = copy.ending is not None and not is_beginning
        after = replace(after, holder=holder.name, problem=reply["unreadable"], is_done=is_last)
        if reply["generation"]:
            after = replace(after, generation=reply["generation"], made_s=started_s)
            self._skipped = reply.get("skipped", "")
        elif copy.ending:
            generation = copy.generation if holder.name == copy.holder else 0
            after = replace(after, generation=generation, ending=replace(copy.ending, is_torn=True))
        return Round(copy, after, 0 if copy.ending else delay_s)

    def _send(
        self, copy: DirectoryCopy, record: dict[str, Any], holder: Holder, outputs: list[str], *, is_empty: bool
    ) -> Fields:
        env, name = self._system.env, directory_copy_name(copy.name, copy.rank)
        labels = describe_run(copy, env.settings.node_name, outputs)
        commit = {"epoch": copy.run, "labels": labels | {"is_final": copy.ending is not None and not is_empty}}
        with Pipeline(peers.exchange_with((holder.host, holder.port), env.authority.signer, name)) as holder_call:
            holder_call({"do": "open", "owner": record["user"], "epoch": copy.run, "labels": labels}, b"")
            if is_empty:
                return holder_call({"do": "commit", "pages": []} | commit, b"")[0] | {"unreadable": ""}
            return self._ask({"do": "send", "commit": commit}, holder_call)

    def _ask(self, command: Fields, holder_call: Pipeline | None = None) -> Fields:
        """Have the watcher execute a command, and pass its calls on. Raises CopyError, OSError or ValueError."""
        if (channel := self._channel) is None:
            raise ConnectionResetError
        send_frame(channel, encode(command))
        while True:
            message = receive_frame(channel)
            if (fields := decode(message[: message.find(b"\n")])[0])["do"] == "reply":
                break
            if holder_call is None or fields["do"] not in _RELAYED or self._is_closed:
                raise ConnectionAbortedError
            try:
                send_frame(channel, holder_call.forward(fields["do"], message))
            except CopyError as error:
                send_frame(channel, error.encode())
        if "holder_error" in fields:
            raise CopyError(fields["errno"], fields["holder_error"])
        if "error" in fields:
            raise OSError(fields["errno"], fields["error"])
        return fields

    def _connect(self, request: dict[str, Any]) -> None:
        self._channel, child_end = socket.socketpair()
        self._last_holder = ""
        with child_end:
            start = m.SendToZygote(json.dumps(request | {"do": WATCH_OP}), (child_end.fileno(), child_end.fileno()))
            if self._is_closed or not self._system.call(m.STEPS, start, CALL_TIMEOUT_S):
                raise OSError(errno.EAGAIN, "cannot start the process that reads the directory")

    def _disconnect(self) -> None:
        if (channel := self._channel) is not None:
            self._channel = None
            with contextlib.suppress(OSError):
                channel.shutdown(socket.SHUT_RDWR)
            channel.close()


def output_paths(spool_dir: Path, copy: DirectoryCopy, root: str) -> list[str]:
    """Return the paths in the directory to which the job's script writes its output."""
    if (paths := output_records.load_paths(spool_dir, copy.job_id)) is None:
        return []
    absolute = {posixpath.join(paths["work_dir"], paths[name] or os.devnull) for name in ("stdout", "stderr")}
    relative = (posixpath.relpath(path, root) for path in absolute)
    return sorted(path for path in relative if not path.startswith("../"))


def watcher_request(copy: DirectoryCopy, record: dict[str, Any], outputs: list[str]) -> dict[str, Any]:
    """Return what a `Watcher` needs, given the spool's record of the directory."""
    return record | {"marker": marker_text(copy.digest, copy.run).decode(), "outputs": outputs}


def describe_run(copy: DirectoryCopy, node: str, outputs: list[str]) -> Fields:
    """Return the labels of a copy."""
    return {"job_id": copy.job_id, "node": node, "run": copy.run, "outputs": outputs}


def failed_round(copy: DirectoryCopy, holder: Holder, error: CopyError) -> Round:
    """Return the result of a round in which the holder has failed."""
    after = replace(copy, is_filled=True, problem=f"cannot copy to {holder.name}: {error}")
    return Round(copy, after, RETRY_DELAY_S, holder.name, error.number)


def unfilled_round(copy: DirectoryCopy) -> Round:
    """Return the result of a round that has not found the run's directory."""
    if copy.ending is None:
        after = replace(copy, problem="the directory is missing") if copy.is_filled else copy
        return Round(copy, after, LOOK_INTERVAL_S if copy.is_filled else UNFILLED_DELAY_S)
    if copy.earlier is not None:
        return Round(copy, replace(copy.earlier, ending=copy.earlier.ending or copy.ending))
    return Round(copy, replace(copy, is_done=True) if copy.is_filled else None)
