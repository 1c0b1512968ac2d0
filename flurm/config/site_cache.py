"""Reuse of the slurm.conf that a client loaded last, for processes that run many commands.

Expanding a large site's nodes takes longer than a query. The files are still read each time, and the result is reused
only if they have the same contents, so it is never out of date.
"""

from typing import NamedTuple

from flurm.config.from_slurm import SiteConfig, build_site_config
from flurm.config.machine import Machine
from flurm.config.roles import ConfigRole
from flurm.config.show_cgroup import read_cgroup_settings
from flurm.config.slurmconf import SLURM_CONF, FileReader, parse_file


class _RecordingReader(FileReader):
    """A reader that can tell whether the file system would still give the same answers."""

    def __init__(self) -> None:
        self._texts: dict[str, str] = {}
        self._existence: dict[str, bool] = {}
        self._matches: dict[str, list[str]] = {}

    def read(self, path: str) -> str:
        return self._texts.setdefault(path, super().read(path))

    def exists(self, path: str) -> bool:
        return self._existence.setdefault(path, super().exists(path))

    def matching(self, pattern: str) -> list[str]:
        return self._matches.setdefault(pattern, super().matching(pattern))

    def is_current(self) -> bool:
        files = FileReader()
        try:
            return (
                all(files.exists(path) == exists for path, exists in self._existence.items())
                and all(files.matching(pattern) == paths for pattern, paths in self._matches.items())
                and all(files.read(path) == text for path, text in self._texts.items())
            )
        except OSError:
            return False


class _Loaded(NamedTuple):
    inputs: tuple[object, ...]
    files: _RecordingReader
    site: SiteConfig
    warnings: list[str]


_last: _Loaded | None = None


def load_for_command(path: str, machine: Machine, warnings: list[str]) -> SiteConfig:
    """Like `from_slurm.load_site_config` in the role of a command. The caller must not modify the result."""
    global _last
    cgroup_warnings: list[str] = []
    inputs = path, machine, read_cgroup_settings(path, cgroup_warnings), cgroup_warnings
    if (loaded := _last) is None or loaded.inputs != inputs or not loaded.files.is_current():
        files = _RecordingReader()
        found: list[str] = []
        site = build_site_config(parse_file(path, SLURM_CONF, files), machine, found, ConfigRole.COMMAND)
        _last = loaded = _Loaded(inputs, files, site, found)
    warnings += loaded.warnings
    return loaded.site
