"""Tests of SSH logins to nodes: pam_slurm_adopt with a real sshd, and the stepd sockets that it and scontrol use."""
