"""Helpers that `integration/web/test_pages.py` shares with other test modules."""

from __future__ import annotations

MARKUP = "<img src=x onerror='x'>\"\u202e\x1b"
