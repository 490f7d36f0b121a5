"""How a call reaches a node, with its retries and its telemetry."""
