"""Puts a job's inputs into its directory on one node.

A data set is a link to the node's cache, so every run and every node asks for it. Another job's files are copied once,
like those of the snapshot. So is the whole directory of a job that this one continues, which is laid over the snapshot.
"""

import contextlib
import gc
import math
import os
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from flurm.client.connection import ControllerClient
from flurm.client.cp.node_files import NodeFiles, NodeOffError
from flurm.client.errors import CommandError, RpcError
from flurm.client.source_jobs import list_sources
from flurm.jobdir.earlier_directory import EarlierDirectory
from flurm.jobdir.node_part import UnreachableError
from flurm.jobdir.source_files import JobFiles
from flurm.portable.files import sync_file_system
from flurm.slurm.launch.sections import InputSection
from flurm.trees import listing
from flurm.trees.calls import CopyError
from flurm.trees.removing import remove_path
from flurm.trees.walking import Tree
from flurm.util.disk_space import NoRoomError, free_bytes, room_for
from protocol.data_sets import CacheData
from protocol.job_directory import rank_of
from protocol.job_inputs import JobPath

UNAVAILABLE_TIMEOUT_S = 600.0
"""How long a job waits for a machine that has an input to come back."""
RECOVERED_S = 180.0
"""An error after so long without one begins a new outage."""
FIRST_DELAY_S, MAX_DELAY_S = 0.02, 2.0
MAX_NOTICES = 10


class Inputs:
    """The inputs of one run. Methods raise CommandError, NoRoomError, OSError or RpcError."""

    def __init__(
        self,
        inputs: Sequence[InputSection],
        node: str,
        work_dir: str,
        controller: ControllerClient,
    ) -> None:
        """Prepare to put these inputs below a working directory on this node."""
        self._data = [item for item in inputs if item["data_id"]]
        self._files = [_to_source(item) for item in inputs if not (item["data_id"] or "continuing_nodes" in item)]
        self._pins = {item["path"]: item["pin"] for item in inputs if "pin" in item}
        self._continued = next((item for item in inputs if "continuing_nodes" in item), None)
        self._continued_files: list[str] = []
        self._node, self._work_dir, self._controller = NodeFiles(controller, node), Path(work_dir), controller
        self._links: dict[Path, str] = {}
        self._found: dict[JobPath, JobFiles] = {}
        """Where each source was when it was measured. After a failed copy, it is looked for again."""
        self._copied_bytes = 0
        self.notices: list[str] = []

    def fetch_data(self) -> None:
        """Wait until the node has the data sets."""
        for item in self._data:
            self._links[self._work_dir / item["path"]] = _keep_trying(partial(self._ask_for, item))

    def link_data(self) -> None:
        """Make the links to the data sets. Those of an earlier run may lead to another node's cache."""
        for link, target in self._links.items():
            if link.is_symlink():
                link.unlink()
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(target)

    def check_links(self) -> None:
        """Make sure that the links which another node has made in a shared directory also work on this one."""
        for link, target in self._links.items():
            if link.is_symlink() and not link.exists():
                raise CommandError(
                    f"--data: {link} is shared with a node whose spool_dir differs from that of {target}"
                )

    def keep_existing(self) -> None:
        """Leave alone the copies that are there already. The job may have changed them."""
        self._files = [source for source in self._files if not os.path.lexists(self._work_dir / source.place)]

    def copy_files(self) -> list[str]:
        """Copy the files of other jobs, and return the paths of the regular ones."""
        if self._continued is not None:
            _keep_trying(partial(self._lay_over, self._continued))
            self.keep_existing()  # The earlier job's directory has the inputs that it had.
        elif not self._files:
            return []
        listed = (_keep_trying(partial(list_sources, source, self._controller)) for source in self._files)
        self._files = [source for sources in listed for source in sources]
        self._found = {source: _keep_trying(partial(self._find, source)) for source in self._files}
        size = sum(files.size for files in self._found.values())
        with self.removed_if_no_room(), room_for(str(self._work_dir), size):
            for source in self._files:
                _keep_trying(partial(self._copy, source))
        self._copied_bytes = size
        sync_file_system(self._work_dir)  # After a power failure, nothing else would tell that one is cut off.
        return [path for source in self._files for path in _list_files(self._work_dir / source.place)]

    @contextlib.contextmanager
    def removed_if_no_room(self) -> Iterator[None]:
        """Run a block that fills the new directory. If the disk is too full, give back the space of the copies."""
        try:
            yield
        except NoRoomError as error:
            for path in (*map(Path, self._continued_files), *(self._work_dir / each.place for each in self._files)):
                remove_path(path)
            raise NoRoomError(error.path, free_bytes(error.path), error.needed + self._copied_bytes) from None

    def _ask_for(self, item: InputSection) -> str | None:
        state = self._node.ask(CacheData(item["data_id"]))
        if state.no_room:
            raise NoRoomError(state.path, *state.no_room)
        if state.error:
            raise (UnreachableError if state.may_recover else CommandError)(f"--data {item['source']}: {state.error}")
        return state.path if state.is_ready else None

    def _lay_over(self, item: InputSection) -> bool:
        root, rank = os.path.normpath(self._work_dir / item["path"]), rank_of(self._node.node, item["continuing_nodes"])
        try:
            earlier = EarlierDirectory(item["source"], rank or 0, self._controller)
            with self.removed_if_no_room(), room_for(root, earlier.size):
                earlier.lay_over(root, self._continued_files.append, self._notify)
        except CopyError as error:
            raise UnreachableError(f"cannot continue job {item['source']}: {error}") from None
        except NodeOffError as error:
            raise UnreachableError(f"cannot continue job {item['source']}: its files are only on {error}") from None
        self.notices.insert(0, earlier.notice)
        return True

    def _find(self, source: JobPath) -> JobFiles:
        pin = next((pin for path, pin in self._pins.items() if listing.is_within(source.place, path)), None)
        return JobFiles(source, self._node.node, self._controller, pin)

    def _copy(self, source: JobPath) -> Path:
        (destination := self._work_dir / source.place).parent.mkdir(parents=True, exist_ok=True)
        remove_path(destination)  # From an unpacking that was interrupted.
        (self._found.pop(source, None) or self._find(source)).copy_to(destination, self._notify)
        return destination

    def _notify(self, text: str) -> None:
        if len(self.notices) < MAX_NOTICES:
            self.notices.append(text)


def _to_source(item: InputSection) -> JobPath:
    path = item.get("source_path")
    return JobPath(item["source"], path or item["path"], item["path"] if path else "", item.get("needs_success", True))


def _list_files(path: Path) -> list[str]:
    if not path.is_dir():
        return [str(path)]
    return [f"{path}/{entry.path}" for entry in Tree(str(path)).walk() if entry.kind == listing.FILE]


def _keep_trying[T](attempt: Callable[[], T | None]) -> T:
    """Repeat an attempt until it has a result, also while daemons restart or machines are away."""
    delay_s, first_error_s, last_error_s = FIRST_DELAY_S, 0.0, -math.inf
    while True:
        try:
            if (result := attempt()) is not None:
                return result
        except (UnreachableError, NodeOffError, RpcError) as error:
            now_s = time.monotonic()
            first_error_s, last_error_s = first_error_s if now_s - last_error_s < RECOVERED_S else now_s, now_s
            if now_s - first_error_s > UNAVAILABLE_TIMEOUT_S or (
                isinstance(error, RpcError) and not error.is_transient
            ):
                raise
            gc.collect()  # The error of a thread refers to itself, and to all blobs that were being fetched.
        time.sleep(delay_s := min(1.3 * delay_s, MAX_DELAY_S))
