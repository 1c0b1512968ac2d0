"""Helpers that `integration/controller/test_controller.py` shares with other test modules."""

from __future__ import annotations

import urllib.error
import urllib.request

from flurm.app.application import Application


def http_get(application: Application, path: str) -> tuple[int, str]:
    url = f"http://127.0.0.1:{application.config.http_port}{path}"
    try:
        with urllib.request.urlopen(url, timeout=10) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
