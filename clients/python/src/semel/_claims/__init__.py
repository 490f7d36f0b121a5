"""The claims layer: owning a record, from its grant to its final report."""
