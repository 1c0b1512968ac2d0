"""sdiag."""
