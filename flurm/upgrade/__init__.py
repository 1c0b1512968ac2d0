"""Changing the release of a running daemon, by a hot upgrade or by a restart in place.

Start with `manager`, which chooses the method and rolls back. `handover` and `launcher` perform a restart in place, as
specified in docs/internals/release-handover.md. The hot upgrade itself is in `flurm.otp.upgrade`.
"""
