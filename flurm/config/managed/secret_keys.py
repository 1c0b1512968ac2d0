"""The keys that can hold a secret, and how to tell whether a value does."""

import re
from collections.abc import Callable, Iterator

from flurm.config import toml_lines

_SECRET_PARAMETER = re.compile(r"(pass|passwd|password|pwd|secret|token|scram_(client|server)_key)$", re.I)
_SECRET_OPTION = re.compile(r"(pass|passwd|password|secret)\s*=", re.I)
_SECRET_URL = re.compile(r"://[^/\s:]*:(?!\d+/)[^@\s]{0,256}@|[?&]\w*(password|passwd|token|secret)=", re.I)
_URL_SCHEME = re.compile(r"[\w+]+://")


def _is_password(value: str) -> bool:
    return True


def _has_secret_option(value: str) -> bool:
    return _SECRET_OPTION.search(value) is not None or _has_secret_url(value)


def _is_secret_database_url(value: str) -> bool:
    """Return whether SQLAlchemy, which opens the database, would pass a secret to the driver."""
    import sqlalchemy as sa  # Most configurations name no database, and the import is slow.

    try:
        url = sa.make_url(value)
    except sa.exc.ArgumentError, ValueError:  # The class depends on SQLAlchemy's release.
        # After a valid scheme, the error is a port that is not a number, as in USER:PASSWORD without a host.
        return _URL_SCHEME.match(value) is not None or _has_secret_option(value)
    # psycopg's `conninfo` parameter is a whole connection string.
    return bool(url.password) or any(
        _SECRET_PARAMETER.search(name) or any(map(_has_secret_option, values))
        for name, values in url.normalized_query.items()
    )


def _has_secret_url(value: str) -> bool:
    """Return whether a text that FLURM does not open as a URL appears to contain one with a secret."""
    return _SECRET_URL.search(value) is not None


SECRET_KEYS: dict[toml_lines.Path, Callable[[str], bool]] = {
    ("accounting_url",): _is_secret_database_url,
    ("slurm", "accountingstoragepass"): _is_password,
    ("slurm", "accountingstorageparameters"): _has_secret_option,
    ("slurm", "jobcomppass"): _is_password,
    ("slurm", "jobcompparams"): _has_secret_option,
}
"""Maps a lowercase path below [flurm] to the test of its value. Any other text is only searched for URLs."""


def locate_secrets(value: object, path: toml_lines.Path = ()) -> Iterator[tuple[toml_lines.Path, str]]:
    """Yield the path and text of each value in a [flurm] table that contains a secret."""
    if isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from locate_secrets(item, (*path, key))
    elif SECRET_KEYS.get(tuple(key.lower() for key in path if isinstance(key, str)), _has_secret_url)(str(value)):
        yield path, str(value)


def hide_secret(key: str, value: object) -> object:
    """Return the value of a key of [flurm] for a log, or a placeholder if it contains a secret."""
    return "(hidden)" if any(locate_secrets({key: value})) else value
