"""Configless mode: the files that the controller serves to slurmd, sackd and clients.

A site with its own slurm.conf opts in with SlurmctldParameters=enable_configless. That file is served unchanged, along
with the files in its directory that slurmctld would serve: those with standard names, those included by a bare name
and, from 23.11, prologs and epilogs named without a directory. As in Slurm, any other file must exist on the node. A
cluster without a slurm.conf always serves the output of `flurm client-config`.

The files are read together with the configuration, so they match the active one until the next reconfigure.
"""

from pathlib import Path

import msgspec

from flurm.config.records import Config
from flurm.config.render import render_slurm_conf
from flurm.config.slurmconf.lexer import Lexer
from protocol.versions import Version

# (name, first release, first release without it), in slurmctld's order. Each release lists every file that it knows, so
# that the receiver deletes those that do not exist.
_STANDARD_FILES: tuple[tuple[str, Version | None, Version | None], ...] = (
    ("acct_gather.conf", None, None),
    ("cgroup.conf", None, None),
    ("cli_filter.lua", None, None),
    ("ext_sensors.conf", None, Version.V23_11),
    ("gres.conf", None, None),
    ("helpers.conf", None, None),
    ("job_container.conf", None, None),
    ("knl_cray.conf", None, Version.V23_11),
    ("mpi.conf", None, None),
    ("namespace.yaml", Version.V25_11, None),
    ("oci.conf", None, None),
    ("plugstack.conf", None, None),
    ("scrun.lua", Version.V23_02, None),
    ("topology.conf", None, None),
    ("topology.yaml", Version.V25_05, None),
)
_CLIENT_FILES: dict[str, Version] = {
    "cli_filter.lua": Version.V22_05,
    "plugstack.conf": Version.V22_05,
    "topology.conf": Version.V22_05,
    "topology.yaml": Version.V25_05,
    "oci.conf": Version.V23_02,
    "scrun.lua": Version.V23_02,
}
"""The standard files for clients and sackd, in order, each with the first release that receives it.

They follow slurm.conf and its includes. Node daemons receive all files.
"""
_SCRIPTS_SINCE = Version.V23_11


class ServedFile(msgspec.Struct, frozen=True):
    """A file served in configless mode to protocol versions in the range [`since`, `before`).

    `name` has no directory. `text` is None if the file does not exist.
    """

    name: str
    text: str | None
    executable: bool = False
    since: int = 0
    before: int = 1 << 16
    is_main: bool = False
    """Whether this is slurm.conf, or is included by it or by a client file. All programs receive these."""


class ConfigFiles(msgspec.Struct, frozen=True):
    """All files served in configless mode.

    If the site has no slurm.conf, `client_conf` is the generated one for clients, which differs from the node daemons'.
    """

    files: tuple[ServedFile, ...]
    client_conf: str | None = None
    spool_dir: str = ""

    def for_version(self, version: int, *, for_client: bool) -> tuple[ServedFile, ...]:
        """Return the files to serve for a protocol version, starting with slurm.conf and its includes."""
        # FLURM's own programs read topology.yaml, but ask in an older protocol version. Older Slurm ignores the file.
        extra = [file.name for file in self.files if file.name == "topology.yaml" and file.text is not None]
        files = [file for file in self.files if file.since <= version < file.before or file.name in extra]
        if not for_client:
            return tuple(files)
        client_names = [name for name, since in _CLIENT_FILES.items() if version >= since or name in extra]
        by_name = {file.name: file for file in files if file.name in client_names}
        files = [file for file in files if file.is_main] + [by_name[name] for name in client_names if name in by_name]
        if self.client_conf is not None:
            files[0] = msgspec.structs.replace(files[0], text=self.client_conf)
        return tuple(files)


def load_configless_files(config: Config) -> ConfigFiles | None:
    """Read the files to serve, or return None if configless mode is disabled. Raises OSError."""
    if config.slurm_conf is None:
        generated = ServedFile("slurm.conf", render_slurm_conf(config, for_client=False), is_main=True)
        spool_dir = config.slurmd_spool_dir or f"{config.spool_dir}/slurmd.%n"
        return ConfigFiles((generated, *_absent_standard_files()), render_slurm_conf(config), spool_dir)
    if not is_configless_enabled(config):
        return None
    path = Path(config.slurm_conf)
    main = [ServedFile("slurm.conf", _read_text_if_exists(path), is_main=True)]
    main += [
        ServedFile(name, _read_text_if_exists(path.with_name(name)), is_main=True)
        for name in _included_file_names(path)
    ]
    standard = [
        ServedFile(
            name, _read_text_if_exists(path.with_name(name)), since=int(since or 0), before=int(before or 1 << 16)
        )
        for name, since, before in _STANDARD_FILES
    ]
    by_name: dict[str, ServedFile] = {}
    for file in (*main, *standard):
        by_name.setdefault(file.name, file)
    for source in (file for file in standard if file.text is not None):
        for name in _included_file_names(path.with_name(source.name)):
            text = _read_text_if_exists(path.with_name(name))
            by_name.setdefault(name, ServedFile(name, text, is_main=source.name in _CLIENT_FILES))
    for file in _read_scripts(config, path):
        by_name.setdefault(file.name, file)
    return ConfigFiles(tuple(by_name.values()), spool_dir=config.slurmd_spool_dir or "/var/spool/slurmd")


def is_configless_enabled(config: Config) -> bool:
    """Return whether the controller serves its configuration (SlurmctldParameters=enable_configless)."""
    return config.slurm_conf is None or config.enable_configless


def _absent_standard_files() -> tuple[ServedFile, ...]:
    """Return configless entries that mark gres.conf and Slurm's other auxiliary files as nonexistent."""
    return tuple(
        ServedFile(name, None, since=int(since or 0), before=int(before or 1 << 16))
        for name, since, before in _STANDARD_FILES
    )


def _read_text_if_exists(path: Path) -> str | None:
    try:
        return path.read_text(encoding="utf-8", errors="surrogateescape")
    except FileNotFoundError:
        return None


def _included_file_names(path: Path) -> list[str]:
    """Return the names of the files in the same directory that `path` includes, directly or indirectly.

    Errors are ignored here because they are reported elsewhere.
    """
    if path.suffix != ".conf":
        return []
    lexer = Lexer()
    for _ in lexer.lines(str(path)):
        pass
    return [Path(included).name for included in lexer.included if Path(included).parent == path.parent]


def _read_scripts(config: Config, path: Path) -> list[ServedFile]:
    """Read the prologs and epilogs that are named without a directory and exist next to `path`."""
    scripts = []
    for name in (*config.epilog, *config.prolog):
        if "/" in name:
            continue
        text = _read_text_if_exists(path.with_name(name))
        if text is not None:
            scripts.append(ServedFile(name, text, executable=True, since=int(_SCRIPTS_SINCE)))
    return scripts
