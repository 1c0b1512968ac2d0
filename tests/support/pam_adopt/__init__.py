"""Support for tests of SSH logins to nodes, using pam_slurm_adopt and a real sshd."""
