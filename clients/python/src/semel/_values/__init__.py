"""The values layer: arguments, results and options in the form that the store keeps. It does no I/O."""
