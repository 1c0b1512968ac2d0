"""The directories and copies of one job on several nodes, all in the test's own process."""

import time
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import msgspec

from flurm.client.cp.node_files import NodeOffError, NoDirectoryError
from flurm.client.cp.places import Place
from flurm.jobdir import newest_files
from flurm.jobdir.restore import Filling, Restorer
from flurm.node import served_files
from flurm.trees import messages
from flurm.trees.calls import answer
from flurm.trees.instants.verdict import RunEnd
from flurm.trees.messages import Commit, Open
from flurm.trees.sending import send_tree
from flurm.unpacking import verdict_records, watch_records
from flurm.unpacking.job_tree import open_tree
from protocol.extensions import StoredCopy
from protocol.job_copies import DirectoryPlace, Holder, Holders, JobCopies
from protocol.job_directory import MARKER_NAME, OWN_NAMES, RESTORING, marker_text
from tests.support import copies

NAME, NODES = "job-1-abcdef", ("n1", "n2", "n3")
SNAPSHOT = {"train.py": b"code"}


class Directories:
    """Three nodes with a store each. It is the job's `Nodes` and its controller. The first run is on n1."""

    def __init__(self, top: Path, monkeypatch) -> None:
        self.top, self.off = top, set()
        self.holders = {node: copies.Holder(top / f"{node}-store", f"{NAME}.0") for node in NODES}
        self.known = JobCopies([DirectoryPlace(0, 0, "n1", "n2", 0, True, False, False, "")], {0: ["n1"]})
        monkeypatch.setattr(newest_files, "ask", lambda *_: self.known)
        monkeypatch.setattr(newest_files, "ClientNodes", lambda _: self)
        monkeypatch.setattr(newest_files, "HOLDER_TIMEOUT_S", 0)

    def path(self, node: str) -> Path:
        return self.top / node / NAME

    def place(self, node: str) -> Place:
        return Place(self, 1, node, NAME, str(self.path(node)))

    def run(self, node: str, files: dict[str, bytes], run: int = 0) -> None:
        """Let a run write files."""
        copies.write(self.path(node), {MARKER_NAME: marker_text("0" * 64, run)} | SNAPSHOT | files)
        watch_records.begin(self.path(node), run)

    def kill(self, node: str, interrupted: list[str], run: int = 0, **evidence) -> None:
        """End a run while it has some files open."""
        watch_records.RecordFile(self.path(node), run).update(**evidence)
        end = RunEnd(0, [], [time.time()], interrupted)
        verdict_records.judge_run(self.path(node), run, end, ["output"], is_synced=True)

    def copy(self, node: str, holder: str, run: int = 0) -> None:
        """Make a generation, which is the last if the run has a verdict."""
        record = verdict_records.read(self.path(node))
        labels = {"node": node, "run": run, "is_final": bool(record), "outputs": ["output"]}
        labels["verdict"] = msgspec.to_builtins(record.verdict) if record else None
        self.holders[holder].call(Open("alice", run))
        commit = Commit([], run, labels, is_whole=not (record and record.verdict.cut), previous="replace")
        send_tree(open_tree(self.path(node)), self.holders[holder].call, commit)

    def update(self, **fields) -> None:
        """Change what the controller knows of the newest directory."""
        self.known = msgspec.structs.replace(
            self.known, directories=[msgspec.structs.replace(self.known.directories[0], **fields)]
        )

    def start(self, node: str) -> tuple[dict[str, bytes], str]:
        """Prepare a node's directory for the next run, and return its files and the notice."""
        (directory := self.path(node)).mkdir(parents=True, exist_ok=True)
        marker = directory / MARKER_NAME
        position = newest_files.Position(1, node, 0, [str(directory / "output")])
        restorer = Restorer(
            SimpleNamespace(request=None), position, directory, marker.read_bytes() if marker.exists() else b""
        )
        fill = partial(copies.write, directory, SNAPSHOT)
        notice = restorer.prepare(Filling(partial(marker.write_bytes, RESTORING), fill, lambda: None, lambda: None))
        found = copies.contents(directory).items()
        return {path: data for path, data in found if data is not None and path not in (*OWN_NAMES, *SNAPSHOT)}, notice

    def ask(self, node, request):
        if node in self.off:
            raise NodeOffError(node)
        if isinstance(request, StoredCopy):
            return self.holders[node].exchange(request.data)
        if not self.path(node).exists():
            raise NoDirectoryError(node)
        record = {"is_in_use": False, "is_doubted": False}

        def perform(operation):
            # Real nodes have the directory at the same path.
            if operation.pattern == NAME:
                operation = msgspec.structs.replace(operation, path=str(self.path(node).parent))
            return served_files._perform(record, self.path(node), operation)

        return answer(request.data, messages.DirectoryRequest, perform)

    def find_holders(self, node):
        others = [Holder(name, name, 1, name not in self.off) for name in NODES if name != node]
        return Holders(others, is_origin_up=node not in self.off)
