"""The id of a job as people write it. In a federation it may have ten digits, as its upper bits name a cluster."""

__all__ = ["JOB_ID"]

JOB_ID = r"(?:[0-3]?[0-9]{1,9}|4[01][0-9]{8}|42[0-8][0-9]{7}|429[0-3][0-9]{6}|4294[0-8][0-9]{5}|42949[0-5][0-9]{4})"
"""A pattern without groups for those below 4,294,960,000: all that can be given, and none too large for the wire."""
