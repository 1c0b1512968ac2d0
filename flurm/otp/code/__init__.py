"""Hot code loading for Python modules, like OTP's code server. Start reading at `loading`.

A module is not executed again in full. It is compared with its new version statement by statement (`statements`), and
only the changes are executed in the existing module object (`loading`). Functions and plain classes are patched in
place, so existing references stay valid (`patching`). An actor class is swapped instead, and its `code_change` migrates
the state.

Records, messages and enums cannot be replaced in this way. Old instances are in flight and in the log, and an old enum
member does not equal its replacement. A release that changes one is refused and needs a rolling upgrade.

Of the rest of FLURM, this package imports only `flurm.nesting` and `flurm.util`.
"""

from flurm.otp.code.errors import CodeError, NotReplaceableError
from flurm.otp.code.loading import AppliedChanges, Loader, PreparedChanges
from flurm.otp.code.statements import ModuleDiff, diff_source

__all__ = [
    "AppliedChanges",
    "CodeError",
    "Loader",
    "ModuleDiff",
    "NotReplaceableError",
    "PreparedChanges",
    "diff_source",
]
