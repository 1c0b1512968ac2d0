"""Package indexes and a git repository, served over HTTP.

    python -m tests.support.uv_projects.indexes DIRECTORY ADDRESS PORT

/public and its copy /mirror have `dep`, `tool`, `docs` and `checker` in versions 1 and 2, and the build backends if
`make thorough` has downloaded them. /cpu and /gpu have their builds of `tensor`, and /private has `secret`.
"""

import base64
import re
import sys
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.support.code_snapshots import git, write_tree
from tests.support.venvs import UV_BUILD, WHEELS, write_wheel

USER, PASSWORD = "lab", "open-sesame"
_AUTHORIZATION = f"Basic {base64.b64encode(f'{USER}:{PASSWORD}'.encode()).decode()}"


def write_indexes(root: Path) -> Path:
    """Create the files of the indexes and of /remote.git."""
    for name in ("dep", "tool", "docs", "checker"):
        for version in ("1", "2"):
            write_wheel(root / "public" / name, name, version)
    for wheel in WHEELS.glob("*-none-any.whl"):
        (directory := root / "public" / re.sub("[_.]", "-", wheel.name.partition("-")[0].lower())).mkdir(exist_ok=True)
        (directory / wheel.name).symlink_to(wheel)
    (root / "mirror").symlink_to("public")
    for build in ("cpu", "gpu"):
        write_wheel(root / build / "tensor", "tensor", f"1+{build}")
    write_wheel(root / "public/tensor", "tensor", "1")
    write_wheel(root / "private/secret", "secret", "1")
    project = f'[project]\nname = "remote"\nversion = "1"\n{UV_BUILD}'
    git(write_tree(root / "remote", {"pyproject.toml": project}), "init", "-b", "main")
    git(root, "init", "--bare", "-b", "main", "remote.git")
    commit_to_remote(root, "first")
    return root


def commit_to_remote(root: Path, text: str) -> None:
    """Move the branch of /remote.git to a commit whose package has this `TEXT`."""
    git(write_tree(root / "remote", {"src/remote/__init__.py": f"TEXT = {text!r}"}), "add", ".")
    git(root / "remote", "commit", "-m", text)
    git(root / "remote", "push", "../remote.git", "main")
    git(root / "remote.git", "update-server-info")


class _Handler(SimpleHTTPRequestHandler):
    def send_head(self):
        if self.path.startswith("/private") and self.headers["Authorization"] != _AUTHORIZATION:
            return self.send_error(401)
        return super().send_head()

    def end_headers(self):
        self.send_header("Cache-Control", "no-cache" if self.path.endswith("/") else "max-age=3600")
        super().end_headers()

    def log_message(self, *_):
        pass


def create_server(root: Path, address: str = "127.0.0.1", port: int = 0) -> ThreadingHTTPServer:
    """Return a server for the indexes that is listening."""
    return ThreadingHTTPServer((address, port), partial(_Handler, directory=root))


if __name__ == "__main__":
    create_server(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])).serve_forever()
