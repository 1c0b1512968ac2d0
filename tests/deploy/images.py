"""Container images without a container engine: a Dockerfile's steps are carried out on layers of an overlay.

`debian:trixie-slim` is a root that debootstrap makes. Layers are kept beside the roots of `tests.slurm.roots`, by a
hash of what went into them, so only the first run takes minutes; `python -m tests.deploy.images` makes them ahead.
Needs root, debootstrap, and the registries of Debian and Python.
"""

from __future__ import annotations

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

from tests.slurm.roots import TRIXIE
from tests.slurm.sandbox import PATH

PROJECT = Path(__file__).parents[2]
DEPLOY = PROJECT / "deploy"
STORE = TRIXIE.directory().parent.with_name("images")
BASE = "debian:trixie-slim"
KEPT_LAYERS = 24

_INSIDE = r"""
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
    """Its layers, the lowest first, and what a container of it begins with."""

    layers: tuple[str, ...]
    environment: dict[str, str] = field(default_factory=lambda: {"PATH": f"/usr/local/bin:{PATH}"})
    user: str = "root"
    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()

    def run(self, *words: str, seeing: Path | None = None, keep: Path | None = None) -> str:
        """What a command prints in it, as root. `seeing`: a folder of this machine to be read there; `keep`: where
        what it writes stays."""
        with tempfile.TemporaryDirectory(dir=STORE, prefix=".run") as scratch:
            root, work, upper = (Path(scratch, name) for name in ("root", "work", "upper"))
            for each in (root, work, upper):
                each.mkdir()
            overlay = f"lowerdir={':'.join(reversed(self.layers))},upperdir={keep or upper},workdir={work}"
            pips = {name: os.environ[name] for name in ("PIP_INDEX_URL",) if name in os.environ}
            done = subprocess.run(
                ["unshare", "--mount", "sh", "-c", _INSIDE, root, overlay, _authorities(), seeing or "", *words],
                env=self.environment | pips | {"PIP_CERT": "/run/authorities.pem", "HOME": "/root"},
                capture_output=True,
                text=True,
                umask=0o022,
                check=False,
            )
        assert done.returncode == 0, f"{shlex.join(words)}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
        return done.stdout


def missing() -> str | None:
    """Why no image can be made here; None where they can."""
    return None if os.geteuid() == 0 and shutil.which("debootstrap") else "images need root and debootstrap"


def flurm() -> Image:
    """The image of deploy/container, of the files as they are now."""
    return build(DEPLOY / "container" / "Dockerfile")["last"]


def stand_ins() -> dict[str, Image]:
    """Those of stand_ins.Dockerfile, by the names of its stages."""
    return build(Path(__file__).with_name("stand_ins.Dockerfile"))


def build(dockerfile: Path) -> dict[str, Image]:
    """The stages of a Dockerfile, whose context is the project; one without a name is "last"."""
    with _alone():
        stages = {BASE: Image((_kept("trixie", _bootstrap),))}
        name = BASE
        for instruction, rest in _instructions(dockerfile):
            if instruction == "FROM":
                below, _, name = rest.partition(" AS ")
                stages[name := name or "last"] = stages[below]
            elif rest.startswith("--from="):
                other, source, target = rest.removeprefix("--from=").split()
                stages[name] = _with_files(stages[name], rest, _made_last(stages[other], source), target)
            else:
                stages[name] = _after(stages[name], instruction, rest, dockerfile)
        _forget_old_layers()
    return stages


def _instructions(dockerfile: Path) -> Iterator[list[str]]:
    lines = [line for line in dockerfile.read_text().splitlines() if line.strip() and not line.startswith("#")]
    return (line.split(None, 1) for line in "\n".join(lines).replace("\\\n", "").splitlines())


def _after(image: Image, instruction: str, rest: str, dockerfile: Path) -> Image:
    match instruction:
        case "RUN":
            return _with_layer(image, rest.encode(), lambda layer: image.run("sh", "-c", rest, keep=layer))
        case "COPY":
            source, target = rest.split()
            return _with_files(image, rest, _context(dockerfile, source), target)
        case "ENV":
            return replace(image, environment=image.environment | dict(each.split("=") for each in rest.split()))
        case "USER":
            return replace(image, user=rest)
        case "ENTRYPOINT" | "CMD":
            return replace(image, **{instruction.lower(): tuple(json.loads(rest))})
    raise NotImplementedError(f"{instruction} {rest}")


def _context(dockerfile: Path, source: str) -> dict[str, Path]:
    """The files that COPY takes, by their names at the target. The Dockerfile's ignore file shuts all out, and lets
    some in again."""
    if source != ".":
        return {Path(source).name: PROJECT / source}
    rules = dockerfile.with_name(f"{dockerfile.name}.dockerignore").read_text().splitlines()
    let_in = [each for rule in rules if rule.startswith("!") for each in PROJECT.glob(rule[1:])]
    files = sorted(each for top in let_in for each in (top, *top.rglob("*")) if each.is_file())
    return {str(each.relative_to(PROJECT)): each for each in files if "__pycache__" not in each.parts}


def _made_last(stage: Image, folder: str) -> dict[str, Path]:
    """The files of a folder that a stage's last step has made."""
    return {each.name: each for each in sorted(Path(stage.layers[-1], folder.strip("/")).iterdir())}


def _with_files(image: Image, step: str, files: dict[str, Path], target: str) -> Image:
    content = b"".join(name.encode() + path.read_bytes() for name, path in files.items())
    return _with_layer(image, step.encode() + content, lambda layer: _copy(files, layer / target.strip("/")))


def _copy(files: dict[str, Path], target: Path) -> None:
    for name, path in files.items():
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, target / name)


def _with_layer(image: Image, content: bytes, fill: Callable[[Path], object]) -> Image:
    name = "layer-" + hashlib.sha256(image.layers[-1].encode() + content).hexdigest()[:16]
    return replace(image, layers=(*image.layers, _kept(name, fill)))


def _kept(name: str, fill: Callable[[Path], object]) -> str:
    place, unfinished = STORE / name, STORE / f".{name}.unfinished"
    if not place.exists():
        shutil.rmtree(unfinished, ignore_errors=True)
        unfinished.mkdir()
        unfinished.chmod(0o755)
        fill(unfinished)
        unfinished.rename(place)
    place.touch()
    return str(place)


def _bootstrap(root: Path) -> None:
    subprocess.run(["debootstrap", "--variant=minbase", "--include=ca-certificates", "trixie", root], check=True)
    policy = root / "usr/sbin/policy-rc.d"  # as in Debian's own image: packages start no daemons
    policy.write_text("#!/bin/sh\nexit 101\n")
    policy.chmod(0o755)


def _forget_old_layers() -> None:
    for layer in sorted(STORE.glob("layer-*"), key=lambda each: each.stat().st_mtime)[:-KEPT_LAYERS]:
        shutil.rmtree(layer)


def _authorities() -> str:
    """Whom this machine's pip believes."""
    return os.environ.get("PIP_CERT") or ssl.get_default_verify_paths().cafile or "/etc/ssl/certs/ca-certificates.crt"


@contextlib.contextmanager
def _alone() -> Iterator[None]:
    STORE.mkdir(parents=True, exist_ok=True)
    with (STORE / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


if __name__ == "__main__":
    if reason := missing():
        raise SystemExit(reason)
    flurm()
    stand_ins()
