"""Container images built without a container engine, by running Dockerfile steps on overlay layers.

Debian's image is a root file system built by debootstrap, and Python's adds conda-forge's Python to that. Layers are
cached beside those of `tests.support.slurm.chroots`, keyed by a hash of their inputs, so only the first run takes
minutes. `python -m tests.support.deploy.images` builds them in advance. Building needs root, debootstrap, micromamba
and their package registries.
"""

import contextlib
import fcntl
import hashlib
import json
import os
import shlex
import shutil
import ssl
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from tests.support import conda
from tests.support.slurm.chroots import TRIXIE
from tests.support.slurm.sandbox import PATH

PROJECT = Path(__file__).parents[3]
DEPLOY = PROJECT / "deploy"
STORE = TRIXIE.directory().parent.with_name("images")
MAX_CACHED_LAYERS = 32
_SKIP_REASON = "images need root, debootstrap and micromamba"

_INSTALL_SYSTEMD = (
    "apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "
    "dbus libpam-systemd systemd"
)
_CHROOT_SCRIPT = r"""
set -e
root=$0; mount -t overlay overlay -o "$1" "$root"; shift
mount -t proc proc "$root/proc"; mount --rbind /dev "$root/dev"; mount -t tmpfs tmpfs "$root/run"
for file in hosts resolv.conf; do touch "$root/etc/$file"; mount --bind /etc/$file "$root/etc/$file"; done
cp "$1" "$root/run/authorities.pem"; shift
if [ -n "$1" ]; then mkdir -p "$root$1"; mount --bind -o ro "$1" "$root$1"; fi; shift
exec chroot "$root" "$@"
"""


@dataclass(frozen=True)
class Image:
    """A container image: its layers, lowest first, and the default settings of its containers."""

    layers: tuple[str, ...]
    environment: dict[str, str] = field(default_factory=lambda: {"PATH": f"/usr/local/bin:{PATH}"})
    user: str = "root"
    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()

    def run(self, *args: str, bind_dir: Path | None = None, upper_dir: Path | None = None) -> str:
        """Run a command in the image as root and return its stdout.

        `bind_dir` is a host directory to mount read-only. Files that the command writes are kept in `upper_dir`, if
        given.
        """
        with tempfile.TemporaryDirectory(dir=STORE, prefix=".run") as scratch:
            root, work, upper = (Path(scratch, name) for name in ("root", "work", "upper"))
            for path in (root, work, upper):
                path.mkdir()
            overlay = f"lowerdir={':'.join(reversed(self.layers))},upperdir={upper_dir or upper},workdir={work}"
            pip_env = {name: os.environ[name] for name in ("PIP_INDEX_URL",) if name in os.environ}
            result = subprocess.run(
                ["unshare", "--mount", "sh", "-c", _CHROOT_SCRIPT, root, overlay, ca_bundle(), bind_dir or "", *args],
                env=self.environment | pip_env | {"PIP_CERT": "/run/authorities.pem", "HOME": "/root"},
                capture_output=True,
                text=True,
                umask=0o022,
                check=False,
            )
        assert result.returncode == 0, f"{shlex.join(args)}\n{result.stdout[-3000:]}{result.stderr[-3000:]}"
        return result.stdout


def skip_reason() -> str | None:
    """Return why images cannot be built on this host, or None if they can."""
    return None if os.geteuid() == 0 and all(map(shutil.which, ("debootstrap", "micromamba"))) else _SKIP_REASON


def build_base_images() -> dict[str, Image]:
    """Return the images that stand in for those of Debian and Python, by name."""
    with _store_lock():
        debian = _cached_layer("trixie", _bootstrap)
        python = _cached_layer(f"python{conda.PYTHON_VERSION}", conda.install_python)
    return {
        "debian:trixie-slim": Image((debian,)),
        f"python:{conda.PYTHON_VERSION}-slim-trixie": Image((debian, python)),
    }


def build_flurm_image() -> Image:
    """Build the image of deploy/container from the current source."""
    return build(DEPLOY / "container" / "Dockerfile")["last"]


def build_host_image(flurm: Image) -> Image:
    """Return a host with systemd, logind and the installation of FLURM's image."""
    # The packages go below the two layers that hold FLURM's code, so that they stay cached when the code changes.
    base = Image(flurm.layers[:-2], {"PATH": flurm.environment["PATH"]})
    with _store_lock():
        host = _apply_instruction(base, "RUN", _INSTALL_SYSTEMD, Path(__file__))
    return replace(host, layers=(*host.layers, *flurm.layers[-2:]))


def build_stand_in_images() -> dict[str, Image]:
    """Build the images of stand_ins.Dockerfile and return them by stage name."""
    return build(Path(__file__).with_name("stand_ins.Dockerfile"))


def build(dockerfile: Path) -> dict[str, Image]:
    """Build a Dockerfile with its source tree as context and return its stages. An unnamed stage is "last"."""
    stages, name = build_base_images(), ""
    with _store_lock():
        for instruction, argument in _parse_instructions(dockerfile):
            if instruction == "FROM":
                parent, _, name = argument.partition(" AS ")
                stages[name := name or "last"] = stages[parent]
            elif argument.startswith("--from="):
                source_stage, source, target = argument.removeprefix("--from=").split()
                stages[name] = _with_files(
                    stages[name], argument, _last_layer_files(stages[source_stage], source), target
                )
            else:
                stages[name] = _apply_instruction(stages[name], instruction, argument, dockerfile)
        _evict_old_layers()
    return stages


def _parse_instructions(dockerfile: Path) -> Iterator[list[str]]:
    lines = [line for line in dockerfile.read_text().splitlines() if line.strip() and not line.startswith("#")]
    return (line.split(None, 1) for line in "\n".join(lines).replace("\\\n", "").splitlines())


def _apply_instruction(image: Image, instruction: str, argument: str, dockerfile: Path) -> Image:
    match instruction:
        case "RUN":
            return _with_layer(image, argument.encode(), lambda layer: image.run("sh", "-c", argument, upper_dir=layer))
        case "COPY":
            source, target = argument.split()
            return _with_files(image, argument, _context_files(dockerfile, source), target)
        case "ENV":
            return replace(image, environment=image.environment | dict(pair.split("=") for pair in argument.split()))
        case "USER":
            return replace(image, user=argument)
        case "ENTRYPOINT" | "CMD":
            return replace(image, **{instruction.lower(): tuple(json.loads(argument))})
    raise NotImplementedError(f"{instruction} {argument}")


def _context_files(dockerfile: Path, source: str) -> dict[str, Path]:
    """Return the files that COPY selects, keyed by their names at the target.

    The Dockerfile's ignore file excludes everything and then includes some paths again.
    """
    context = next(parent for parent in dockerfile.parents if (parent / "pyproject.toml").exists())
    if source != ".":
        return {Path(source).name: context / source}
    rules = dockerfile.with_name(f"{dockerfile.name}.dockerignore").read_text().splitlines()
    included = [path for rule in rules if rule.startswith("!") for path in context.glob(rule[1:])]
    files = sorted(path for top in included for path in (top, *top.rglob("*")) if path.is_file())
    return {str(path.relative_to(context)): path for path in files if "__pycache__" not in path.parts}


def _last_layer_files(stage: Image, directory: str) -> dict[str, Path]:
    """Return the files that a stage's last step created in a directory."""
    return {path.name: path for path in sorted(Path(stage.layers[-1], directory.strip("/")).iterdir())}


def _with_files(image: Image, step: str, files: dict[str, Path], target: str) -> Image:
    content = b"".join(name.encode() + path.read_bytes() for name, path in files.items())
    return _with_layer(image, step.encode() + content, lambda layer: _copy(files, layer / target.strip("/")))


def _copy(files: dict[str, Path], target: Path) -> None:
    for name, path in files.items():
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, target / name)


def _with_layer(image: Image, content: bytes, fill: Callable[[Path], object]) -> Image:
    name = "layer-" + hashlib.sha256(image.layers[-1].encode() + content).hexdigest()[:16]
    return replace(image, layers=(*image.layers, _cached_layer(name, fill)))


def _cached_layer(name: str, fill: Callable[[Path], object]) -> str:
    """Return the path of a layer, creating it with `fill` if it is not cached."""
    directory, unfinished = STORE / name, STORE / f".{name}.unfinished"
    if not directory.exists():
        shutil.rmtree(unfinished, ignore_errors=True)
        unfinished.mkdir()
        unfinished.chmod(0o755)
        fill(unfinished)
        unfinished.rename(directory)
    directory.touch()
    return str(directory)


def _bootstrap(root: Path) -> None:
    subprocess.run(["debootstrap", "--variant=minbase", "--include=ca-certificates", "trixie", root], check=True)
    policy = root / "usr/sbin/policy-rc.d"  # as in Debian's image, so that packages start no daemons
    policy.write_text("#!/bin/sh\nexit 101\n")
    policy.chmod(0o755)


def _evict_old_layers() -> None:
    for layer in sorted(STORE.glob("layer-*"), key=lambda path: path.stat().st_mtime)[:-MAX_CACHED_LAYERS]:
        shutil.rmtree(layer)


def ca_bundle() -> str:
    """Return the path of the CA certificates that the host's pip trusts."""
    return os.environ.get("PIP_CERT") or ssl.get_default_verify_paths().cafile or "/etc/ssl/certs/ca-certificates.crt"


@contextlib.contextmanager
def _store_lock() -> Iterator[None]:
    STORE.mkdir(parents=True, exist_ok=True)
    with (STORE / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


if __name__ == "__main__":
    if reason := skip_reason():
        raise SystemExit(reason)
    build_host_image(build_flurm_image())
    build_stand_in_images()
