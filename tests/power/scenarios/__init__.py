"""Each module has a function `run`, which raises a `Violation` if Torus breaks a promise."""
