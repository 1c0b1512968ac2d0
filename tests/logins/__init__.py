"""Logins on nodes: pam_slurm_adopt behind a real sshd, and the sockets of steps that it and scontrol ask."""
