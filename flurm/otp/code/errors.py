"""Errors of hot code loading. Each message names the module, the definition and the remedy."""


class CodeError(Exception):
    """The new code could not be loaded. The running code is unchanged."""


class NotReplaceableError(CodeError):
    """The new code is valid but cannot be hot-loaded. It needs a rolling upgrade."""
