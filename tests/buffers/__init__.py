"""Burst buffers: rules, the script, and stories beside slurmctld."""
