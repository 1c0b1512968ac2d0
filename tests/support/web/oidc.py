"""OpenID providers on the loopback: a real one, and a scripted one for answers that a real one never gives."""

import contextlib
import http.server
import json
import os
import pwd
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import parse_qsl

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from flurm.slurm import name_service
from tests.support.controller.in_process import is_connection_refused, running_controller
from tests.support.waiting import wait_until
from tests.support.web.harness import TIMEOUT_S
from tests.support.web.https import SiteCertificate

CLIENT_ID, SECRET = "flurm", "a+secret/with%special:characters"
USERS = {"alice": 41001, "bob": 41002, "operator1": 41003, "departed": 41004, "locked": 41005}
SHELLS = {"departed": "/usr/sbin/nologin", "locked": "/bin/false"}
PACKAGES = Path(sys.prefix, "oidc")


@contextlib.contextmanager
def controller_with_provider(directory: Path, issuer: str, site: SiteCertificate, **settings) -> Iterator:
    """Yield a controller that maps addresses of example.org to USERS, of whom operator1 is SlurmUser."""
    (secret := directory / "secret").write_text(SECRET + "\n")
    secret.chmod(0o600)
    entries = [
        pwd.struct_passwd((name, "x", uid, uid, "", "/", SHELLS.get(name, "/bin/sh"))) for name, uid in USERS.items()
    ]
    known = {key: entry for entry in entries for key in (entry.pw_name, entry.pw_uid)}
    defaults = {
        "oidc_issuer": issuer, "oidc_client_id": CLIENT_ID, "oidc_client_secret_file": "secret",
        "oidc_user_claim": "email", "oidc_allowed_domains": ["example.org"], "slurm_user": str(USERS["operator1"]),
    }  # fmt: skip
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(site.ca))
        for name in ("_passwd_by_name", "_passwd_by_uid"):
            real = getattr(name_service, name)
            patch.setattr(name_service, name, lambda key, real=real: known.get(key) or real(key))
        with running_controller(directory, **defaults | site.settings | settings) as application:
            yield application


@contextlib.contextmanager
def real_provider(port: int, site: SiteCertificate, redirect_uri: str) -> Iterator[None]:
    """Run oidc-provider at https://127.0.0.1:PORT."""
    if not (PACKAGES / "node_modules").exists():
        pytest.skip("needs oidc-provider (`make thorough PART=web` installs it)")
    client = {"client_id": CLIENT_ID, "client_secret": SECRET, "redirect_uris": [redirect_uri]}
    settings = {"port": port, "certificate": str(site.certificate), "key": str(site.key), "client": client}
    command = ["node", "--input-type=module", "-e", (Path(__file__).parent / "provider/server.mjs").read_text()]
    with subprocess.Popen(command, cwd=PACKAGES, env=os.environ | {"SETTINGS": json.dumps(settings)}) as process:
        try:
            wait_until(lambda: process.poll() is not None or not is_connection_refused(("127.0.0.1", port)), TIMEOUT_S)
            assert process.poll() is None
            yield
        finally:
            process.kill()


class ScriptedProvider(http.server.ThreadingHTTPServer):
    """A provider that returns the authorization code as the ID token, so that a test chooses the token."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.issuer = f"http://127.0.0.1:{self.server_port}"
        self.may_answer = threading.Event()
        self.may_answer.set()
        self.metadata = {
            name: f"{self.issuer}/{name}" for name in ("authorization_endpoint", "token_endpoint", "jwks_uri")
        }
        self.metadata |= {"issuer": self.issuer, "id_token_signing_alg_values_supported": ["ES256", "HS256", "none"]}
        self.userinfo = {"sub": "s1"}
        self.rotate_key()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def rotate_key(self) -> None:
        self.key = ec.generate_private_key(ec.SECP256R1())

    def sign(self, key=None, algorithm: str = "ES256", **changes) -> str:
        """Return an ID token for alice. A change to None removes a claim."""
        now_s = int(time.time())
        claims = {"iss": self.issuer, "sub": "s1", "aud": CLIENT_ID, "iat": now_s, "exp": now_s + 600}
        claims |= {"email": "alice@example.org", "email_verified": True} | changes
        claims = {name: value for name, value in claims.items() if value is not None}
        bound_key = None if algorithm == "none" else jwt.Key.load(key or self.key, algorithm)
        return jwt.encode(claims, bound_key, algorithm, {"kid": "k"})


class _Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        key = jwt.algorithms.ECAlgorithm.to_jwk(self.server.key.public_key(), as_dict=True) | {"kid": "k"}
        documents = {"/jwks_uri": {"keys": [key]}, "/userinfo": self.server.userinfo}
        self._answer(documents.get(self.path, self.server.metadata))

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        self._answer({"access_token": "a", "token_type": "Bearer", "id_token": form["code"]})

    def _answer(self, body: dict) -> None:
        self.server.may_answer.wait(TIMEOUT_S)
        self.send_response(200)
        self.end_headers()
        with contextlib.suppress(ConnectionError):
            self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_: object) -> None:
        pass
