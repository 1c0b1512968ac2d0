"""The processes of accounting, in a controller's tree and in flurmdbd's, and the three kinds of keeper that they
work for: `embedded`, `daemon`, and the `courier` of a controller whose accounts a daemon keeps."""
