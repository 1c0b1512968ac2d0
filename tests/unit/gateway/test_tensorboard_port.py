"""Access to the port of `flurm tensorboard`. A small server stands in for TensorBoard."""

import asyncio
import http.client
import json
import os
import stat
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from flurm.client.tunnels import forwarding, guarded_port, tensorboard

PROGRAM = """
import http.server, json, os, sys
options = dict(word.split("=", 1) for word in sys.argv[1:])
prefix = open(options["--flagfile"]).read().strip().removeprefix("--path_prefix=")
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.send_response(200 if self.path.startswith(prefix + "/") else 404)
        self.end_headers()
        facts = {"path": self.path.removeprefix(prefix), "body": body, "prefix": prefix, "words": sys.argv}
        self.wfile.write(json.dumps(facts | {"port": server.server_port, "tmp": os.environ["TMPDIR"]}).encode())
server = http.server.HTTPServer((options["--host"], int(options["--port"])), Handler)
print(f"TensorBoard 2 at http://127.0.0.1:{server.server_port}{prefix}/ (Press CTRL+C to quit)", file=sys.stderr)
server.serve_forever()
"""


class Reply(NamedTuple):
    status: int
    cookie: str
    text: str


def post(port, path="/data", **headers):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    try:
        connection.request("POST", path, "tag=loss", headers)
        reply = connection.getresponse()
        return Reply(reply.status, reply.headers.get("Set-Cookie", "").partition(";")[0], reply.read().decode())
    finally:
        connection.close()


@pytest.fixture
def browse(tmp_path):
    """Return a function that calls a test's function with the port and the cookie of a browser that has the link."""
    (program := tmp_path / "tensorboard").write_text(f"#!{sys.executable} -IS\n{PROGRAM}")
    program.chmod(0o700)

    async def run(function):
        listener = forwarding.listen(0, may_differ=False)
        guard = guarded_port.RequestGuard(port := listener.getsockname()[1])
        async with asyncio.timeout(60), tensorboard.start(str(program), tmp_path) as board:
            tasks = [
                *map(asyncio.create_task, (board.watch(), guarded_port.serve(listener, guard, board.relay, print)))
            ]
            cookie = (await asyncio.to_thread(post, port, guard.link("/").partition(str(port))[2])).cookie
            while (await asyncio.to_thread(post, port, Cookie=cookie)).status == 503:
                await asyncio.wait(tasks, timeout=0.05)
            return await asyncio.to_thread(function, port, cookie)

    return lambda function: asyncio.run(run(function))


def test_browser_with_the_link_reaches_tensorboard(browse):
    facts = browse(lambda port, cookie: json.loads(post(port, "/data?run=1", Cookie=cookie).text))
    assert (facts["path"], facts["body"]) == ("/data?run=1", "tag=loss")


def test_request_without_the_link_is_refused(browse):
    assert browse(lambda port, cookie: post(port).status) == 403


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells who owns a connection")
def test_another_user_is_refused_even_with_the_cookie(browse, monkeypatch):
    def ask_as_another_user(port, cookie):
        monkeypatch.setattr(forwarding, "local_peer_uid_by_address", lambda *_: os.getuid() + 1)
        return post(port, Cookie=cookie)

    with pytest.raises(ConnectionError):
        browse(ask_as_another_user)


def test_own_port_of_tensorboard_needs_a_secret_that_other_users_cannot_see(browse, capfd):
    def look(port, cookie):
        facts = json.loads(post(port, Cookie=cookie).text)
        return facts, post(facts["port"]).status, stat.S_IMODE(Path(facts["tmp"]).stat().st_mode)

    facts, status, mode = browse(look)
    assert (status, mode) == (404, 0o700) and f"--flagfile={facts['tmp']}/flags" in facts["words"]
    assert facts["prefix"] not in " ".join([*facts["words"], *capfd.readouterr()])
