"""Small uv projects, the indexes that they use, and jobs of them without a cluster."""
